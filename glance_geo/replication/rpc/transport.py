# SPDX-License-Identifier: Apache-2.0
"""Delivers encoded requests to other nodes, over HTTPS.

``PeerClient`` uses only the ``Transport`` interface, so a simulation can
replace the sockets.

httpx limits each read and write, but not a complete request. A peer that
trickles its headers, sends interim responses for ever, or reads one byte per
second could block a caller for days. These connections charge every wait to
the time allowance of the calling thread's current request.
"""

import contextlib
import functools
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, Protocol

import httpcore
import httpx

from glance_geo.replication.pki.tls import TLS, explain_error, is_superseded
from glance_geo.replication.rpc.connection_pool import ReconnectingTransport
from glance_geo.replication.rpc.limits import MinimumRatePolicy, TimeAllowance
from glance_geo.replication.rpc.messages import PeerPool, PeerRoute

_SLOW = 'the peer is too slow'
_ENDLESS = 'the request exceeded its total time limit'
# Request data is buffered until it exceeds this many bytes.
_BUFFER_BYTES = 16 * 1024
# httpcore asks for 64 KiB at a time, and passes any amount on to its parser.
# On a fast link, each larger read becomes one batch of chunks.
_RECEIVE_BYTES = 512 * 1024
_TLS_RECORD_BYTES = 16 * 1024
# httpcore requires a context for each pool, but the node's own is used.
_UNUSED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
# Maps httpcore exceptions to their httpx equivalents.
_KINDS = (
    (httpcore.PoolTimeout, httpx.PoolTimeout),
    (httpcore.ConnectTimeout, httpx.ConnectTimeout),
    (httpcore.TimeoutException, httpx.ReadTimeout),
    (httpcore.ConnectError, httpx.ConnectError),
    (httpcore.ProtocolError, httpx.RemoteProtocolError),
    (httpcore.NetworkError, httpx.ReadError),
)
# A handshake costs round trips and kilobytes, so connections are reused. This
# is shorter than the server's idle timeout (listeners.IDLE_SECONDS).
_KEEPALIVE_SECONDS = 60.0
_CONNECTIONS = {PeerPool.METADATA: 4, PeerPool.DATA: 48}


class RawResponse(NamedTuple):
    """A peer's HTTP response, whose body has not been read yet.

    :ivar certificate: the peer's certificate, as ``getpeercert`` returns it
    :ivar date: the Date header, if any
    :ivar rtt: seconds between sending the request and receiving the headers
    :ivar pieces: the body, in non-empty pieces
    """

    status: int
    certificate: Mapping[str, Any] | None
    date: str | None
    rtt: float
    pieces: Iterator[bytes]


class TransportClosed(Exception):
    """The transport was closed before or during a request."""


class Transport(Protocol):
    """The connections of one ``PeerClient``. Thread-safe."""

    def post(
        self, address: str, route: PeerRoute[Any, Any], body: bytes
    ) -> AbstractContextManager[RawResponse]:
        """Send a request. The response is valid inside the context.

        :param address: ``host:port``
        :raises OSError: the connection failed or timed out
        :raises TransportClosed: ``close`` was called
        """

    def close(self) -> None:
        """Close all connections, and abort the requests in progress."""


class HTTPSTransport(Transport):
    """A transport with keep-alive connections and mutual TLS.

    :param timeout: seconds to wait for a connection or for the start of a
        response
    :param pace: the minimum rate and time limits of each request
    """

    def __init__(self, tls: TLS, timeout: float, pace: MinimumRatePolicy):
        self._timeout = timeout
        self._pace = pace
        self._timers = RequestTimers()
        self._pools = {
            pool: self._client(tls, connections)
            for pool, connections in _CONNECTIONS.items()
        }

    def _client(self, tls: TLS, connections: int) -> httpx.Client:
        return httpx.Client(
            trust_env=False,
            timeout=httpx.Timeout(self._timeout, pool=60.0),
            # Automatic decompression could produce a body of unbounded size.
            headers={'accept-encoding': 'identity'},
            transport=ReconnectingTransport(
                lambda keep_alive: TimedTransport(
                    tls,
                    self._timers,
                    connections,
                    _KEEPALIVE_SECONDS if keep_alive else 0.0,
                )
            ),
        )

    @contextlib.contextmanager
    def post(
        self, address: str, route: PeerRoute[Any, Any], body: bytes
    ) -> Iterator[RawResponse]:
        http = self._pools[route.pool]
        try:
            with (
                self._timers.limit_request(self._pace, self._timeout),
                http.stream(
                    'POST', f'https://{address}{route.path}', content=body
                ) as response,
            ):
                self._timers.begin_body(self._pace)
                stream = response.extensions.get('network_stream')
                tls = stream.get_extra_info('ssl_object') if stream else None
                yield RawResponse(
                    response.status_code,
                    _certificate(tls) if tls else None,
                    response.headers.get('date'),
                    time.monotonic() - self._timers.sent,
                    response.iter_raw(),
                )
        except (RuntimeError, ValueError, AttributeError) as error:
            # httpx raises RuntimeError after it is closed. ssl raises the
            # other two if another thread has closed the socket.
            if not http.is_closed:
                raise
            raise TransportClosed from error
        except httpx.TransportError as error:
            text = str(error) or type(error).__name__
            raise ConnectionError(text) from error

    def close(self) -> None:
        for http in self._pools.values():
            http.close()


def _certificate(tls: Any) -> Any:
    """Return the server's certificate on a connection that has responded."""
    try:
        return tls.getpeercert()
    except ValueError as error:
        # OpenSSL forgets the handshake when the connection fails.
        raise ConnectionError('the server closed the connection') from error


class RequestTimers(threading.local):
    """The time limits of the HTTP request that the current thread is making.

    :ivar send_allowance: time left for sending the request
    :ivar receive_allowance: time left for receiving the response
    :ivar deadline: monotonic time at which the request fails, regardless of
        its rate
    :ivar sent: monotonic time at which the request was written, after
        connecting
    """

    send_allowance = receive_allowance = TimeAllowance(MinimumRatePolicy())
    deadline = float('inf')
    sent = 0.0

    @contextlib.contextmanager
    def limit_request(
        self, pace: MinimumRatePolicy, response_timeout: float
    ) -> Iterator[None]:
        """Apply a minimum-rate policy to the request made inside this context.

        :param response_timeout: seconds within which the response must begin
        """
        previous = self.send_allowance, self.receive_allowance, self.deadline
        self.sent = time.monotonic()
        self.deadline = self.sent + pace.limit
        self.send_allowance = TimeAllowance(pace)
        self.receive_allowance = TimeAllowance(
            pace.fixed_timeout(response_timeout)
        )
        try:
            yield
        finally:
            self.send_allowance, self.receive_allowance, self.deadline = (
                previous
            )

    def begin_body(self, pace: MinimumRatePolicy) -> None:
        """Start the time limit for receiving the body of an HTTP response.

        Call this when the headers have arrived. The fixed timeout for the
        headers is replaced by a minimum transfer rate, so that a large body
        may take longer.

        :param pace: the minimum rate and the time limits for the body
        """
        self.receive_allowance = TimeAllowance(pace)


class _TimedStream(httpcore.NetworkStream):
    """A connection that charges its waits to the current request's
    allowance.
    """

    def __init__(self, sock: socket.socket, timers: RequestTimers, tls: TLS):
        self._socket = sock
        self._timers = timers
        self._tls = tls
        self._unsent = b''

    def _wait(
        self,
        allowance: TimeAllowance,
        timeout: float | None,
        step: Callable[[], Any],
        length: Callable[[Any], int],
        kinds: tuple[type[Exception], type[Exception]],
    ) -> Any:
        timeout_error, io_error = kinds
        started_at = time.monotonic()
        if not allowance.left:
            raise timeout_error(_SLOW)
        if started_at > self._timers.deadline:
            raise timeout_error(_ENDLESS)
        self._socket.settimeout(
            allowance.left if timeout is None else min(timeout, allowance.left)
        )
        try:
            result = step()
        except TimeoutError as error:
            allowance.record_wait(time.monotonic() - started_at)
            raise timeout_error(
                str(error) if allowance.left else _SLOW
            ) from error
        except OSError as error:
            raise io_error(explain_error(error)) from error
        allowance.record_wait(time.monotonic() - started_at, length(result))
        return result

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        if self._unsent:
            # A server that rejects a request may respond before reading all of
            # it.
            with contextlib.suppress(httpcore.WriteError):
                self._send(timeout)
        data: bytes = self._wait(
            self._timers.receive_allowance,
            timeout,
            lambda: self._receive(max(max_bytes, _RECEIVE_BYTES)),
            len,
            (httpcore.ReadTimeout, httpcore.ReadError),
        )
        return data

    def _receive(self, max_bytes: int) -> bytes:
        """Wait for data, and return as much of it as has arrived.

        ``recv`` returns one TLS record of at most 16 KiB. Passing each record
        through the HTTP parser costs more than decrypting it.
        """
        parts = [self._socket.recv(_TLS_RECORD_BYTES)]
        remaining = max_bytes - len(parts[0])
        self._socket.setblocking(False)
        # If the connection has failed, the next read fails too.
        with contextlib.suppress(OSError):
            while parts[-1] and remaining > 0:
                parts.append(self._socket.recv(_TLS_RECORD_BYTES))
                remaining -= len(parts[-1])
        return b''.join(parts)

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        """Buffer data until there is enough to send, or until the next read.

        httpcore writes headers and body separately. Without buffering, each
        would need its own packet and acknowledgement.
        """
        self._unsent += buffer
        if len(self._unsent) > _BUFFER_BYTES:
            self._send(timeout)

    def _send(self, timeout: float | None) -> None:
        left, self._unsent = memoryview(self._unsent), b''
        while left:
            # Take the time before sending. If the thread were descheduled
            # after sending, a distant site would appear close.
            self._timers.sent = time.monotonic()
            sent = self._wait(
                self._timers.send_allowance,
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
        # The timeout applies to the entire handshake.
        self._socket.settimeout(timeout)
        try:
            # Ignore the pool's context, which is never reloaded.
            return _TimedStream(
                self._tls.wrap_socket(
                    self._socket, server_hostname=server_hostname
                ),
                self._timers,
                self._tls,
            )
        except TimeoutError as error:
            self.close()
            raise httpcore.ConnectTimeout(str(error)) from error
        except OSError as error:
            self.close()
            raise httpcore.ConnectError(explain_error(error)) from error

    def get_extra_info(self, info: str) -> Any:
        if info == 'ssl_object' and isinstance(self._socket, ssl.SSLSocket):
            return self._socket
        if info == 'socket':
            return self._socket
        if info == 'is_readable':
            # The pool discards idle connections that are reported as readable.
            return _is_readable(self._socket) or (
                isinstance(self._socket, ssl.SSLSocket)
                and is_superseded(self._socket)
            )
        return None


def _is_readable(sock: socket.socket) -> bool:
    """Return True if an idle socket has unexpected data, or was closed by the
    peer.
    """
    poll = select.poll()
    poll.register(sock.fileno(), select.POLLIN)
    return bool(poll.poll(0))


class _TimedBackend(httpcore.NetworkBackend):
    def __init__(self, timers: RequestTimers, tls: TLS):
        self._timers = timers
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
            sock = socket.create_connection((host, port), timeout)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        except TimeoutError as error:
            raise httpcore.ConnectTimeout(str(error)) from error
        except OSError as error:
            raise httpcore.ConnectError(str(error)) from error
        return _TimedStream(sock, self._timers, self._tls)


class TimedTransport(httpx.BaseTransport):
    """An httpx transport with a TLS connection pool that aborts requests to
    slow peers.

    :param timers: the time limits of each thread's current request
    :param connections: maximum number of concurrent connections
    :param keepalive: seconds for which an idle connection is kept
    """

    def __init__(
        self,
        tls: TLS,
        timers: RequestTimers,
        connections: int,
        keepalive: float,
    ):
        self._pool = httpcore.ConnectionPool(
            ssl_context=_UNUSED,
            max_connections=connections,
            keepalive_expiry=keepalive,
            network_backend=_TimedBackend(timers, tls),
        )

    def close(self) -> None:
        self._pool.close()

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        with _translated():
            response = self._pool.handle_request(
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
            response.status,
            headers=response.headers,
            stream=_Body(response.stream),
            extensions=response.extensions,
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
        kind = next(
            kind
            for core_class, kind in _KINDS
            if isinstance(error, core_class)
        )
        raise kind(str(error)) from error
