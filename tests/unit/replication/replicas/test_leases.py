# SPDX-License-Identifier: Apache-2.0
"""The messages, the client and the manager of the lease protocol."""

import dataclasses
from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.replication.replicas.leases import (
    DrainLeases,
    LeaseClient,
    LeaseManager,
    LeaseNeed,
)
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.messages import LeaseRequest, LeaseResponse
from tests.support.records.stored_records import memory_store
from tests.unit.replication.replicas import (
    test_eviction_interleavings as interleavings,
)
from tests.unit.replication.replicas.test_eviction_interleavings import (
    IMAGE,
    MANIFEST,
)

NEED = LeaseNeed(IMAGE, MANIFEST)


@dataclasses.dataclass(eq=False)
class Node:
    """A peer that gives the same result for every replica."""

    site: str
    result: object = True
    batches: list = dataclasses.field(default_factory=list)

    def call(self, route, request):
        self.batches.append(len(request.replicas))
        return LeaseResponse([self.result] * len(request.replicas))


@pytest.fixture
def client(runtime):
    return LeaseClient(runtime, 'paris')


@pytest.mark.parametrize(
    'fields',
    [
        {'replicas': [[IMAGE, MANIFEST]] * 129},
        {'replicas': [[IMAGE, b'short']]},
        {'replicas': [['', MANIFEST]]},
        {'shard': [['lyon'], 0]},
        {'shard': [['lyon'], 2]},
        {'shard': [['ly\non'], 1]},
        {'shard': [['lyon'] * 257, 1]},
    ],
)
def test_p7_a_malformed_request_is_rejected(fields):
    valid = {'replicas': [[IMAGE, MANIFEST]], 'shard': [['lyon'], 1]}
    messages.convert(valid, LeaseRequest, 'the request')
    with pytest.raises(errors.PeerMisbehaved):
        messages.convert(valid | fields, LeaseRequest, 'the request')


def test_p7_a_response_of_the_wrong_length_grants_nothing(client):
    lyon = Node('lyon')
    lyon.call = lambda route, request: LeaseResponse([True, True])
    with pytest.raises(errors.ImageDataUnavailable, match='sent 2 results'):
        client.acquire(NEED, [lyon])


def test_p8_two_nodes_of_one_site_count_once(client):
    need = LeaseNeed(IMAGE, MANIFEST, minimum=2)
    nodes = [Node('lyon'), Node('lyon')]
    with pytest.raises(errors.ImageDataUnavailable, match='only lyon'):
        client.acquire(need, nodes)
    assert client.acquire(need, [*nodes, Node('metz')]) == ['lyon', 'metz']


def test_leases_are_requested_in_batches(client):
    lyon = Node('lyon')
    needs = {LeaseNeed(str(n), MANIFEST): [lyon] for n in range(300)}
    outcomes = client.acquire_all(needs, can_wait=True)
    assert all(outcome.is_sufficient for outcome in outcomes)
    assert lyon.batches == [128, 128, 44]


def test_only_a_drain_waits_for_a_node_that_is_verifying(client):
    peers = {'lyon/a': Node('lyon', False), 'metz/a': Node('metz')}
    reasons = DrainLeases(client, 'paris').acquire({NEED: peers}, peers)
    assert 'still verifying' in reasons[IMAGE]
    assert client.acquire(NEED, [*peers.values()]) == ['metz']


def test_p8_a_drain_asks_again_if_the_grantor_stops_reporting(client):
    peers = {'lyon/a': Node('lyon'), 'metz/a': Node('metz')}
    leases = DrainLeases(client, 'paris')
    for sources in (peers, peers, ['metz/a']):
        assert leases.acquire({NEED: sources}, peers) == {}
    assert [node.batches for node in peers.values()] == [[1], [1]]


def test_p8_no_lease_is_granted_until_all_evictions_have_ended(
    runtime, monkeypatch
):
    monkeypatch.setattr(interleavings, 'step', lambda: None)
    records = memory_store('paris')
    manager = LeaseManager(runtime, 'paris', records, interleavings.Store())
    key = IMAGE, MANIFEST
    request = LeaseRequest([key])
    with manager.evicting(key):
        with manager.evicting(key):
            pass
        assert 'is evicting' in manager.grant(request).results[0]
    assert manager.grant(request).results == [True]


def test_p8_no_lease_is_granted_unless_the_store_is_flushed(
    runtime, monkeypatch
):
    monkeypatch.setattr(interleavings, 'step', lambda: None)
    store = interleavings.Store()
    store.sync = mock.Mock(side_effect=errors.StoreUnusable('I/O error'))
    records = memory_store('paris')
    manager = LeaseManager(runtime, 'paris', records, store)
    with pytest.raises(errors.StoreUnusable):
        manager.grant(LeaseRequest([(IMAGE, MANIFEST)]))


def test_p8_no_lease_is_granted_on_a_replica_that_fails_verification(runtime):
    store = interleavings.Store()
    store.verify = lambda keeps: False
    records = memory_store('paris')
    manager = LeaseManager(runtime, 'paris', records, store)
    (result,) = manager.grant(LeaseRequest([(IMAGE, MANIFEST)])).results
    assert 'has no complete replica' in result
