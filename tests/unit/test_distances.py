# SPDX-License-Identifier: Apache-2.0
"""P9: how far sites are that this node has not measured."""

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

# In milliseconds, on a line; the last one was never reached.
PLACES = {f's{n}': 10 * n for n in range(1, 10)}
UNMEASURED = 's9'


def says(name, position):
    """Return a site's record, as it wrote it."""
    return RecordStore(MemoryBackend(), name).create(
        'site', name, lambda _: {'site': {'name': name}, 'position': position}
    )


@pytest.fixture
def log():
    log = RecordStore(MemoryBackend(), 'paris')
    log.update('site', 'paris', lambda _: {'site': {'name': 'paris'}})
    for name, place in PLACES.items():
        log.merge(
            says(
                name,
                coordinates.encode_position(Position(place / 1000, 0, 0.001)),
            )
        )
    return log


@pytest.fixture
def syncs(log):
    made = {}
    for name, place in PLACES.items():
        rtt = None if name == UNMEASURED else (place + 2) / 1000
        peer = mock.Mock(site=name, rtt=rtt, rate=None, is_unresponsive=False)
        made[name] = PeerSync(log, peer, 10.0, mock.Mock(), mock.Mock())
        made[name].is_gossip_peer = name < 's5'
    return made


@pytest.fixture
def due(monkeypatch):
    """A site looks each time: hours go by."""
    hours = itertools.count(1_000_000)
    clock = mock.Mock(time=lambda: 3600 * 24 * next(hours))
    monkeypatch.setattr(distances, 'time', clock)


def position(log):
    return distances.position(log.get('site', 'paris'))


def test_p9_who_was_never_reached_is_known_to_be_far(log, syncs, due):
    found = Distances('paris', log, syncs)
    found.estimate()
    found.estimate()
    far = syncs[UNMEASURED]
    assert far.peer.rtt is None
    assert far.distance == far.estimate == pytest.approx(0.092, rel=0.1)
    assert far.status()['rtt_ms'] is None
    assert far.status()['estimated_rtt_ms'] == pytest.approx(92, rel=0.1)
    assert syncs['s1'].distance == 0.012  # as measured
    # What is right is not written again.
    vector = log.vector()
    found.estimate()
    assert log.vector() == vector


def test_p9_the_nearest_holder_is_asked_first(log, syncs):
    for name, sync in syncs.items():
        sync.peer.rtt = None
        sync.estimate = math.dist([PLACES[name]], [0]) / 1000
    syncs['s1'].estimate, syncs['s2'].peer.rtt = None, 0.035
    nodes = mock.Mock()
    nodes.same_site.return_value = {}
    nodes.for_site = lambda peer: {f'{peer.site}/{peer.site}': peer}
    holders = SourceFinder('paris/paris', log, syncs, nodes)
    bits = mock.Mock(image='x', home='s4')
    holders._held = lambda *_: {}
    order = [peer.site for peer in holders.order(bits, b'')]
    # The home, those of whom nothing is known, and by distance.
    assert order[:5] == ['s4', 's1', 's3', 's2', 's5']


def test_where_all_exchange_with_all_nothing_is_written(log, syncs, due):
    for sync in syncs.values():
        sync.is_gossip_peer = True
    Distances('paris', log, syncs).estimate()
    assert position(log) is None


def test_only_the_node_that_leads_writes(log, syncs, due):
    Distances('paris', leader_only(log, lambda: False), syncs).estimate()
    assert position(log) is None
    Distances('paris', leader_only(log, lambda: True), syncs).estimate()
    assert position(log) is not None


def test_p7_no_site_says_where_another_one_is():
    evil = RecordStore(MemoryBackend(), 'evil')
    evil.merge(says('rennes', [1, 2, 3]))
    evil.update('site', 'rennes', lambda _: {'position': [9, 9, 9]})
    with pytest.raises(errors.RecordInvalid, match='only site rennes says'):
        validation.check_record(evil.get('site', 'rennes'))
