# SPDX-License-Identifier: Apache-2.0
"""P3: no request fails because the other end closed a pooled connection.

The database clients handle this case themselves.
"""

import json
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from cheroot import wsgi

from glance_geo.core import errors
from glance_geo.replication.api.listeners import serve_local, serve_peers
from glance_geo.replication.pki import ca
from glance_geo.replication.pki.tls import create_context
from glance_geo.replication.rpc import framing, http_client
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.store.ipfs.rpc import NodeRPC
from tests.support.agents.peers import direct_client
from tests.support.servers.stale_proxy import StaleProxy

POOLED = 3
# Bytes.
PIECE = 1 << 20
# Together, the pieces are larger than the socket buffers.
PIECES = 20


class Application:
    """A WSGI application that counts requests.

    :ivar together: barrier at which requests wait before the response
    """

    def __init__(self):
        self.asked = 0
        self.together = threading.Barrier(1)

    def __call__(self, environ, start_response):
        environ['wsgi.input'].read(int(environ['CONTENT_LENGTH']))
        self.together.wait(20)
        self.asked += 1
        start_response('200 OK', [])
        return [framing.pack({'count': self.asked})]


@pytest.fixture
def application():
    return Application()


@pytest.fixture
def proxied(tmp_path, application):
    """A client of a peer, and the connection-dropping proxy between them."""
    ca.create_authority(tmp_path / 'ca')
    ca.create_node(
        tmp_path / 'ca', tmp_path / 'keys', 'paris', 'paris', ['127.0.0.1']
    )
    files = [
        str(tmp_path / 'keys' / f) for f in ('ca.crt', 'site.crt', 'site.key')
    ]
    serving = serve_peers(
        application,
        ('127.0.0.1', 0),
        create_context(ssl.Purpose.CLIENT_AUTH, *files),
        5.0,
    )
    proxy = StaleProxy(serving.address[:2])
    client = direct_client(
        'paris',
        '127.0.0.1',
        proxy.port,
        create_context(ssl.Purpose.SERVER_AUTH, *files),
        60.0,
    )
    yield client, proxy
    client.close()
    proxy.stop()
    serving.stop()


def test_p3_a_peer_request_survives_a_stale_connection(proxied, application):
    client, proxy = proxied
    for number in range(1, 4):
        assert client.digest(DigestRequest()).count == number
        proxy.forget()
    assert client.last_error is None
    assert application.asked == 3  # no request was repeated


def test_p3_requests_succeed_when_all_pooled_connections_are_stale(
    proxied, application
):
    client, proxy = proxied
    application.together = threading.Barrier(POOLED)
    with ThreadPoolExecutor(POOLED) as pool:
        list(pool.map(client.digest, [DigestRequest()] * POOLED))
    assert proxy.connections == POOLED
    application.together = threading.Barrier(1)
    proxy.forget()
    for number in range(1, POOLED + 2):
        assert client.digest(DigestRequest()).count == POOLED + number


def test_p9_one_slow_request_does_not_raise_the_rtt(
    proxied, application, monkeypatch
):
    """Connection setup does not count towards the round-trip time either."""
    client, _ = proxied
    shake_hands = ssl.SSLContext.wrap_socket
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(http_client, 'time', clock)

    def delay():
        clock.now += 0.5

    def slowly(*arguments, **options):
        delay()
        return shake_hands(*arguments, **options)

    monkeypatch.setattr(ssl.SSLContext, 'wrap_socket', slowly)
    client.digest(DigestRequest())
    assert client.rtt < 0.4
    application.together = threading.Barrier(1, action=delay)
    client.digest(DigestRequest())
    assert client.rtt < 0.4


def test_p9_local_cpu_load_does_not_lower_the_rtt(proxied, monkeypatch):
    client, _ = proxied
    send = ssl.SSLSocket.send

    def and_wait_for_a_processor(*arguments):
        sent = send(*arguments)
        time.sleep(0.2)  # The response arrives during this sleep.
        return sent

    monkeypatch.setattr(ssl.SSLSocket, 'send', and_wait_for_a_processor)
    client.digest(DigestRequest())
    assert client.rtt >= 0.2


@pytest.fixture
def local(tmp_path, application):
    """A local agent client, and its connection-dropping proxy."""
    serving = serve_local(application, str(tmp_path / 'agent.sock'))
    proxy = StaleProxy(tmp_path / 'agent.sock', tmp_path / 'proxy.sock')
    yield LocalAgent(str(tmp_path / 'proxy.sock')), proxy
    proxy.stop()
    serving.stop()


def test_p3_a_request_survives_an_agent_restart(local):
    agent, proxy = local
    for number in range(1, 4):
        assert agent.call('/status', {}) == {'count': number}
        proxy.forget()
    proxy.stop()
    with pytest.raises(errors.Unreachable, match='does not respond'):
        agent.call('/status', {})


def test_a_failure_on_a_new_connection_is_not_retried(local, application):
    """A server that aborts every connection does not get each request
    twice.
    """
    agent, proxy = local
    proxy.broken = True
    with pytest.raises(errors.Unreachable):
        agent.call('/status', {})
    assert (proxy.connections, application.asked) == (1, 0)


class FakeIPFSNode:
    """A fake IPFS node that reports the size of an upload or sends a file."""

    def __call__(self, environ, start_response):
        size = len(environ['wsgi.input'].read())
        # In chunks, as Kubo does.
        start_response('200 OK', [('Content-Type', 'application/json')])
        if environ['PATH_INFO'].endswith('/cat'):
            return [b'x' * PIECE] * PIECES
        return [json.dumps({'got': size}).encode()]


@pytest.fixture
def node():
    """An IPFS RPC client, and its connection-dropping proxy."""
    server = wsgi.Server(('127.0.0.1', 0), FakeIPFSNode())
    server.prepare()
    serving = threading.Thread(target=server.serve, daemon=True)
    serving.start()
    proxy = StaleProxy(server.bind_addr[:2])
    yield NodeRPC(f'/ip4/127.0.0.1/tcp/{proxy.port}/http', timeout=60.0), proxy
    proxy.stop()
    server.stop()
    serving.join(5)


def upload(rpc):
    """Upload from an iterator, which cannot be replayed."""
    (document,) = rpc._upload('/add', iter([b'x' * 100_000] * 3))
    assert document['got'] > 300_000  # multipart headers add bytes


@pytest.mark.parametrize(
    'ask',
    [
        lambda rpc: rpc._call('/id'),
        lambda rpc: b''.join(rpc._pieces('/cat', 'x')),
        lambda rpc: list(rpc._stream_json('/pin/ls')),
        upload,
    ],
    ids=['call', 'pieces', 'documents', 'upload'],
)
def test_p3_an_ipfs_request_survives_a_stale_connection(node, ask):
    rpc, proxy = node
    for _ in range(3):
        assert rpc._call('/id')  # keeps a connection
        connections = proxy.connections
        rpc._call('/id')
        assert proxy.connections == connections
        proxy.forget()
        ask(rpc)
        assert proxy.connections == connections + 1


def test_a_stream_continues_while_another_request_connects(node):
    rpc, proxy = node
    pieces = rpc._pieces('/cat', 'x')
    first = next(pieces)
    assert len(first) <= PIECE
    upload(rpc)
    assert len(first + b''.join(pieces)) == PIECE * PIECES
