# SPDX-License-Identifier: Apache-2.0
"""Connections that are silent, half open, trickling, or never read."""

import contextlib
import functools
import threading
import time

import pytest

from glance_geo.core import errors
from glance_geo.replication.agent import Agent
from glance_geo.replication.api import listeners
from glance_geo.replication.cluster import trust
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.connection import (
    HANDSHAKE,
    SLOW_READER,
    SLOW_REQUEST,
    TOO_MANY_REQUESTS,
)
from glance_geo.replication.rpc.limits import (
    TOO_MANY_FROM_SITE,
    Limits,
    MinimumRatePolicy,
)
from glance_geo.replication.rpc.messages import BlockRequest
from tests.support.attacks import malicious_clients as attacks
from tests.support.attacks.malicious_clients import is_connected, tls_context
from tests.support.image_data.chunks import IMAGE

pytestmark = pytest.mark.hostile

# Short limits, so that stalled connections are closed quickly. Each shortens
# one phase, because a busy machine can delay the phases before it.
SHORT_HANDSHAKE = Limits(handshake_timeout=0.3)
SHORT_REQUEST = Limits(request_timeout=0.3)
SHORT_RESPONSE = Limits(pace=MinimumRatePolicy(grace=0.3, min_rate=200_000))


@pytest.fixture
def start(make_cloud, monkeypatch, rng):
    """Return a function that starts paris, which has a large image.

    It returns the cloud, paris and the TLS context of nantes, a member whose
    agent does not run.
    """

    def start_cloud(limits, *others, **options):
        with_limits = functools.partialmethod(Agent.start, limits=limits)
        monkeypatch.setattr(Agent, 'start', with_limits)
        cloud = make_cloud(
            'paris', 'nantes', *others, real_time=True, **options
        )
        paris, nantes, *_ = cloud
        nantes.stop()
        paris.images.create(rng.randbytes(6_000_000), IMAGE)
        return cloud, paris, tls_context(nantes.keys)

    return start_cloud


def server(node):
    return node.status().servers['peers']


def reasons(node, client):
    """Return why a node has rejected or disconnected a client."""
    return ' '.join(
        r.reason for r in server(node).rejected if r.client == client
    )


def is_idle(node):
    state = server(node)
    pools = state.thread_pools.values()
    return not state.connections and not any(
        p.running + p.waiting for p in pools
    )


def test_p6_honest_sites_progress_during_attacks(start, rng):
    # The attacks must outlast the work of the honest sites.
    limits = Limits(handshake_timeout=120, request_timeout=120)
    cloud, paris, tls = start(limits, 'rennes')
    *_, rennes = cloud
    # More metadata than the network buffers can hold.
    for _ in range(100):
        paris.images.create(text=rng.randbytes(30_000).hex())
    for number, (attack, count) in enumerate(
        [
            (attacks.silent, 500),
            (attacks.half_handshake, 200),
            (attacks.idle, 40),
            (attacks.header, 40),
            (attacks.body, 40),
            (attacks.block, 16),
            (attacks.records, 16),
        ]
    ):
        with contextlib.ExitStack() as stack:
            held = [
                stack.enter_context(attack(tls, paris)) for _ in range(count)
            ]
            for node in (paris, rennes):
                node.images.create()
            cloud.sync()
            part = IMAGE, number * 800_000, 100_000
            assert rennes.images.download(*part) == paris.images.download(
                *part
            )
            # The attack was still running.
            assert any(map(is_connected, held)), attack
            assert server(paris).connections < 100, attack


@pytest.mark.parametrize(
    'attack, limits, client, reason',
    [
        (attacks.silent, SHORT_HANDSHAKE, '127.0.0.1', HANDSHAKE),
        (attacks.half_handshake, SHORT_HANDSHAKE, '127.0.0.1', HANDSHAKE),
        (attacks.plain, Limits(), '127.0.0.1', 'TLS: HTTP_REQUEST'),
        (attacks.body, SHORT_REQUEST, 'nantes', SLOW_REQUEST),
        (attacks.block, SHORT_RESPONSE, 'nantes', SLOW_READER),
    ],
)
def test_stalled_and_trickling_connections_are_closed(
    start, opened, attack, limits, client, reason
):
    cloud, paris, tls = start(limits)
    stalled, trickling = (opened(attack(tls, paris)) for _ in range(2))
    opened(attacks.Dripper(trickling, takes=attack is attacks.block))
    cloud.wait_for(
        lambda: not (is_connected(stalled) or is_connected(trickling))
    )
    cloud.wait_for(lambda: reason in reasons(paris, client) and is_idle(paris))


def test_unfinished_headers_are_closed_after_the_idle_timeout(
    start, opened, monkeypatch
):
    monkeypatch.setattr(listeners, 'IDLE_SECONDS', 0.1)
    cloud, paris, tls = start(Limits(), peer_timeout=1)
    idle, header = (
        opened(a(tls, paris)) for a in (attacks.idle, attacks.header)
    )
    opened(attacks.Dripper(header))
    cloud.wait_for(lambda: not (is_connected(idle) or is_connected(header)))


def test_p6_a_link_that_becomes_slow_is_no_slow_reader(
    start, opened, monkeypatch
):
    """Data that the kernel buffered while the link was fast drains slowly."""
    pace = MinimumRatePolicy(grace=0.5, min_rate=100_000)
    _, paris, tls = start(Limits(pace=pace))
    # The server's clock advances only by the reader's intended pauses.
    loop = paris.agent._servers['peers']._server.loop
    now = loop.time()
    monkeypatch.setattr(loop, 'time', lambda: now)
    connected = opened(attacks.idle(tls, paris))
    connected.sendall(attacks.block_request(paris) * 12)
    for size, seconds, count in ((100_000, 0.01, 50), (8_000, 0.02, 120)):
        for _ in range(count):
            left = size
            while left > 0:
                got = len(connected.recv(min(left, 16_000)))
                assert got, 'it was cut off'
                left -= got
            time.sleep(seconds)
            now += seconds
    assert not reasons(paris, 'nantes')


def hold_calls(monkeypatch, owner, name):
    """Make a method wait; return its gate and the list of begun calls."""
    gate, begun, method = threading.Event(), [], getattr(owner, name)

    def wait_and_call(*arguments):
        begun.append(arguments)
        gate.wait(60)
        return method(*arguments)

    monkeypatch.setattr(owner, name, wait_and_call)
    return gate, begun


def test_p9_a_client_that_disconnects_is_not_reported(
    start, opened, monkeypatch
):
    cloud, paris, tls = start(SHORT_RESPONSE)
    gate, _ = hold_calls(monkeypatch, paris.agent._store, 'view')
    with attacks.block(tls, paris):
        cloud.wait_for(lambda: server(paris).thread_pools['data'].running)
    cloud.wait_for(lambda: not server(paris).connections)
    gate.set()
    cloud.wait_for(lambda: is_idle(paris))
    # A slow reader that follows is the first recorded rejection.
    slow = opened(attacks.block(tls, paris))
    cloud.wait_for(lambda: not is_connected(slow))
    assert [
        r.count for r in server(paris).rejected if r.client == 'nantes'
    ] == [1]


def test_p6_a_site_and_its_revoked_keys_have_separate_connection_limits(
    start, opened
):
    cloud, paris, stolen = start(Limits(connections_per_site=4))
    _, nantes = cloud
    early = opened(attacks.idle(stolen, paris))
    nantes.renew_keys()
    nantes.start()
    paris.run('keys', 'revoke', 'nantes')
    nantes.stop()
    # The server learns of the revocation when it checks a request of the
    # site. It then closes the connections that it counted for the site.
    assert nantes.post(paris, '/v1/hint', framing.pack({}))[0] == 204
    early.sendall(attacks.request('/v1/hint', {}))
    assert not early.recv(4096)
    cloud.wait_for(lambda: is_idle(paris))
    renewed = tls_context(nantes.keys)
    for total, tls, client in (
        (4, stolen, trust.REVOKED_KEYS),
        (8, renewed, 'nantes'),
    ):
        busy = [opened(attacks.body(tls, paris)) for _ in range(4)]
        cloud.wait_for(lambda n=total: server(paris).connections == n)
        opened(attacks.body(tls, paris))
        cloud.wait_for(
            lambda c=client: TOO_MANY_FROM_SITE in reasons(paris, c)
        )
        assert all(map(is_connected, busy))


def test_requests_per_site_are_limited(start, opened):
    """Only the thread pool that the site saturates rejects its requests."""
    cloud, paris, tls = start(Limits(rpc_requests_per_site=3))
    _, nantes = cloud
    for _ in range(4):
        opened(attacks.block(tls, paris))
    cloud.wait_for(lambda: TOO_MANY_REQUESTS in reasons(paris, 'nantes'))
    peer = nantes.client(paris)
    with pytest.raises(errors.Unreachable, match='503'):
        peer.block(BlockRequest(IMAGE, bytes(32), 0))
    peer.notify()


def test_slow_calls_leave_threads_to_other_sites(start, opened, monkeypatch):
    """One site sends as many slow requests as it may."""
    cloud, paris, tls = start(Limits(), 'rennes')
    audit = type(paris.records.audit)
    gate, begun = hold_calls(monkeypatch, audit, 'kind_indexes')
    for _ in range(12):
        opened(attacks.digests(tls, paris))
    cloud.wait_for(lambda: len(begun) >= Limits().metadata_threads // 2)
    paris.images.create()
    cloud.sync()
    gate.set()


def test_p7_unknown_routes_and_oversized_bodies_are_rejected(make_cloud):
    paris, rennes = make_cloud('paris', 'rennes', real_time=True)
    assert rennes.post(paris, '/v1/unknown', b'')[0] == 404
    assert rennes.post(paris, '/v1/home', bytes(100_000))[0] == 413
