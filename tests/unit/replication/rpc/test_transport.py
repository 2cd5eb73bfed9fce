# SPDX-License-Identifier: Apache-2.0
"""The HTTPS transport on real sockets: streaming, reuse and firewalls."""

import contextlib
import ctypes
import socket
import ssl
import struct
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from unittest import mock

import pytest

from glance_geo.replication.pki import ca
from glance_geo.replication.rpc import http_client
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.messages import PeerPool
from glance_geo.replication.rpc.transport import (
    HTTPSTransport,
    TransportClosed,
)
from tests.support.attacks import malicious_servers
from tests.support.attacks.malicious_clients import tls_context

METADATA = SimpleNamespace(path='/metadata', pool=PeerPool.METADATA)
DATA = SimpleNamespace(path='/data', pool=PeerPool.DATA)
HEAD = malicious_servers.OK + b'content-length: %d\r\n\r\n'
HELLO = HEAD % 5 + b'hello'
# The Linux socket option that attaches a BPF program.
SO_ATTACH_FILTER = 26
# The BPF instruction that returns a constant.
BPF_RETURN = 6


def drop_packets(sock):
    """Discard a socket's incoming packets before TCP acknowledges them."""
    program = ctypes.create_string_buffer(
        struct.pack('HBBI', BPF_RETURN, 0, 0, 0)
    )
    sock.setsockopt(
        socket.SOL_SOCKET,
        SO_ATTACH_FILTER,
        struct.pack('HP', 1, ctypes.addressof(program)),
    )


class Peer:
    """A server that sends ``response`` for every request, and its client.

    :ivar connections: the server's sockets, oldest first
    :ivar used: for each request that was answered, its connection's index
    :ivar ignored: the connections on which requests get no response
    """

    def __init__(self, keys, timeout):
        self.response = HELLO
        self.connections, self.used, self.ignored = [], [], []
        self.server = malicious_servers.Node(
            tls_context(keys, ssl.Purpose.CLIENT_AUTH), self._serve
        )
        self.transport = HTTPSTransport(
            tls_context(keys), timeout, MinimumRatePolicy()
        )

    def _serve(self, sock):
        self.connections.append(sock)
        while True:
            if sock not in self.ignored:
                self.used.append(self.connections.index(sock))
                yield self.response
            if not sock.recv(65536):
                return

    def post(self, route=DATA):
        return self.transport.post(f'127.0.0.1:{self.server.port}', route, b'')

    def read(self, route=DATA):
        with self.post(route) as response:
            return b''.join(response.pieces)

    def fill_pools(self):
        """Leave two idle connections in each pool."""
        with contextlib.ExitStack() as stack:
            for route in (DATA, DATA, METADATA, METADATA):
                list(stack.enter_context(self.post(route)).pieces)
        self.used.clear()

    def set_timeout(self, seconds):
        """Change the timeout, so that a short one does not apply to setup."""
        self.transport._client._timeout = seconds


@pytest.fixture
def make_peer(tmp_path):
    ca.create_authority(tmp_path / 'ca')
    ca.create_node(tmp_path / 'ca', tmp_path / 'a', 'a', 'a', ['127.0.0.1'])
    with contextlib.ExitStack() as stack:

        def make(timeout=60.0):
            peer = Peer(tmp_path / 'a', timeout)
            stack.callback(peer.server.stop)
            stack.callback(peer.transport.close)
            return peer

        yield make


@pytest.fixture
def connect():
    """Record the calls that open a TCP connection."""
    with mock.patch.object(
        socket, 'create_connection', wraps=socket.create_connection
    ) as spy:
        yield spy


def test_p3_a_firewall_restart_is_noticed_before_the_timeout(
    make_peer, connect, monkeypatch
):
    monkeypatch.setattr(http_client, '_DELIVERY_SHARE', 0.005)
    peer = make_peer(60.0)
    peer.fill_pools()
    for sock in peer.connections:
        drop_packets(sock)
    assert peer.read() == b'hello'
    # After the whole timeout, only half of it would be granted again.
    assert 30 < connect.call_args.args[1] < 60
    assert peer.read(METADATA) == b'hello'
    assert connect.call_args.args[1] == 60  # no dead connection was tried
    assert peer.used == [4, 5]


def test_p3_a_request_that_a_proxy_swallows_is_repeated(
    make_peer, monkeypatch
):
    # Only the first attempt is meant to time out.
    monkeypatch.setattr(http_client, '_REPETITION_SHARE', 30)
    peer = make_peer()
    peer.fill_pools()
    peer.set_timeout(2.0)
    peer.ignored += peer.connections
    assert peer.read() == b'hello'
    assert peer.used == [4]


def test_a_request_is_repeated_only_once(make_peer, connect):
    peer = make_peer()
    peer.fill_pools()
    peer.set_timeout(2.0)
    peer.response = b''
    with pytest.raises(TimeoutError):
        peer.read()
    assert [call.args[1] for call in connect.call_args_list[4:]] == [1.0]


@pytest.mark.parametrize(
    'response', [b'nonsense\r\n', b'HTTP/1.1 102 Processing\r\n\r\n']
)
def test_a_request_with_a_bad_response_is_not_repeated(make_peer, response):
    peer = make_peer()
    peer.read()
    peer.response = response
    with pytest.raises(ConnectionError):
        peer.read()
    assert peer.used == [0, 0]


def test_the_last_connection_is_reused_until_it_expires(
    make_peer, monkeypatch
):
    peer = make_peer()
    peer.fill_pools()  # releases the oldest connection last
    peer.read()
    monkeypatch.setattr(http_client, '_KEEPALIVE_SECONDS', -1)
    peer.read()
    peer.read()
    assert peer.used == [0, 0, 1]


@pytest.mark.parametrize(
    'start', [HEAD % 9 + b'x', malicious_servers.CHUNKED + b'9\r\nx']
)
class TestUnfinishedBody:
    def test_it_is_streamed_and_can_be_cancelled(self, make_peer, start):
        peer = make_peer()
        peer.response = start
        with peer.post() as response:
            assert next(response.pieces) == b'x'
        peer.response = HELLO
        assert peer.read() == b'hello'
        assert peer.used == [0, 1]

    def test_truncation_is_an_error(self, make_peer, start):
        peer = make_peer()
        peer.response = start

        def read():
            with peer.post() as response:
                socket.socket.shutdown(peer.connections[0], socket.SHUT_WR)
                list(response.pieces)

        with pytest.raises(ConnectionError, match='truncated'):
            read()

    def test_closing_the_transport_aborts_it(self, make_peer, start):
        peer, has_begun = make_peer(), threading.Event()
        peer.response = start

        def read():
            with peer.post() as response:
                for _ in response.pieces:
                    has_begun.set()

        with ThreadPoolExecutor(1) as pool:
            reading = pool.submit(read)
            assert has_begun.wait(60)
            peer.transport.close()
            # Without the abort, the read would wait for the grace period.
            assert isinstance(reading.exception(20), TransportClosed)


def test_a_block_arrives_in_few_pieces(make_peer, monkeypatch):
    monkeypatch.setattr(http_client, '_PIECE_SECONDS', 60.0)
    peer, block = make_peer(), bytes(range(256)) * 8192
    peer.response = HEAD % len(block) + block
    with peer.post() as response:
        pieces = list(response.pieces)
    assert b''.join(pieces) == block
    assert len(pieces) <= 5


def test_p5_a_short_request_is_sent_in_one_write():
    near, far = socket.socketpair(type=socket.SOCK_SEQPACKET)
    client = http_client.HTTPClient(
        lambda *_: http_client.Connection(near), 60, MinimumRatePolicy()
    )
    with far, contextlib.closing(client):
        far.send(HELLO)
        with client.post('host', '/', b'something'):
            packet = far.recv(4096)
    assert packet.startswith(b'POST / ')
    assert packet.endswith(b'\r\n\r\nsomething')
