# SPDX-License-Identifier: Apache-2.0
"""P9: estimating the distance to sites that this node has not measured."""

import itertools
import math
from unittest import mock

import pytest

from glance_geo.core import coordinates, errors
from glance_geo.core.coordinates import Position
from glance_geo.core.records import validation
from glance_geo.replication.cluster import distances
from glance_geo.replication.cluster.distances import Distances
from glance_geo.replication.cluster.leader import leader_only
from glance_geo.replication.replicas.sources import SourceFinder
from glance_geo.replication.runtime.clock import SystemClock
from tests.support.agents.peers import peer_table
from tests.support.records.stored_records import memory_store

# Positions on a line, in milliseconds. The last site was never reached.
PLACES = {f's{n}': 10 * n for n in range(1, 10)}
UNMEASURED = 's9'


def position_record(name, position):
    """Return the record in which a site publishes its position."""
    return memory_store(name).create(
        'site', name, lambda _: {'site': {'name': name}, 'position': position}
    )


@pytest.fixture
def log():
    log = memory_store('paris')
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
def peers(log):
    table = peer_table('paris', log, PLACES)
    for name, place in PLACES.items():
        if name != UNMEASURED:
            table[name].client.rtt = (place + 2) / 1000
        table[name].is_gossip_peer = name < 's5'
    return table


@pytest.fixture
def due(runtime):
    """A runtime whose clock jumps, so that an update is always due."""
    hours = itertools.count(1_000_000)
    runtime.clock = mock.Mock(time=lambda: 3600 * 24 * next(hours))
    return runtime


def position(log):
    return distances.position(log.get('site', 'paris'))


def test_p9_distance_of_an_unreached_site_is_estimated(log, peers, due):
    estimator = Distances(due, log, peers)
    estimator.estimate()
    estimator.estimate()
    far = peers[UNMEASURED]
    assert far.client.rtt is None
    assert far.distance == far.estimated_rtt == pytest.approx(0.092, rel=0.1)
    assert far.status().rtt_ms is None
    assert far.status().estimated_rtt_ms == pytest.approx(92, rel=0.1)
    assert peers['s1'].distance == 0.012  # as measured
    # An accurate position is not written again.
    vector = log.replication.vector()
    estimator.estimate()
    assert log.replication.vector() == vector


def test_p9_sources_are_tried_by_distance_after_the_home(log, peers):
    for name, peer in peers.items():
        peer.client.rtt = None
        peer.estimated_rtt = math.dist([PLACES[name]], [0]) / 1000
    peers['s1'].estimated_rtt, peers['s2'].client.rtt = None, 0.035
    nodes = mock.Mock()
    nodes.same_site.return_value = {}
    nodes.for_site = lambda peer: {f'{peer.site}/{peer.site}': peer}
    finder = SourceFinder(
        SystemClock(),
        'paris/paris',
        log,
        peers,
        nodes,
        mock.Mock(is_saturated=lambda site: False),
    )
    image_info = mock.Mock(image='x', home='s4')
    finder._read_reports = lambda *_: {}
    order = [peer.site for peer in finder.order(image_info, b'')]
    # First the home, then sites of unknown distance, then the rest by
    # distance.
    assert order[:5] == ['s4', 's1', 's3', 's2', 's5']


def test_full_mesh_publishes_no_position(log, peers, due):
    for peer in peers.values():
        peer.is_gossip_peer = True
    Distances(due, log, peers).estimate()
    assert position(log) is None


def test_only_the_leader_publishes_the_position(log, peers, due):
    Distances(due, leader_only(log, lambda: False), peers).estimate()
    assert position(log) is None
    Distances(due, leader_only(log, lambda: True), peers).estimate()
    assert position(log) is not None


def test_p7_site_cannot_write_the_position_of_another():
    evil = memory_store('evil')
    evil.merge(position_record('rennes', [1, 2, 3]))
    evil.update('site', 'rennes', lambda _: {'position': [9, 9, 9]})
    with pytest.raises(
        errors.RecordInvalid,
        match="only site rennes may write field 'position'",
    ):
        validation.check_record(evil.get('site', 'rennes'))
