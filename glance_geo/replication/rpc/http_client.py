# SPDX-License-Identifier: Apache-2.0
"""An HTTP client with keep-alive connections and limits on whole requests.

A socket timeout limits each read and write, but not a complete request. A
server that trickles its headers or reads one byte per second could block a
caller for days. This client charges every wait to the request's allowance.

``http.client`` parses the responses. It never follows a redirect, uses a
proxy or decompresses a body.
"""

import contextlib
import dataclasses
import http.client
import io
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, cast

from glance_geo.replication.rpc.limits import MinimumRatePolicy, TimeAllowance

# A handshake costs round trips and kilobytes, so connections are reused. This
# is shorter than the server's idle timeout (listeners.IDLE_SECONDS).
_KEEPALIVE_SECONDS = 60.0
_BUFFER_BYTES = 64 * 1024
# A piece of a body is complete at this size.
_PIECE_BYTES = 512 * 1024
# On a slow link, a smaller piece is complete after this time.
_PIECE_SECONDS = 0.25
# The TLS library may already hold this much of the data that is awaited.
_TLS_RECORD_BYTES = 16 * 1024
# Limits headers, interim responses and trailers, which the caller never sees.
_BYTES_WITHOUT_PIECE = 2 * _PIECE_BYTES
# The fraction of the timeout in which TCP must deliver a request on a reused
# connection.
_DELIVERY_SHARE = 0.2
# The least fraction of the timeout that the repetition of a request gets.
_REPETITION_SHARE = 0.5


class TransportClosed(Exception):
    """The client was closed before or during a request."""


@dataclasses.dataclass(eq=False)
class Connection:
    """An established connection to a server.

    :ivar certificate: the server's certificate, as ``getpeercert`` returns it
    :ivar is_obsolete: returns True if the connection must not be used again
    """

    sock: socket.socket
    certificate: Mapping[str, Any] | None = None
    is_obsolete: Callable[[], bool] = lambda: False


def _receive_soon(sock: socket.socket, buffer: Any, seconds: float) -> int:
    """Read from a non-blocking socket, once enough data has arrived to fill
    the buffer. On a slow link, the thread would otherwise wake for every
    packet.

    :raises TimeoutError: that has not happened within ``seconds``
    """
    size = max(1, len(buffer) - _TLS_RECORD_BYTES)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)
    sock.settimeout(seconds)
    try:
        return sock.recv_into(buffer)
    finally:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
        sock.settimeout(0.0)


class Exchange(io.RawIOBase):
    """One request on a connection, and the stream of its response.

    Closing the stream leaves the connection open.

    :ivar response: the status and the headers
    :ivar rtt: seconds between sending the request and receiving the headers
    :ivar received: bytes read since the request or the last piece of the body
    """

    def __init__(self, connection: Connection, pace: MinimumRatePolicy):
        self.connection = connection
        self._pace = pace
        self._deadline = time.monotonic() + pace.limit
        self._allowance = TimeAllowance(pace)
        self._has_ended = False
        self.received = 0
        # The parser needs nothing of a socket but makefile().
        self.response = http.client.HTTPResponse(cast(Any, self))

    @property
    def is_reusable(self) -> bool:
        """Whether the connection is ready for another request."""
        return not self.response.will_close and (
            self._has_ended or self.response.length == 0
        )

    def begin(self, request: bytes, timeout: float) -> None:
        """Send an encoded request, and read the headers of the response.

        :param timeout: seconds within which the headers must arrive
        """
        unsent = memoryview(request)
        # A server that stops reading may have said why.
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            while unsent:
                # Take the time before sending. If the thread were descheduled
                # after sending, a distant site would appear close.
                sent_at = time.monotonic()
                unsent = unsent[
                    self._wait(self.connection.sock.send, unsent) :
                ]
        self._allowance = TimeAllowance(self._pace.fixed_timeout(timeout))
        self.response.begin()
        if self.response.status < http.HTTPStatus.OK:
            # The final response may still follow, so prevent any reuse.
            self.response.will_close = True
            raise ConnectionError('the server sent an interim response')
        self.rtt = time.monotonic() - sent_at
        self._allowance = TimeAllowance(self._pace)

    def pieces(self) -> Iterator[bytes]:
        """Yield the body as it arrives, in non-empty pieces.

        Let errors propagate to ``HTTPClient.post``, which translates them.
        """
        while piece := self.response.read1(_PIECE_BYTES):
            self.received = 0
            yield piece
        if self.response.length:
            raise ConnectionError('the response is truncated')
        self._has_ended = True

    def readable(self) -> bool:
        return True

    def makefile(self, mode: str) -> io.BufferedReader:
        """Return the file from which ``http.client`` reads the response."""
        return io.BufferedReader(self, _BUFFER_BYTES)

    def readinto(self, buffer: Any) -> int:
        """Wait for data, and add the data that follows it closely.

        ``recv_into`` returns one TLS record of at most 16 KiB. Passing each
        record to the caller costs more than decrypting it.
        """
        if self.received > _BYTES_WITHOUT_PIECE:
            raise ConnectionError('the headers of the response are too long')
        sock = self.connection.sock
        filled = first = count = self._wait(sock.recv_into, buffer)
        started_at = time.monotonic()
        # If the connection has failed, the next read fails too.
        with contextlib.suppress(OSError):
            sock.settimeout(0.0)
            while count and filled < len(buffer):
                try:
                    count = sock.recv_into(buffer[filled:])
                except (ssl.SSLWantReadError, BlockingIOError):
                    left = started_at + _PIECE_SECONDS - time.monotonic()
                    # Only a body of known length is certain to continue.
                    if left <= 0 or not isinstance(self.response.length, int):
                        break
                    count = _receive_soon(sock, buffer[filled:], left)
                filled += count
        self._allowance.record_wait(
            time.monotonic() - started_at, filled - first
        )
        self.received += filled
        return filled

    def _wait(self, transfer: Callable[[Any], int], data: Any) -> int:
        started_at = time.monotonic()
        if (
            left := min(self._allowance.left, self._deadline - started_at)
        ) > 0:
            self.connection.sock.settimeout(left)
            with contextlib.suppress(TimeoutError):
                count = transfer(data)
                self._allowance.record_wait(
                    time.monotonic() - started_at, count
                )
                return count
        raise TimeoutError('timed out: the peer is silent or too slow')


class HTTPClient:
    """Sends idempotent POST requests over pooled connections. Thread-safe.

    A restart of the server or of a firewall ends all connections, possibly
    without notice. If a reused connection fails before the response begins,
    the client therefore closes its idle connections, and repeats the request
    once on a new one, in the time that remains.

    :param connect: opens a connection to an address, with a timeout in seconds
    :param timeout: seconds to wait for a connection or for the start of a
        response
    :param pace: the minimum rate and time limits of each request
    """

    def __init__(
        self,
        connect: Callable[[str, float], Connection],
        timeout: float,
        pace: MinimumRatePolicy,
    ):
        self._connect = connect
        self._timeout = timeout
        self._pace = pace
        self._lock = threading.Lock()
        self._is_closed = False
        self._busy: set[Connection] = set()
        # The address and pool of each, and its expiry time; oldest first.
        self._idle: dict[Connection, tuple[tuple[str, object], float]] = {}

    @contextlib.contextmanager
    def post(
        self, address: str, path: str, body: bytes, pool: object = None
    ) -> Iterator[Exchange]:
        """Send a request. The response is valid inside the context.

        Leaving the context before the end of the body closes the connection.

        :param pool: only requests with the same value share connections
        :raises OSError: the connection failed or timed out
        :raises TransportClosed: ``close`` was called
        """
        # One write, so that a short request needs only one packet.
        request = (
            f'POST {path} HTTP/1.1\r\nHost: {address}\r\n'
            f'Content-Length: {len(body)}\r\n\r\n'
        ).encode() + body
        key, started_at = (address, pool), time.monotonic()
        timeout = self._timeout
        try:
            if reused := self._take_idle(key):
                with self._exchange(reused, key) as exchange:
                    if self._begin_reused(exchange, request):
                        yield exchange
                        return
                self._close_idle()
                timeout = max(
                    timeout - (time.monotonic() - started_at),
                    timeout * _REPETITION_SHARE,
                )
            self._check_open()
            with self._exchange(
                self._connect(address, timeout), key
            ) as exchange:
                exchange.begin(request, timeout)
                yield exchange
        except OSError:
            self._check_open()
            raise
        except http.client.HTTPException as error:
            self._check_open()
            # The error's own text would quote up to 64 KiB of the response.
            raise ConnectionError(
                'the response is truncated or malformed'
            ) from error

    def _begin_reused(self, exchange: Exchange, request: bytes) -> bool:
        """Begin an exchange, or return False if its connection seems dead."""
        sock = exchange.connection.sock
        is_remote = sock.family != socket.AF_UNIX
        if is_remote:
            # Even a busy server acknowledges a request at once. If this gives
            # up too early on a bad link, the cost is one handshake.
            sock.setsockopt(
                socket.IPPROTO_TCP,
                socket.TCP_USER_TIMEOUT,
                int(1000 * self._timeout * _DELIVERY_SHARE),
            )
        try:
            exchange.begin(request, self._timeout)
        except OSError as error:
            # A Unix socket cannot fail silently, so its server is just slow.
            if exchange.received or (
                isinstance(error, TimeoutError) and not is_remote
            ):
                raise
            return False
        return True

    def _take_idle(self, key: tuple[str, object]) -> Connection | None:
        """Take the connection that was used last, whose congestion window is
        the most likely to be still open.
        """
        found, now = None, time.monotonic()
        with self._lock:
            for connection, (its_key, expiry) in list(self._idle.items()):
                if now > expiry or connection.is_obsolete():
                    del self._idle[connection]
                    connection.sock.close()
                elif its_key == key:
                    found = connection
            if found:
                del self._idle[found]
        return found

    @contextlib.contextmanager
    def _exchange(
        self, connection: Connection, key: tuple[str, object]
    ) -> Iterator[Exchange]:
        """Use a connection for one request, and then keep or close it."""
        exchange = Exchange(connection, self._pace)
        try:
            with self._lock:
                self._check_open()
                self._busy.add(connection)
            yield exchange
        finally:
            exchange.response.close()
            with self._lock:
                self._busy.discard(connection)
                if exchange.is_reusable and not self._is_closed:
                    expiry = time.monotonic() + _KEEPALIVE_SECONDS
                    self._idle[connection] = key, expiry
                else:
                    connection.sock.close()

    def _check_open(self) -> None:
        if self._is_closed:
            raise TransportClosed

    def _close_idle(self) -> None:
        with self._lock:
            while self._idle:
                self._idle.popitem()[0].sock.close()

    def close(self) -> None:
        """Close all connections, and abort the requests in progress."""
        with self._lock:
            self._is_closed = True
            for connection in self._busy:
                # This wakes the thread that uses the socket. The method of
                # SSLSocket would also turn off TLS for that thread's reads.
                with contextlib.suppress(OSError):
                    socket.socket.shutdown(connection.sock, socket.SHUT_RDWR)
        self._close_idle()
