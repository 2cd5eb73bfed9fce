# SPDX-License-Identifier: Apache-2.0
"""Malicious clients that tie up a server. The caller keeps each connection
open.

Each attack takes a client's TLS context and the node to attack.
"""

import contextlib
import socket
import ssl
import threading

from glance_geo.core.topology import parse_address
from glance_geo.core.transfer import blocks
from glance_geo.replication.pki.tls import create_context
from glance_geo.replication.rpc import framing, messages
from tests.support.image_data.chunks import IMAGE

_SMALL_BUFFER = 4096


def tls_context(keys, purpose=ssl.Purpose.SERVER_AUTH):
    """Return a TLS context with the keys in a directory."""
    files = (str(keys / name) for name in ('ca.crt', 'site.crt', 'site.key'))
    return create_context(purpose, *files)


def silent(tls, victim):
    """Connect and send nothing."""
    return socket.create_connection(parse_address(victim.address))


def half_handshake(tls, victim):
    """Stop in the middle of the TLS ClientHello."""
    hello = ssl.MemoryBIO()
    shaking = tls.wrap_bio(ssl.MemoryBIO(), hello, server_hostname='127.0.0.1')
    with contextlib.suppress(ssl.SSLWantReadError):
        shaking.do_handshake()
    connected = silent(tls, victim)
    connected.sendall(hello.read()[:100])
    return connected


def plain(tls, victim):
    """Send plain HTTP instead of TLS."""
    connected = silent(tls, victim)
    connected.sendall(b'POST /v1/hint HTTP/1.1\r\n')
    return connected


def idle(tls, victim):
    """Complete the handshake with a valid certificate and send no request."""
    raw = socket.socket()
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _SMALL_BUFFER)
    raw.connect(parse_address(victim.address))
    return tls.wrap_socket(raw, server_hostname='127.0.0.1')


def request(path, document, length=None):
    body = framing.pack(document)
    return (
        f'POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: '
        f'{len(body) if length is None else length}\r\n\r\n'
    ).encode() + body


def header(tls, victim):
    """Stop in the middle of the request headers."""
    connected = idle(tls, victim)
    connected.sendall(b'POST /v1/records HTTP/1.1\r\nhost: x\r\nx-drip: ')
    return connected


def body(tls, victim):
    """Stop in the middle of the request body."""
    connected = idle(tls, victim)
    connected.sendall(request('/v1/records', {'vector': {}}, 1_000_000))
    return connected


def block_request(victim):
    """Return the request for the first block of ``IMAGE``, of about 2 MB."""
    (reference,) = victim.store.refs.all()
    document = {
        'image': IMAGE,
        'manifest': reference.manifest,
        'number': blocks.number_of(blocks.FIRST_CHUNK_LIST, 0),
        'mask': b'\xff' * 8,
    }
    return request(messages.BLOCK.path, document)


def block(tls, victim):
    """Request a block of ``IMAGE`` and never read the response."""
    connected = idle(tls, victim)
    connected.sendall(block_request(victim))
    return connected


def records(tls, victim):
    """Request all records and never read the response."""
    connected = idle(tls, victim)
    connected.sendall(request('/v1/records', {'vector': {}}))
    return connected


def digests(tls, victim):
    """Request digests, which are slow to compute."""
    connected = idle(tls, victim)
    connected.sendall(request('/v1/digest', {}))
    return connected


def is_connected(connected):
    """Return whether a connection is still open, without reading from it."""
    state = connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0]
    return state == 1  # TCP_ESTABLISHED


class Dripper:
    """Sends or reads one byte at intervals until it is disconnected."""

    def __init__(self, connected, takes=False, every=0.05):
        self._step = (
            (lambda: connected.recv(1))
            if takes
            else (lambda: connected.send(b'x'))
        )
        self._every = every
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self):
        self._thread.start()

    def _run(self):
        with contextlib.suppress(OSError):
            while not self._stopping.wait(self._every):
                self._step()

    def __exit__(self, *error):
        self._stopping.set()
        self._thread.join()
