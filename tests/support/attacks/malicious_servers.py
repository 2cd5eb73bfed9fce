# SPDX-License-Identifier: Apache-2.0
"""Malicious servers, each implemented as a thread with a raw socket."""

import contextlib
import functools
import itertools
import select
import socket
import threading
import time
import zlib

from glance_geo.replication.rpc import framing

OK = b'HTTP/1.1 200 OK\r\n'
CHUNKED = OK + b'transfer-encoding: chunked\r\n\r\n'
_EVERY = 0.05


def drip(data):
    for byte in data:
        yield bytes((byte,))
        time.sleep(_EVERY)


def silent(connected):
    """Read the request and never respond."""
    while connected.recv(65536):
        pass


def dripping_header(connected):
    yield from drip(OK + b'x: ' + b'y' * 100_000)


def interim_answers(connected):
    """Send interim responses for ever, and no final one."""
    while True:
        yield b'HTTP/1.1 102 Processing\r\n\r\n' * 100


def endless_continue(connected):
    while True:
        yield b'HTTP/1.1 100 Continue\r\n\r\n' * 100


def endless_trailers(connected):
    yield CHUNKED + b'0\r\n'
    while True:
        yield b'x: y\r\n' * 1000


def endless_headers(connected):
    yield OK
    for number in itertools.count():
        yield b'x-%d: y\r\n' % number * 100


def dripping_body(connected):
    yield OK + b'content-length: 100000\r\n\r\n'
    yield from drip(bytes(100_000))


def dripping_chunks(connected):
    yield CHUNKED
    while True:
        yield b'1\r\nx\r\n'
        time.sleep(_EVERY)


def endless_body(connected):
    yield CHUNKED
    while True:
        yield b'10000\r\n' + bytes(65536) + b'\r\n'


def dripping_error(connected):
    yield b'HTTP/1.1 500 No\r\ncontent-length: 100000\r\n\r\n'
    yield from drip(bytes(100_000))


def endless_error(connected):
    yield b'HTTP/1.1 403 No\r\ntransfer-encoding: chunked\r\n\r\n'
    while True:
        yield b'10000\r\n' + bytes(65536) + b'\r\n'


@functools.cache
def bomb():
    squeeze = zlib.compressobj(9, zlib.DEFLATED, 31)
    return b''.join(
        [
            *(squeeze.compress(bytes(1 << 20)) for _ in range(160)),
            squeeze.flush(),
        ]
    )


def gzip_bomb(connected):
    """Send a small gzip body that expands to 160 MiB."""
    data = bomb()
    yield (
        OK
        + (b'content-encoding: gzip\r\ncontent-length: %d\r\n\r\n' % len(data))
        + data
    )


@functools.cache
def _nothing():
    return b''.join(framing.frames(itertools.repeat(b'', 1_000_000), b''))


def empty_frames(connected):
    """Send a million empty frames, which compress to a few kilobytes."""
    frames = _nothing()
    yield OK + b'content-length: %d\r\n\r\n' % len(frames) + frames


def takes_no_request(connected):
    """Never read, so that sending a large request blocks."""
    until_closed = select.poll()
    until_closed.register(connected, select.POLLRDHUP)
    until_closed.poll()
    yield b''


ALL = (
    silent,
    dripping_header,
    interim_answers,
    endless_continue,
    endless_trailers,
    endless_headers,
    dripping_body,
    dripping_chunks,
    endless_body,
    dripping_error,
    endless_error,
)


class Node:
    """A server that handles every connection with the same function."""

    def __init__(self, tls, answer):
        self._tls = tls
        self._answer = answer
        self._connections = []
        self._listener = socket.socket()
        # A small buffer makes the client block on unread data.
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self._listener.bind(('127.0.0.1', 0))
        self._listener.listen(64)
        self.port = self._listener.getsockname()[1]
        threading.Thread(target=self._run, daemon=True).start()

    def _run(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(
                    target=self._serve,
                    daemon=True,
                    args=self._listener.accept()[:1],
                ).start()

    def _serve(self, raw):
        with (
            contextlib.suppress(OSError),
            self._tls.wrap_socket(raw, server_side=True) as connected,
        ):
            self._connections.append(connected)
            if self._answer is not takes_no_request:
                connected.recv(65536)
            for data in self._answer(connected) or ():
                connected.sendall(data)
            connected.recv(1)

    def stop(self):
        # Closing the socket alone does not wake a thread blocked in accept().
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        for connected in self._connections:
            with contextlib.suppress(OSError):
                connected.shutdown(socket.SHUT_RDWR)
