# SPDX-License-Identifier: Apache-2.0
"""P3: a kept connection that the other end gave up costs no request.

The clients of databases see to that themselves.
"""

import json
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cheroot import wsgi

from glance_geo.core import errors
from glance_geo.replication.pki import identity
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.listeners import serve_local, serve_peers
from glance_geo.replication.rpc.local import LocalAgent
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.store.ipfs.rpc import NodeRPC
from tests.support.stale_proxy import StaleProxy

pytestmark = pytest.mark.system

KEPT = 3
PIECE, PIECES = 1 << 20, 20  # more than buffers hold


class Application:
    """Answers everything, and counts.

    :ivar together: how many requests must be there before one is answered
    """

    def __init__(self):
        self.asked = 0
        self.together = threading.Barrier(1)

    def __call__(self, environ, start_response):
        environ['wsgi.input'].read(int(environ['CONTENT_LENGTH']))
        self.together.wait(20)
        self.asked += 1
        start_response('200 OK', [])
        return [framing.pack({'asked': self.asked})]


@pytest.fixture
def application():
    return Application()


@pytest.fixture
def proxied(tmp_path, application):
    """A peer behind what forgets connections, and its client."""
    identity.create_authority(tmp_path / 'ca')
    identity.create_node(
        tmp_path / 'ca', tmp_path / 'keys', 'paris', 'paris', ['127.0.0.1']
    )
    files = [
        str(tmp_path / 'keys' / f) for f in ('ca.crt', 'site.crt', 'site.key')
    ]
    serving = serve_peers(
        application,
        ('127.0.0.1', 0),
        identity.context(ssl.Purpose.CLIENT_AUTH, *files),
        5.0,
    )
    proxy = StaleProxy(serving.address[:2])
    client = PeerClient(
        'paris',
        '127.0.0.1',
        proxy.port,
        identity.context(ssl.Purpose.SERVER_AUTH, *files),
        5.0,
    )
    yield client, proxy
    client.close()
    proxy.stop()
    serving.stop()


def test_p3_a_peer_whose_connection_went_stale_answers(proxied, application):
    client, proxy = proxied
    for number in range(1, 4):
        assert client.digest({}) == {'asked': number}
        proxy.forget()
    assert client.last_error is None
    assert application.asked == 3  # no request came twice


def test_p3_all_kept_connections_to_a_peer_went_stale(proxied, application):
    client, proxy = proxied
    application.together = threading.Barrier(KEPT)
    with ThreadPoolExecutor(KEPT) as pool:
        list(pool.map(client.digest, [{}] * KEPT))
    assert proxy.connections == KEPT
    application.together = threading.Barrier(1)
    proxy.forget()
    for number in range(1, KEPT + 2):
        assert client.digest({}) == {'asked': KEPT + number}


def test_p9_a_site_is_not_far_that_took_long_once(
    proxied, application, monkeypatch
):
    """Nor one to which there was no connection yet."""
    client, _ = proxied
    shake_hands = ssl.SSLContext.wrap_socket

    def slowly(*what, **how):
        time.sleep(0.5)
        return shake_hands(*what, **how)

    monkeypatch.setattr(ssl.SSLContext, 'wrap_socket', slowly)
    client.digest({})
    assert client.rtt < 0.4
    application.together = threading.Barrier(2)
    threading.Timer(0.5, application.together.wait).start()
    client.digest({})
    assert client.rtt < 0.4


def test_p9_a_site_is_not_near_because_this_one_is_busy(proxied, monkeypatch):
    client, _ = proxied
    send = ssl.SSLSocket.send

    def and_wait_for_a_processor(*what):
        sent = send(*what)
        time.sleep(0.2)  # The answer comes at some time in these.
        return sent

    monkeypatch.setattr(ssl.SSLSocket, 'send', and_wait_for_a_processor)
    client.digest({})
    assert client.rtt >= 0.2


@pytest.fixture
def local(tmp_path, application):
    """An agent, as glance-api sees it, behind the same."""
    serving = serve_local(application, str(tmp_path / 'agent.sock'))
    proxy = StaleProxy(tmp_path / 'agent.sock', tmp_path / 'proxy.sock')
    yield LocalAgent(str(tmp_path / 'proxy.sock')), proxy
    proxy.stop()
    serving.stop()


def test_p3_an_agent_that_was_started_again_answers(local):
    agent, proxy = local
    for number in range(1, 4):
        assert agent.call('/status', {}) == {'asked': number}
        proxy.forget()
    proxy.stop()
    with pytest.raises(errors.Unreachable, match='does not respond'):
        agent.call('/status', {})


def test_a_connection_that_is_new_is_not_asked_again(local, application):
    """What breaks everything off is not asked twice each time."""
    agent, proxy = local
    proxy.broken = True
    with pytest.raises(errors.Unreachable):
        agent.call('/status', {})
    assert (proxy.connections, application.asked) == (1, 0)


class NodeOfIPFS:
    """Tells how much it was given, or gives a file."""

    def __call__(self, environ, start_response):
        got = len(environ['wsgi.input'].read())
        # In chunks, as Kubo does.
        start_response('200 OK', [('Content-Type', 'application/json')])
        if environ['PATH_INFO'].endswith('/cat'):
            return [b'x' * PIECE] * PIECES
        return [json.dumps({'got': got}).encode()]


@pytest.fixture
def node():
    """The RPC of a node of IPFS behind the same."""
    server = wsgi.Server(('127.0.0.1', 0), NodeOfIPFS())
    server.prepare()
    serving = threading.Thread(target=server.serve, daemon=True)
    serving.start()
    proxy = StaleProxy(server.bind_addr[:2])
    yield NodeRPC(f'/ip4/127.0.0.1/tcp/{proxy.port}/http', timeout=5.0), proxy
    proxy.stop()
    server.stop()
    serving.join(5)


def upload(rpc):
    """Give it what can't be given twice."""
    (document,) = rpc._upload('/add', iter([b'x' * 100_000] * 3))
    assert document['got'] > 300_000  # parts have heads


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
def test_p3_a_node_of_ipfs_whose_connection_went_stale_answers(node, ask):
    rpc, proxy = node
    for _ in range(3):
        assert rpc._call('/id')  # keeps a connection
        kept = proxy.connections
        rpc._call('/id')
        assert proxy.connections == kept
        proxy.forget()
        ask(rpc)
        assert proxy.connections == kept + 1


def test_a_stream_goes_on_while_another_request_gets_a_new_connection(node):
    rpc, proxy = node
    pieces = rpc._pieces('/cat', 'x')
    first = next(pieces)
    assert len(first) <= PIECE
    upload(rpc)
    assert len(first + b''.join(pieces)) == PIECE * PIECES
