# SPDX-License-Identifier: Apache-2.0
"""Both the reading and the sending site enforce ``geo_zones``."""

import pytest

from glance_geo.core import errors
from glance_geo.core.decisions import zone_of
from glance_geo.replication.api import chunk_handlers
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
    """Return the sites once they know each other's zones."""
    for site in sites:
        site.reconfigure(zone=ZONES[site.name])
        site.agent.sync_service.leader_tasks.announce()
        site.agent.sync_service.written()
    for site in sites:
        wait(
            lambda s=site: (
                ZONES
                == {
                    record.id: zone_of(record)
                    for record in s.records.list('site')
                }
            )
        )
    return sites


def request_chunks(site, other, manifest):
    """Request chunks from another site, bypassing local placement checks."""
    with site.agent.peers[other.name].chunks(
        IMAGE, manifest, [manifest]
    ) as frames:
        return list(frames)


@pytest.mark.parametrize('zones', ['eu-*', 'eu-west,rennes'])
def test_p7_image_data_reaches_only_sites_in_its_zones(zoned, zones):
    paris, rennes, nantes = zoned
    data = data_of(300_000)
    manifest = paris.create(data, geo_zones=zones)
    wait(lambda: nantes.records.get('image', IMAGE))
    wait(lambda: rennes.records.get('image', IMAGE))
    assert read(rennes, manifest) == data
    with pytest.raises(errors.PlacementForbidden, match='geo_zones='):
        read(nantes, manifest)
    # No site sends chunks to a site that ignores the rule.
    for other in (paris, rennes):
        with pytest.raises(errors.PeerRefused, match='geo_zones='):
            request_chunks(nantes, other, manifest)


def test_zones_override_the_policy(zoned):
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
    assert request_chunks(nantes, paris, manifest) != [b'']
    paris.place(geo_zones='eu-*')
    # Nantes need not know of the change yet.
    with pytest.raises(errors.PeerRefused, match='geo_zones=eu-'):
        request_chunks(nantes, paris, manifest)


def test_p7_narrower_zones_stop_a_running_response(zoned, monkeypatch):
    monkeypatch.setattr(chunk_handlers, '_CHECK_SECONDS', 0.0)
    paris = zoned[0]
    manifest = paris.create(data_of(300_000))
    handlers = paris.agent.chunk_handlers
    request = handlers._authorize('nantes', IMAGE, manifest)
    chunks = handlers._load(
        request, [manifest] * 3 * chunk_handlers._LOAD_BATCH
    )
    assert next(chunks)
    paris.place(geo_zones='eu-*')
    rest = list(chunks)
    assert len(rest) == 3 * chunk_handlers._LOAD_BATCH - 1
    assert not any(rest[chunk_handlers._LOAD_BATCH - 1 :])
