# SPDX-License-Identifier: Apache-2.0
"""The client's connections, which wait no longer than patience has it.

httpx limits each read and write, not an exchange: a node that drips its
headers, sends interim answers for ever, or takes a request a byte a second,
would hold a caller for days. These connections count every wait against the
patience of the exchange that their thread is in.
"""

import contextlib
import functools
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import httpcore
import httpx

from glance_geo.replication.pki import identity, tls_errors
from glance_geo.replication.pki.credentials import TLS
from glance_geo.replication.rpc.deadlines import (
    MinimumRatePolicy,
    TimeAllowance,
)

_SLOW = 'it is too slow'
_ENDLESS = 'it does not come to an end'
# Bytes of a request that are not held back.
_MUCH = 16 * 1024
# httpcore wants one for each pool; connections are made by that of the node.
_UNUSED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
# httpcore says what went wrong in its own errors, httpx in its.
_KINDS = (
    (httpcore.PoolTimeout, httpx.PoolTimeout),
    (httpcore.ConnectTimeout, httpx.ConnectTimeout),
    (httpcore.TimeoutException, httpx.ReadTimeout),
    (httpcore.ConnectError, httpx.ConnectError),
    (httpcore.ProtocolError, httpx.RemoteProtocolError),
    (httpcore.NetworkError, httpx.ReadError),
)


class Turn(threading.local):
    """The exchange that a thread is in.

    :ivar asking: the patience while the request is sent
    :ivar answering: while the answer comes
    :ivar ends: when it has to be over, however fast it is
    :ivar sent: when the request was: not before there was a connection
    """

    asking = answering = TimeAllowance(MinimumRatePolicy())
    ends = float('inf')
    sent = 0.0

    @contextlib.contextmanager
    def of(
        self, pace: MinimumRatePolicy, answer_within: float
    ) -> Iterator[None]:
        """Begin an exchange, whose answer must begin within some seconds."""
        before = self.asking, self.answering, self.ends
        self.sent = time.monotonic()
        self.ends = self.sent + pace.limit
        self.asking = TimeAllowance(pace)
        self.answering = TimeAllowance(pace.fixed_timeout(answer_within))
        try:
            yield
        finally:
            self.asking, self.answering, self.ends = before

    def answered(self, pace: MinimumRatePolicy) -> None:
        """The answer has begun; now its body is waited for."""
        self.answering = TimeAllowance(pace)


class _Link(httpcore.NetworkStream):
    """One connection."""

    def __init__(self, made: socket.socket, turn: Turn, tls: TLS):
        self._socket = made
        self._turn = turn
        self._tls = tls
        self._unsent = b''

    def _wait(
        self,
        patience: TimeAllowance,
        timeout: float | None,
        step: Callable[[], Any],
        length: Callable[[Any], int],
        kinds: tuple[type[Exception], type[Exception]],
    ) -> Any:
        late, failed = kinds
        began = time.monotonic()
        if not patience.left:
            raise late(_SLOW)
        if began > self._turn.ends:
            raise late(_ENDLESS)
        self._socket.settimeout(
            patience.left if timeout is None else min(timeout, patience.left)
        )
        try:
            done = step()
        except TimeoutError as error:
            patience.waited(time.monotonic() - began)
            raise late(str(error) if patience.left else _SLOW) from error
        except OSError as error:
            raise failed(tls_errors.explain(error)) from error
        patience.waited(time.monotonic() - began, length(done))
        return done

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        if self._unsent:
            # Whoever refuses a request may have answered before it was sent.
            with contextlib.suppress(httpcore.WriteError):
                self._send(timeout)
        data: bytes = self._wait(
            self._turn.answering,
            timeout,
            lambda: self._socket.recv(max_bytes),
            len,
            (httpcore.ReadTimeout, httpcore.ReadError),
        )
        return data

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        """Send something, if it is much; else when an answer is waited for.

        httpcore writes headers and body one after the other: each would be a
        packet, and so would what acknowledges it.
        """
        self._unsent += buffer
        if len(self._unsent) > _MUCH:
            self._send(timeout)

    def _send(self, timeout: float | None) -> None:
        left, self._unsent = memoryview(self._unsent), b''
        while left:
            # A thread that waits for a processor after sending would take a
            # far site for a near one.
            self._turn.sent = time.monotonic()
            sent = self._wait(
                self._turn.asking,
                timeout,
                functools.partial(self._socket.send, left),
                int,
                (httpcore.WriteTimeout, httpcore.WriteError),
            )
            left = left[sent:]

    def close(self) -> None:
        self._socket.close()

    def start_tls(
        self,
        ssl_context: ssl.SSLContext,
        server_hostname: str | None = None,
        timeout: float | None = None,
    ) -> httpcore.NetworkStream:
        # The handshake as a whole ends within the timeout.
        self._socket.settimeout(timeout)
        try:
            # Not the pool's context: that stays the same for ever.
            return _Link(
                self._tls.wrap_socket(
                    self._socket, server_hostname=server_hostname
                ),
                self._turn,
                self._tls,
            )
        except TimeoutError as error:
            self.close()
            raise httpcore.ConnectTimeout(str(error)) from error
        except OSError as error:
            self.close()
            raise httpcore.ConnectError(tls_errors.explain(error)) from error

    def get_extra_info(self, info: str) -> Any:
        if info == 'ssl_object' and isinstance(self._socket, ssl.SSLSocket):
            return self._socket
        if info == 'socket':
            return self._socket
        if info == 'is_readable':
            # So the pool finds out which of those that it kept are of no use.
            return _is_readable(self._socket) or (
                isinstance(self._socket, ssl.SSLSocket)
                and identity.is_superseded(self._socket)
            )
        return None


def _is_readable(connected: socket.socket) -> bool:
    """Say whether something came that nobody asked for, as an end does."""
    poll = select.poll()
    poll.register(connected.fileno(), select.POLLIN)
    return bool(poll.poll(0))


class _Links(httpcore.NetworkBackend):
    def __init__(self, turn: Turn, tls: TLS):
        self._turn = turn
        self._tls = tls

    def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[Any] | None = None,
    ) -> httpcore.NetworkStream:
        try:
            made = socket.create_connection((host, port), timeout)
            made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        except TimeoutError as error:
            raise httpcore.ConnectTimeout(str(error)) from error
        except OSError as error:
            raise httpcore.ConnectError(str(error)) from error
        return _Link(made, self._turn, self._tls)


class Transport(httpx.BaseTransport):
    """What httpx's own transport does, over such connections.

    :param connections: how many there may be at once
    """

    def __init__(
        self, tls: TLS, turn: Turn, connections: int, keepalive: float
    ):
        self._pool = httpcore.ConnectionPool(
            ssl_context=_UNUSED,
            max_connections=connections,
            keepalive_expiry=keepalive,
            network_backend=_Links(turn, tls),
        )

    def close(self) -> None:
        self._pool.close()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        with _translated():
            answer = self._pool.handle_request(
                httpcore.Request(
                    request.method,
                    httpcore.URL(
                        scheme=request.url.raw_scheme,
                        host=request.url.raw_host,
                        port=request.url.port,
                        target=request.url.raw_path,
                    ),
                    headers=request.headers.raw,
                    content=request.stream,
                    extensions=request.extensions,
                )
            )
        return httpx.Response(
            answer.status,
            headers=answer.headers,
            stream=_Body(answer.stream),
            extensions=answer.extensions,
        )


class _Body(httpx.SyncByteStream):
    def __init__(self, pieces: Any):
        self._pieces = pieces

    def __iter__(self) -> Iterator[bytes]:
        with _translated():
            yield from self._pieces

    def close(self) -> None:
        self._pieces.close()


@contextlib.contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except (
        httpcore.TimeoutException,
        httpcore.NetworkError,
        httpcore.ProtocolError,
    ) as error:
        kind = next(kind for known, kind in _KINDS if isinstance(error, known))
        raise kind(str(error)) from error
