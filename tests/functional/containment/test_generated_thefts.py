# SPDX-License-Identifier: Apache-2.0
"""Generated histories of core and edge sites, with and without a thief."""

import contextlib

import pytest

from glance_geo.core import errors
from glance_geo.core.records import record, versions
from glance_geo.core.records.quarantine import FROM_PEERS
from glance_geo.core.records.record import REMOVED
from glance_geo.replication.cluster.recovery import Recovery
from tests.support.harness.tiers import variants
from tests.support.records.signed_sites import (
    DELETION,
    HONEST,
    STOLEN,
    Thief,
    cloud,
    data,
    location,
    prop,
)

__all__ = ['cloud']

ORDINARY = {
    'name': ['a', 'b'],
    'owner': ['a', 'b'],
    'visibility': ['public', 'private'],
    'prop:kernel_id': [prop('a'), prop(None), REMOVED],
    'tag:stable': [[2, 0], REMOVED],
    'tag:new': [[2, 0], REMOVED],
    'deletion': [DELETION],
}
RESTRICTING = {
    'protected': [True, False],
    'prop:geo_policy': [*map(prop, ('local', 'sites', 'everywhere', None))],
    'prop:geo_sites': [prop(STOLEN), prop('rennes')],
    'prop:geo_zones': [prop('eu-*'), prop('eu-west'), prop(None)],
}
DATA = {
    'data': [data('b'), REMOVED],
    'loc:1': [location('geo://evil'), REMOVED],
    'loc:2': [location('geo://evil')],
}
runs = pytest.mark.parametrize('run', variants(range(8), range(3)))


def choose(rng, choices):
    names = rng.sample(sorted(choices), rng.randint(1, 2))
    return {name: rng.choice(choices[name]) for name in names}


def honest_history(cloud, rng, choices):
    """Write and replicate at random; return every state that was written."""
    sites = sorted(cloud)
    image = cloud.create(rng.choice(sites))
    cloud.sync()
    written = []
    for _ in range(80):
        site, other = rng.sample(sites, 2)
        changes, action = choose(rng, choices), rng.random()
        if action < 0.5:
            cloud.send(site, other)
            continue
        if action < 0.55:
            cloud[site].rollbacks.renew_incarnation()
        elif action < 0.65:
            file = location(f'file:///{action}', site)
            changes = {f'loc:1{sites.index(site)}': file}
        elif action < 0.85 and cloud.values(site, image)['home'] == site:
            changes = {'home': other}
        with contextlib.suppress(errors.WriteForbidden):
            written.append(cloud.write(site, image, changes))
    cloud.converge()
    assert not [
        entry.reason
        for site in sites
        for entry in cloud[site].quarantine.all()
        if entry.kind in FROM_PEERS
    ]
    return written


@runs
def test_p4_signatures_do_not_change_the_merge(cloud, rng, run):
    expected = record.merge_all(honest_history(cloud, rng, ORDINARY))
    assert cloud['paris'].get('image', expected.id).fields == expected.fields


@runs
def test_p4_sites_converge_under_concurrent_restrictions(cloud, rng, run):
    honest_history(cloud, rng, {'name': ['a', 'b'], **RESTRICTING})


@runs
def test_p10_generated_attacks_fail_or_are_reverted(cloud, rng, run):
    thief, local = Thief(cloud), {'prop:geo_policy': prop('local')}
    locked = cloud.create('paris', {'protected': True})
    others = [cloud.create(site, local) for site in ('lille', 'rennes')]
    images = [locked, *others, cloud.create(STOLEN)]
    cloud.sync()
    before = {image: cloud.values('paris', image) for image in images}
    since = cloud['paris'].now_us()
    collected = {image: [] for image in images}
    attacks = {**ORDINARY, **RESTRICTING, **DATA, 'home': [STOLEN, 'rennes']}
    for _ in range(120):
        image, (site, other) = rng.choice(images), rng.sample(HONEST, 2)
        collected[image].append(cloud.signed(site, image))
        state = thief.changed(
            rng.choice(collected[image][-3:]),
            choose(rng, attacks),
            rng.choice([STOLEN, STOLEN, other]),
        )
        forged = rng.choice([*thief.forgeries(state)])
        if rng.random() < 0.2:
            known = [
                v for r in (*collected[image], forged) for v in r.versions
            ]
            mixed = rng.sample(known, min(len(known), rng.randint(1, 3)))
            forged = versions.derive(forged, mixed).record
        thief.send(forged, site)
        if rng.random() < 0.3:
            cloud.send(site, other)
        values = cloud.values(site, image)
        assert cloud.values(site, locked) == before[locked]
        for name in (*DATA, *['home'] * (image in others)):
            assert values.get(name) == before[image].get(name)
        if image in others:
            assert values['prop:geo_policy'] == prop('local')
    cloud.revert(since).run()
    for _ in range(3):
        cloud.sync(*HONEST)
        Recovery(cloud['paris'], 'paris').resume()
    cloud.converge(*HONEST)
    assert {image: cloud.values('nantes', image) for image in images} == before
