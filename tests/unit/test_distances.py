# SPDX-License-Identifier: Apache-2.0
"""P9: estimating the distance to sites that this node has not measured."""

import itertools
import math
from unittest import mock

import pytest

from glance_geo.core import coordinates, errors
from glance_geo.core.coordinates import Position
from glance_geo.core.records import validation
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import distances
from glance_geo.replication.cluster.distances import Distances
from glance_geo.replication.cluster.leader_tasks import leader_only
from glance_geo.replication.replicas.source_finder import SourceFinder
from glance_geo.replication.sync.peer_sync import PeerSync

# Positions on a line, in milliseconds. The last site was never reached.
PLACES = {f's{n}': 10 * n for n in range(1, 10)}
UNMEASURED = 's9'


def position_record(name, position):
    """Return the record in which a site publishes its position."""
    return RecordStore(MemoryBackend(), name).create(
        'site', name, lambda _: {'site': {'name': name}, 'position': position}
    )


@pytest.fixture
def log():
    log = RecordStore(MemoryBackend(), 'paris')
    log.update('site', 'paris', lambda _: {'site': {'name': 'paris'}})
    for name, place in PLACES.items():
        log.merge(
            position_record(
                name,
                coordinates.encode_position(Position(place / 1000, 0, 0.001)),
            )
        )
    return log


@pytest.fixture
def syncs(log):
    peer_syncs = {}
    for name, place in PLACES.items():
        rtt = None if name == UNMEASURED else (place + 2) / 1000
        peer = mock.Mock(site=name, rtt=rtt, rate=None, is_unresponsive=False)
        peer_syncs[name] = PeerSync(log, peer, 10.0, mock.Mock(), mock.Mock())
        peer_syncs[name].is_gossip_peer = name < 's5'
    return peer_syncs


@pytest.fixture
def due(monkeypatch):
    """Advance the clock on every call, so that an update is always due."""
    hours = itertools.count(1_000_000)
    clock = mock.Mock(time=lambda: 3600 * 24 * next(hours))
    monkeypatch.setattr(distances, 'time', clock)


def position(log):
    return distances.position(log.get('site', 'paris'))


def test_p9_distance_of_an_unreached_site_is_estimated(log, syncs, due):
    estimator = Distances('paris', log, syncs)
    estimator.estimate()
    estimator.estimate()
    far = syncs[UNMEASURED]
    assert far.peer.rtt is None
    assert far.distance == far.estimate == pytest.approx(0.092, rel=0.1)
    assert far.status()['rtt_ms'] is None
    assert far.status()['estimated_rtt_ms'] == pytest.approx(92, rel=0.1)
    assert syncs['s1'].distance == 0.012  # as measured
    # An accurate position is not written again.
    vector = log.replication.vector()
    estimator.estimate()
    assert log.replication.vector() == vector


def test_p9_nearest_source_is_tried_first(log, syncs):
    for name, sync in syncs.items():
        sync.peer.rtt = None
        sync.estimate = math.dist([PLACES[name]], [0]) / 1000
    syncs['s1'].estimate, syncs['s2'].peer.rtt = None, 0.035
    nodes = mock.Mock()
    nodes.same_site.return_value = {}
    nodes.for_site = lambda peer: {f'{peer.site}/{peer.site}': peer}
    finder = SourceFinder('paris/paris', log, syncs, nodes)
    image_info = mock.Mock(image='x', home='s4')
    finder._read_reports = lambda *_: {}
    order = [peer.site for peer in finder.order(image_info, b'')]
    # First the home, then sites of unknown distance, then the rest by
    # distance.
    assert order[:5] == ['s4', 's1', 's3', 's2', 's5']


def test_full_mesh_publishes_no_position(log, syncs, due):
    for sync in syncs.values():
        sync.is_gossip_peer = True
    Distances('paris', log, syncs).estimate()
    assert position(log) is None


def test_only_the_leader_publishes_the_position(log, syncs, due):
    Distances('paris', leader_only(log, lambda: False), syncs).estimate()
    assert position(log) is None
    Distances('paris', leader_only(log, lambda: True), syncs).estimate()
    assert position(log) is not None


def test_p7_site_cannot_write_the_position_of_another():
    evil = RecordStore(MemoryBackend(), 'evil')
    evil.merge(position_record('rennes', [1, 2, 3]))
    evil.update('site', 'rennes', lambda _: {'position': [9, 9, 9]})
    with pytest.raises(
        errors.RecordInvalid,
        match="only site rennes may write field 'position'",
    ):
        validation.check_record(evil.get('site', 'rennes'))
