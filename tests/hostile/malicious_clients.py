# SPDX-License-Identifier: Apache-2.0
"""Malicious clients that tie up a server. The caller keeps each connection
open.
"""

import contextlib
import socket
import ssl
import threading

from glance_geo.replication.rpc import framing
from tests.support.agents import IMAGE

_SMALL_BUFFER = 4096


def silent(site, port):
    """Connect and send nothing."""
    return socket.create_connection(('127.0.0.1', port))


def half_handshake(site, port):
    """Stop in the middle of the TLS ClientHello."""
    hello = ssl.MemoryBIO()
    shaking = site.context(ssl.Purpose.SERVER_AUTH).wrap_bio(
        ssl.MemoryBIO(), hello, server_hostname='127.0.0.1'
    )
    with contextlib.suppress(ssl.SSLWantReadError):
        shaking.do_handshake()
    connected = silent(site, port)
    connected.sendall(hello.read()[:100])
    return connected


def plain(site, port):
    """Send plain HTTP instead of TLS."""
    connected = silent(site, port)
    connected.sendall(b'POST /v1/hint HTTP/1.1\r\n')
    return connected


def idle(site, port):
    """Complete the handshake with a valid certificate and send no request."""
    raw = socket.socket()
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _SMALL_BUFFER)
    raw.connect(('127.0.0.1', port))
    return site.context(ssl.Purpose.SERVER_AUTH).wrap_socket(
        raw, server_hostname='127.0.0.1'
    )


def request(path, document, length=None):
    body = framing.pack(document)
    return (
        f'POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: '
        f'{len(body) if length is None else length}\r\n\r\n'
    ).encode() + body


def header(site, port):
    """Stop in the middle of the request headers."""
    connected = idle(site, port)
    connected.sendall(b'POST /v1/records HTTP/1.1\r\nhost: x\r\nx-drip: ')
    return connected


def body(site, port):
    """Stop in the middle of the request body."""
    connected = idle(site, port)
    connected.sendall(request('/v1/records', {'vector': {}}, 1_000_000))
    return connected


def bits(site, port, manifest, names):
    """Request chunks and never read the response."""
    connected = idle(site, port)
    connected.sendall(
        request(
            '/v1/chunks',
            {'image': IMAGE, 'manifest': manifest, 'names': names},
        )
    )
    return connected


def records(site, port):
    """Request all records and never read the response."""
    connected = idle(site, port)
    connected.sendall(request('/v1/records', {'vector': {}}))
    return connected


def digests(site, port):
    """Request digests, which are slow to compute."""
    connected = idle(site, port)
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
        self._thread.start()

    def _run(self):
        with contextlib.suppress(OSError):
            while not self._stopping.wait(self._every):
                self._step()

    def stop(self):
        self._stopping.set()
        self._thread.join()
