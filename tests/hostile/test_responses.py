# SPDX-License-Identifier: Apache-2.0
"""Responses that trickle, never end, or are decompression bombs."""

import functools
import ssl
import threading
import tracemalloc

import pytest

from glance_geo.core import errors
from glance_geo.core.records.stability_rounds import Round
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.rpc.peer_client import direct_client
from tests.hostile import malicious_servers
from tests.support.agents import IMAGE, wait
from tests.support.lease_requests import request_lease

pytestmark = pytest.mark.system

NAME = bytes(32)
# Short limits, so that slow and endless responses time out quickly.
SHORT = MinimumRatePolicy(grace=0.3, min_rate=5000, limit=1.5)
_TIMEOUT = 0.5
# Above the response size limit, and below the expanded size of a bomb.
_MEMORY = 48 << 20


def consume(context):
    with context as frames:
        for _ in frames:
            pass


CALLS = {
    'hint': lambda peer: peer.notify(),
    'records': lambda peer: consume(peer.records({'x': 1})),
    'states': lambda peer: consume(peer.states([f'image/{IMAGE}'])),
    'digest': lambda peer: peer.digest(DigestRequest()),
    'round': lambda peer: peer.round(Round(1, 'rennes')),
    'chunks': lambda peer: consume(peer.chunks(IMAGE, NAME, [NAME])),
    'leases': lambda peer: request_lease(peer, IMAGE, NAME),
    'standing': lambda peer: peer.get_site_status(),
    'claim_home': lambda peer: peer.claim_home(IMAGE),
}


@pytest.fixture
def ask(make):
    """Return a factory of clients, each connected to a malicious server."""
    here, there = make('rennes'), make('nantes')
    nodes, peers = [], []

    def one(answer, timeout=_TIMEOUT):
        nodes.append(malicious_servers.Node(there, answer))
        peers.append(
            direct_client(
                'nantes',
                '127.0.0.1',
                nodes[-1].port,
                here.context(ssl.Purpose.SERVER_AUTH),
                timeout,
                SHORT,
            )
        )
        return peers[-1]

    yield one
    for resource in (*nodes, *peers):
        getattr(resource, 'stop', getattr(resource, 'close', None))()


def failures(calls):
    """Run the calls concurrently, assert that they end, and return their
    errors by name.
    """
    errors_by_name = {}

    def run(name, call):
        try:
            call()
        except Exception as error:
            errors_by_name[name] = error

    threads = [
        threading.Thread(target=run, args=item, daemon=True)
        for item in calls.items()
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive(), 'it goes on'
    return errors_by_name


@pytest.mark.parametrize('answer', malicious_servers.ALL)
def test_p7_endless_response_is_aborted(ask, answer):
    peer = ask(answer)
    errors_by_name = failures(
        {name: functools.partial(call, peer) for name, call in CALLS.items()}
    )
    assert errors_by_name.keys() == CALLS.keys()
    for error in errors_by_name.values():
        assert isinstance(
            error,
            (errors.Unreachable, errors.PeerRefused, errors.PeerMisbehaved),
        ), error


def test_p7_unrequested_encoding_is_not_decompressed(ask):
    peer = ask(malicious_servers.gzip_bomb, timeout=30)
    malicious_servers.bomb()  # cache the bomb before measuring
    tracemalloc.start()
    try:
        for call in CALLS.values():
            failures({'': functools.partial(call, peer)})
        _, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert most < _MEMORY


@pytest.mark.parametrize('call', ['records', 'states', 'chunks'])
def test_p7_flood_of_empty_frames_is_rejected(ask, call):
    peer = ask(malicious_servers.empty_frames, timeout=30)
    (error,) = failures({'': lambda: CALLS[call](peer)}).values()
    assert isinstance(error, errors.PeerMisbehaved), error


def test_p7_unread_request_times_out(ask):
    peer = ask(malicious_servers.takes_no_request)
    vector = {f'{number:064}': number for number in range(40_000)}
    (error,) = failures({'': lambda: consume(peer.records(vector))}).values()
    assert isinstance(error, errors.Unreachable), error


@pytest.mark.parametrize('answer', malicious_servers.ALL)
def test_p4_sync_with_honest_peers_continues(make, answer):
    victim, honest, hostile = (
        make(name) for name in ('paris', 'rennes', 'nantes')
    )
    node = malicious_servers.Node(hostile, answer)
    victim.serve()
    honest.serve()
    victim.connect([honest, node])
    honest.connect([victim])
    victim.run()
    honest.run()
    for number in range(3):
        honest.records.create(
            'image', f'{number}{IMAGE[1:]}', lambda present: {'name': 'x'}
        )
        honest.agent.sync_service.written()
        wait(lambda n=number: victim.records.get('image', f'{n}{IMAGE[1:]}'))
    node.stop()
