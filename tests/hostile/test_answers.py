# SPDX-License-Identifier: Apache-2.0
"""Answers that drip, never end, or grow when they are unpacked."""

import functools
import ssl
import threading
import tracemalloc

import pytest

from glance_geo.core import errors
from glance_geo.core.records.stability_rounds import Round
from glance_geo.replication.rpc.deadlines import MinimumRatePolicy
from glance_geo.replication.rpc.peer_client import PeerClient
from tests.hostile import answerers
from tests.support.agents import IMAGE, wait

pytestmark = pytest.mark.system

NAME = bytes(32)
# Such that what is slow or endless is given up while one looks.
SHORT = MinimumRatePolicy(grace=0.3, min_rate=5000, limit=1.5)
_TIMEOUT = 0.5
# More than an answer may have, and less than what bombs grow to.
_MEMORY = 48 << 20


def each(context):
    with context as frames:
        for _ in frames:
            pass


CALLS = {
    'hint': lambda peer: peer.notify(),
    'records': lambda peer: each(peer.records({'x': 1})),
    'states': lambda peer: each(peer.states([f'image/{IMAGE}'])),
    'digest': lambda peer: peer.digest({}),
    'round': lambda peer: peer.round(Round(1, 'rennes')),
    'chunks': lambda peer: each(peer.chunks(IMAGE, NAME, [NAME])),
    'keep': lambda peer: peer.keep(IMAGE, NAME),
    'standing': lambda peer: peer.get_site_status(),
    'claim_home': lambda peer: peer.claim_home(IMAGE),
}


@pytest.fixture
def ask(make):
    """Return a client of a node that answers in some way."""
    here, there = make('rennes'), make('nantes')
    nodes, peers = [], []

    def one(answer, timeout=_TIMEOUT):
        nodes.append(answerers.Node(there, answer))
        peers.append(
            PeerClient(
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
    for each_of_them in (*nodes, *peers):
        getattr(each_of_them, 'stop', getattr(each_of_them, 'close', None))()


def failures(calls):
    """Say how calls failed, all at once; none may go on for ever."""
    found = {}

    def run(name, call):
        try:
            call()
        except Exception as error:
            found[name] = error

    threads = [
        threading.Thread(target=run, args=item, daemon=True)
        for item in calls.items()
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive(), 'it goes on'
    return found


@pytest.mark.parametrize('answer', answerers.ALL)
def test_p7_no_answer_goes_on_for_ever(ask, answer):
    peer = ask(answer)
    found = failures(
        {name: functools.partial(call, peer) for name, call in CALLS.items()}
    )
    assert found.keys() == CALLS.keys()
    for error in found.values():
        assert isinstance(
            error,
            (errors.Unreachable, errors.PeerRefused, errors.PeerMisbehaved),
        ), error


def test_p7_nothing_is_unpacked_that_was_not_asked_for(ask):
    peer = ask(answerers.gzip_bomb, timeout=30)
    answerers.bomb()  # made once, and not measured
    tracemalloc.start()
    try:
        for call in CALLS.values():
            failures({'': functools.partial(call, peer)})
        _, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert most < _MEMORY


@pytest.mark.parametrize('call', ['records', 'states', 'chunks'])
def test_p7_frames_of_nothing_are_no_answer(ask, call):
    peer = ask(answerers.empty_frames, timeout=30)
    (error,) = failures({'': lambda: CALLS[call](peer)}).values()
    assert isinstance(error, errors.PeerMisbehaved), error


def test_p7_a_request_that_nobody_takes_is_given_up(ask):
    peer = ask(answerers.takes_no_request)
    vector = {f'{number:064}': number for number in range(40_000)}
    (error,) = failures({'': lambda: each(peer.records(vector))}).values()
    assert isinstance(error, errors.Unreachable), error


@pytest.mark.parametrize('answer', answerers.ALL)
def test_p4_sync_with_others_goes_on_beside(make, answer):
    victim, honest, hostile = (
        make(name) for name in ('paris', 'rennes', 'nantes')
    )
    node = answerers.Node(hostile, answer)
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
