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
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, cast

from glance_geo.replication.rpc.limits import MinimumRatePolicy, TimeAllowance

# A handshake costs round trips and kilobytes, so connections are reused. This
# is shorter than the server's idle timeout (listeners.IDLE_SECONDS).
_KEEPALIVE_SECONDS = 60.0
_BUFFER_BYTES = 64 * 1024
# A piece of a body is complete at this size, or after this time.
_PIECE_BYTES, _PIECE_SECONDS = 512 * 1024, 0.02
# Limits headers, interim responses and trailers, which the caller never sees.
_BYTES_WITHOUT_PIECE = 2 * _PIECE_BYTES
# Fractions of the timeout: the time for TCP to deliver a request on a reused
# connection, and the least time that the repetition of a request gets.
_DELIVERY_SHARE, _REPETITION_SHARE = 0.2, 0.5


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


class _TimedStream(io.RawIOBase):
    """The use of a socket by one request. Closing it leaves the socket open.

    :ivar allowance: the time left for the current stage of the request
    :ivar linger: seconds that a read waits for more data once it has some
    :ivar received: bytes read since the caller last reset this count
    """

    def __init__(self, sock: socket.socket, pace: MinimumRatePolicy):
        self._socket = sock
        self._deadline = time.monotonic() + pace.limit
        self.allowance = TimeAllowance(pace)
        self.linger = 0.0
        self.received = 0

    def readable(self) -> bool:
        return True

    def makefile(self, mode: str) -> io.BufferedReader:
        """Return the file from which ``http.client`` reads the response."""
        return io.BufferedReader(self, _BUFFER_BYTES)

    def _wait(self, transfer: Callable[[Any], int], data: Any) -> int:
        started_at = time.monotonic()
        if started_at > self._deadline:
            raise TimeoutError('the request exceeded its total time limit')
        if self.allowance.left:
            self._socket.settimeout(self.allowance.left)
            with contextlib.suppress(TimeoutError):
                count = transfer(data)
                self.allowance.record_wait(
                    time.monotonic() - started_at, count
                )
                return count
        raise TimeoutError('timed out: the peer is silent or too slow')

    def write(self, data: Any) -> int:
        return self._wait(self._socket.send, data)

    def readinto(self, buffer: Any) -> int:
        if self.received > _BYTES_WITHOUT_PIECE:
            raise ConnectionError('the headers of the response are too long')
        count = self._wait(self._receive, buffer)
        self.received += count
        return count

    def _receive(self, buffer: memoryview) -> int:
        """Wait for data, and add the data that follows it closely.

        ``recv_into`` returns one TLS record of at most 16 KiB. Passing each
        record to the caller costs more than decrypting it.
        """
        receive = self._socket.recv_into
        filled = count = receive(buffer)
        self._socket.settimeout(self.linger)
        until = time.monotonic() + _PIECE_SECONDS
        # If the connection has failed, the next read fails too.
        with contextlib.suppress(OSError):
            while count and filled < len(buffer) and time.monotonic() < until:
                count = receive(buffer[filled:])
                filled += count
        return filled


class Exchange:
    """One request on a connection, and its response.

    :ivar response: the status and the headers
    :ivar rtt: seconds between sending the request and receiving the headers
    """

    def __init__(self, connection: Connection, pace: MinimumRatePolicy):
        self.connection = connection
        self._pace = pace
        self._stream = _TimedStream(connection.sock, pace)
        # The parser needs nothing of a socket but makefile().
        self.response = http.client.HTTPResponse(cast(Any, self._stream))
        self._is_complete = False

    @property
    def is_unanswered(self) -> bool:
        """After ``begin`` failed, whether no byte of a response arrived."""
        return not self._stream.received

    @property
    def is_reusable(self) -> bool:
        """Whether the connection is ready for another request."""
        return self._is_complete and not self.response.will_close

    def begin(self, request: bytes, timeout: float) -> None:
        """Send an encoded request, and read the headers of the response.

        :param timeout: seconds within which the headers must arrive
        """
        unsent = memoryview(request)
        while unsent:
            # Take the time before sending. If the thread were descheduled
            # after sending, a distant site would appear close.
            sent_at = time.monotonic()
            try:
                unsent = unsent[self._stream.write(unsent) :]
            except TimeoutError:
                raise
            except OSError:
                break  # The server may have said why it rejects the request.
        self._stream.allowance = TimeAllowance(
            self._pace.fixed_timeout(timeout)
        )
        with _parsing():
            self.response.begin()
        if self.response.status < http.HTTPStatus.OK:
            raise ConnectionError('the server sent an interim response')
        self.rtt = time.monotonic() - sent_at
        self._is_complete = self.response.length == 0
        self._stream.allowance = TimeAllowance(self._pace)
        # Only a body of known length is certain to continue.
        self._stream.linger = _PIECE_SECONDS if self.response.length else 0.0

    def pieces(self) -> Iterator[bytes]:
        """Yield the body as it arrives, in non-empty pieces.

        :raises OSError: the body is truncated, malformed or too slow
        """
        with _parsing():
            while piece := self.response.read1(_PIECE_BYTES):
                self._stream.received = 0
                self._is_complete = self.response.length == 0
                yield piece
        if self.response.length:
            raise ConnectionError('the response is truncated')
        self._is_complete = True


@contextlib.contextmanager
def _parsing() -> Iterator[None]:
    try:
        yield
    except http.client.RemoteDisconnected as error:
        raise ConnectionError('the server closed the connection') from error
    except http.client.HTTPException as error:
        # The error's own text would quote up to 64 KiB of the response.
        raise ConnectionError(
            f'the response is truncated or malformed ({type(error).__name__})'
        ) from error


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
            connection = self._connect(address, timeout)
            with self._exchange(connection, key) as exchange:
                exchange.begin(request, timeout)
                yield exchange
        except OSError:
            self._check_open()
            raise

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
            is_slow = isinstance(error, TimeoutError) and not is_remote
            if is_slow or not exchange.is_unanswered:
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
