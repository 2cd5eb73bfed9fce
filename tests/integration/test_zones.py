# SPDX-License-Identifier: Apache-2.0
"""``geo_zones`` is kept by all: by who would read, and by who would send."""

import pytest

from glance_geo.core import errors
from glance_geo.core.decisions import zone_of
from glance_geo.replication.rpc import chunk_handlers
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    data_of,
    has_complete_replica,
    read,
    wait,
)

authority = agents.authority  # fixtures
sites = agents.sites
ZONES = {'paris': 'eu-west', 'rennes': 'eu-north', 'nantes': 'us'}


@pytest.fixture
def zoned(sites):
    """The sites, which know of each other in which zone they are."""
    for site in sites:
        site.agent.contacts.publisher.zone = ZONES[site.name]
        site.agent.exchange.leader_tasks.announce()
        site.agent.exchange.written()
    for site in sites:
        wait(
            lambda s=site: (
                ZONES
                == {each.id: zone_of(each) for each in s.records.list('site')}
            )
        )
    return sites


def ask(site, other, manifest):
    """Ask a site for bits, whatever the rules say here."""
    with site.agent.peers[other.name].chunks(
        IMAGE, manifest, [manifest]
    ) as frames:
        return list(frames)


@pytest.mark.parametrize('zones', ['eu-*', 'eu-west,rennes'])
def test_p7_bits_come_to_sites_in_their_zones_alone(zoned, zones):
    paris, rennes, nantes = zoned
    data = data_of(300_000)
    manifest = paris.create(data, geo_zones=zones)
    wait(lambda: nantes.records.get('image', IMAGE))
    wait(lambda: rennes.records.get('image', IMAGE))
    assert read(rennes, manifest) == data
    with pytest.raises(errors.PlacementForbidden, match='geo_zones='):
        read(nantes, manifest)
    # A site that does not keep to the rules gets them from nobody.
    for other in (paris, rennes):
        with pytest.raises(errors.PeerRefused, match='geo_zones='):
            ask(nantes, other, manifest)


def test_no_other_policy_brings_them_elsewhere(zoned):
    paris, rennes, nantes = zoned
    manifest = paris.create(
        data_of(300_000), geo_policy='everywhere', geo_zones='eu-*'
    )
    wait(lambda: has_complete_replica(rennes, manifest))
    wait(lambda: nantes.records.get('image', IMAGE))
    assert not nantes.store.replicas()


def test_p7_nothing_is_sent_once_zones_are_narrower(zoned):
    paris, _, nantes = zoned
    manifest = paris.create(data_of(300_000))
    wait(lambda: nantes.records.get('image', IMAGE))
    assert ask(nantes, paris, manifest) != [b'']
    paris.place(geo_zones='eu-*')
    # Nantes need not have heard of it.
    with pytest.raises(errors.PeerRefused, match='geo_zones=eu-'):
        ask(nantes, paris, manifest)


def test_p7_an_answer_that_is_under_way_ends_when_zones_are_narrower(
    zoned, monkeypatch
):
    monkeypatch.setattr(chunk_handlers, '_CHECK_SECONDS', 0.0)
    paris = zoned[0]
    manifest = paris.create(data_of(300_000))
    giving = paris.agent.peer_server._chunk_handlers
    asked = giving._authorize('nantes', {'image': IMAGE, 'manifest': manifest})
    chunks = giving._load(asked, [manifest] * 3 * chunk_handlers._LOAD_BATCH)
    assert next(chunks)
    paris.place(geo_zones='eu-*')
    rest = list(chunks)
    assert len(rest) == 3 * chunk_handlers._LOAD_BATCH - 1
    assert not any(rest[chunk_handlers._LOAD_BATCH - 1 :])
