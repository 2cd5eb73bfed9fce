# SPDX-License-Identifier: Apache-2.0
"""Connections that hold a server up: opened, and kept open by the caller."""

import contextlib
import socket
import ssl
import threading

from glance_geo.replication.rpc import framing
from tests.support.agents import IMAGE

_SMALL_BUFFER = 4096


def silent(site, port):
    """It connects and says nothing."""
    return socket.create_connection(('127.0.0.1', port))


def half_handshake(site, port):
    """It begins a handshake and stops in the middle of its first message."""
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
    """It speaks without TLS, and goes on where it should stop."""
    connected = silent(site, port)
    connected.sendall(b'POST /v1/hint HTTP/1.1\r\n')
    return connected


def idle(site, port):
    """It shows a valid certificate and asks for nothing."""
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
    """It stops in the middle of a request's headers."""
    connected = idle(site, port)
    connected.sendall(b'POST /v1/records HTTP/1.1\r\nhost: x\r\nx-drip: ')
    return connected


def body(site, port):
    """It stops in the middle of a request's body."""
    connected = idle(site, port)
    connected.sendall(request('/v1/records', {'vector': {}}, 1_000_000))
    return connected


def bits(site, port, manifest, names):
    """It asks for an image's chunks and takes none of them."""
    connected = idle(site, port)
    connected.sendall(
        request(
            '/v1/chunks',
            {'image': IMAGE, 'manifest': manifest, 'names': names},
        )
    )
    return connected


def records(site, port):
    """It asks for all records and takes none of them."""
    connected = idle(site, port)
    connected.sendall(request('/v1/records', {'vector': {}}))
    return connected


def digests(site, port):
    """It asks for what takes long."""
    connected = idle(site, port)
    connected.sendall(request('/v1/digest', {}))
    return connected


def still_there(connected):
    """Say whether a connection was cut off; takes nothing from it."""
    state = connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0]
    return state == 1  # TCP_ESTABLISHED


class Dripper:
    """Sends or takes a byte now and then until it is cut off."""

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
