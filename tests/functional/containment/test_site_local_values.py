# SPDX-License-Identifier: Apache-2.0
"""A stolen edge site cannot change another site's site-local values (P10)."""

import itertools

import pytest

from glance_geo.core.records import versions
from glance_geo.core.records.record import REMOVED, write
from tests.support.records.signed_sites import (
    HONEST,
    STOLEN,
    Thief,
    cloud,
    location,
    prop,
)

pytestmark = pytest.mark.hostile

__all__ = ['cloud']

FIELD = 'loc:7'
FILE = location('file:///images/7', 'rennes')
TOMBSTONE = {**FILE, 'status': 'deleted', 'removed': True}
STAGE_HOST = 'own:os_glance_stage_host@rennes'
ATTACKS = {
    'own location': location('file:///evil', STOLEN),
    'other path': location('file:///evil', 'rennes'),
    'shared location': location('http://evil'),
    'tombstone': TOMBSTONE,
    'removal': REMOVED,
}
origins = pytest.mark.parametrize('origin', ['paris', 'rennes', STOLEN])


def attack(cloud, state, changes):
    """Send a write with the highest clock reading, in both positions in which
    a receiver can sort its version.
    """
    thief, writer = Thief(cloud), cloud[STOLEN].replication.incarnation
    for counter in (state.context.get(writer, 0) + 1, 1000):
        changed = write(state, writer, 1 << 61, changes, counter)
        for forged in thief.forgeries(changed):
            thief.send(forged)


def assert_everywhere(cloud, image, field, value):
    for _ in range(2):
        shown = [cloud.values(site, image).get(field) for site in HONEST]
        assert shown == [value] * len(HONEST)
        cloud.converge(*HONEST)


@origins
@pytest.mark.parametrize('is_concurrent', [False, True])
def test_p10_a_location_is_not_displaced(cloud, origin, is_concurrent):
    for value in ATTACKS.values():
        image = cloud.create(origin, {'protected': origin == 'paris'})
        cloud.sync()
        earlier = cloud.signed('paris', image)
        cloud.write('rennes', image, {FIELD: FILE})
        cloud.sync()
        state = earlier if is_concurrent else cloud.signed(STOLEN, image)
        attack(cloud, state, {FIELD: value})
        assert_everywhere(cloud, image, FIELD, FILE)


@origins
@pytest.mark.parametrize(
    'field, value', [(FIELD, FILE), (STAGE_HOST, prop('host'))]
)
def test_p10_a_value_that_no_core_site_has_signed_is_not_removed(
    cloud, origin, field, value
):
    image, thief = cloud.create(origin), Thief(cloud)
    cloud.sync()
    cloud.write('rennes', image, {field: value})
    state = cloud.signed('rennes', image)
    removed = thief.changed(state, {field: REMOVED})
    # Without data, a version is sorted after all others.
    for forged in (removed, thief.changed(removed, {'data': REMOVED})):
        for order in itertools.permutations(thief.signed(forged).versions):
            derived = versions.derive(state, order).record
            assert derived.fields.get(field) == state.fields[field]


def test_p10_the_location_of_an_edge_origin_is_not_made_site_local(cloud):
    image, mirror = cloud.create('rennes'), location('https://mirror/image')
    cloud.sync()
    earlier = cloud.signed('paris', image)
    cloud.write('rennes', image, {FIELD: mirror})
    cloud.sync()
    for state in (earlier, cloud.signed(STOLEN, image)):
        attack(cloud, state, {FIELD: ATTACKS['own location']})
    assert_everywhere(cloud, image, FIELD, mirror)


def test_p10_the_origin_cannot_make_another_site_delete_a_file(cloud):
    """Glance's scrubber deletes the data at a pending location."""
    image = cloud.create(STOLEN)
    cloud.sync()
    pending = {**TOMBSTONE, 'status': 'pending_delete'}
    attack(cloud, cloud.signed(STOLEN, image), {FIELD: pending})
    assert_everywhere(cloud, image, FIELD, None)


def test_the_origin_collects_the_tombstones_of_other_sites(cloud):
    image, tombstone = cloud.create('nantes'), prop(None)
    cloud.sync()
    cloud.write('rennes', image, {FIELD: TOMBSTONE, STAGE_HOST: tombstone})
    cloud.sync()
    cloud.write('nantes', image, dict.fromkeys((FIELD, STAGE_HOST), REMOVED))
    cloud.converge()
    assert cloud.values('rennes', image).keys().isdisjoint((FIELD, STAGE_HOST))
