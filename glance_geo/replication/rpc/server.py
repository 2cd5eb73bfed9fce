# SPDX-License-Identifier: Apache-2.0
"""The agent's HTTP server: a WSGI application behind Tornado's HTTP/1.1.

One event loop thread per server handles all handshakes, reads and writes. The
application runs in separate thread pools. An idle or slow connection therefore
costs only a bounded amount of memory and one file descriptor, and blocks no
other request.
"""

import asyncio
import contextlib
import dataclasses
import errno
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, Protocol

from tornado import http1connection, iostream

from glance_geo.core.status import ServerStatus
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.tls import TLS
from glance_geo.replication.rpc.connection import (
    READ_BUFFER_MAXIMUM,
    SLICE,
    Connection,
)
from glance_geo.replication.rpc.fair_pool import FairThreadPool
from glance_geo.replication.rpc.limits import (
    ConnectionLimiter,
    Limits,
    RejectionCounters,
    host_key,
)

NO_FILES = 'this host has no file descriptors left'

_HEADERS_MAXIMUM = 16 * 1024
_DATAGRAM_MAXIMUM = 16
_ACCEPTED_AT_ONCE = 64
_PAUSE_SECONDS = 0.5
_ENDED_SECONDS = 5.0
_STOP_SECONDS = 5.0
_RESOURCE_ERRORS = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class ClientDirectory(Protocol):
    """Identifies the clients of the server for peers."""

    @property
    def hosts(self) -> Mapping[str, str]:
        """The name of the site at each known address, by ``host_key``."""

    def account(self, certificate: Certificate, /) -> str:
        """Return the name under which a client counts towards limits."""


class RequestRoute(NamedTuple):
    """The thread pool that handles a request path, and the maximum body size
    in bytes.
    """

    pool: FairThreadPool
    body_maximum: int


class Service(NamedTuple):
    """The configuration of one HTTP server: its WSGI application, routes and
    limits.

    :ivar route: returns the thread pool and body limit for a path, or None for
        HTTP 404
    :ivar tls: TLS context for connections; None means plain HTTP
    :ivar idle: seconds for which a connection stays open between requests
    :ivar max_requests: concurrent requests allowed per site and thread pool;
        None means no limit
    :ivar admission: identifies the clients; None if they present no
        certificates
    """

    name: str
    application: Callable[..., Any]
    route: Callable[[str], RequestRoute | None]
    limits: Limits
    tls: TLS | None = None
    idle: float = 75.0
    max_requests: int | None = None
    admission: ClientDirectory | None = None


class HTTPServer:
    """An HTTP server that runs a WSGI application on a listening socket.

    The constructor starts the server's event loop in a new thread.
    """

    def __init__(self, service: Service, listener: socket.socket):
        self.service = service
        self.address = listener.getsockname()
        self.limiter = ConnectionLimiter(service.limits)
        self.rejections = RejectionCounters(
            f'Connections to {service.name}', time.time
        )
        self.parameters = http1connection.HTTP1ConnectionParameters(
            header_timeout=service.idle,
            max_header_size=_HEADERS_MAXIMUM,
            chunk_size=SLICE,
            max_body_size=0,
        )
        self._active_requests: Counter[tuple[str, str]] = Counter()
        self._listener = listener
        self._receivers: list[socket.socket] = []
        self._streams: set[iostream.IOStream] = set()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._ready = threading.Event()
        listener.setblocking(False)
        self._thread = threading.Thread(
            target=lambda: asyncio.run(self._serve()),
            name=service.name,
            daemon=True,
        )
        self._thread.start()
        self._ready.wait()

    def state(self) -> ServerStatus:
        """Return the connection counts and the list of rejected clients."""
        return dataclasses.replace(
            self.limiter.state(), rejected=self.rejections.state()
        )

    def stop(self) -> None:
        """Close the listener and all connections, waiting up to 5 seconds for
        the thread.
        """
        with contextlib.suppress(RuntimeError):  # already stopped
            self.loop.call_soon_threadsafe(self._stopping.set)
        self._thread.join(_STOP_SECONDS)

    async def _serve(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._stopping = asyncio.Event()
        self.loop.add_reader(self._listener, self._accept)
        self._log_ended()
        self._ready.set()
        await self._stopping.wait()
        for sock in (self._listener, *self._receivers):
            self.loop.remove_reader(sock)
            sock.close()
        for stream in list(self._streams):
            stream.close()

    def receive_datagrams(
        self, receiver: socket.socket, handle: Callable[[bytes], None]
    ) -> None:
        """Also read a datagram socket on the event loop, until the server
        stops and closes the socket.

        :param handle: called with the first 16 bytes of each datagram; must
            not block
        """

        def receive() -> None:
            with contextlib.suppress(BlockingIOError):
                handle(receiver.recv(_DATAGRAM_MAXIMUM))

        receiver.setblocking(False)
        self._receivers.append(receiver)
        self.loop.call_soon_threadsafe(self.loop.add_reader, receiver, receive)

    def spawn(self, work: Any) -> None:
        """Run a coroutine on the event loop, keeping a reference until it
        finishes.
        """
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _log_ended(self) -> None:
        self.rejections.log_ended()
        self.loop.call_later(_ENDED_SECONDS, self._log_ended)

    # -- connections ------------------------------------------------------
    def _accept(self) -> None:
        for _ in range(_ACCEPTED_AT_ONCE):
            try:
                accepted, address = self._listener.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in _RESOURCE_ERRORS:
                    self._pause()
                    return
                continue  # the client left before it was accepted
            self._start_connection(
                accepted, host_key(address[0]) if address else ''
            )

    def _pause(self) -> None:
        """Stop accepting connections briefly, because file descriptors ran
        out.
        """
        self.rejections.note(self.service.name, NO_FILES)
        self.loop.remove_reader(self._listener)

        def resume() -> None:
            if not self._stopping.is_set():
                self.loop.add_reader(self._listener, self._accept)

        self.loop.call_later(_PAUSE_SECONDS, resume)

    def _start_connection(self, accepted: socket.socket, address: str) -> None:
        accepted.setblocking(False)
        try:
            stream_class = (
                iostream.IOStream
                if self.service.tls is None
                else iostream.SSLIOStream
            )
            if self.service.tls is not None:
                accepted = self.service.tls.wrap_socket(
                    accepted, server_side=True, do_handshake_on_connect=False
                )
            stream = stream_class(
                accepted,
                max_buffer_size=READ_BUFFER_MAXIMUM,
                read_chunk_size=SLICE,
            )
        except OSError:
            accepted.close()  # the client has already disconnected
            return
        self._streams.add(stream)
        self.spawn(Connection(self, stream, address).begin())

    def begin_request(self, client: str, pool: str) -> bool:
        """Reserve a slot for a client's request in the named thread pool.

        :returns: False if the client already has the maximum number of
            requests there
        """
        limit = self.service.max_requests
        if limit is not None and self._active_requests[client, pool] >= limit:
            return False
        self._active_requests[client, pool] += 1
        return True

    def end_request(self, client: str, pool: str) -> None:
        """Release the request slot that ``begin_request`` reserved for a
        client.
        """
        self._active_requests[client, pool] -= 1
        if not self._active_requests[client, pool]:
            del self._active_requests[client, pool]

    def remove_connection(self, connection: Connection) -> None:
        """Unregister a connection that has been closed."""
        self._streams.discard(connection.stream)
        self.limiter.remove(connection)
