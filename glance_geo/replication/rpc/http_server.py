# SPDX-License-Identifier: Apache-2.0
"""The agent's HTTP server: a WSGI application behind Tornado's HTTP/1.1.

One thread of each server waits for all its connections: for handshakes,
requests, and for answers to be taken. What the application does is done in
lanes. So a connection that is silent, or drips, costs memory and a file
descriptor, both bounded, and holds up nothing else.
"""

import asyncio
import contextlib
import errno
import socket
import threading
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

from tornado import http1connection, iostream

from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.pki.credentials import TLS
from glance_geo.replication.rpc.addresses import host
from glance_geo.replication.rpc.connection import (
    AHEAD_MAXIMUM,
    SLICE,
    Connection,
)
from glance_geo.replication.rpc.connection_limiter import Door
from glance_geo.replication.rpc.fair_pool import Lane
from glance_geo.replication.rpc.limits import Limits
from glance_geo.replication.rpc.rejection_counters import Refusals

NO_FILES = 'this host has no file descriptors left'

_HEADERS_MAXIMUM = 16 * 1024
_ACCEPTED_AT_ONCE = 64
_PAUSE_SECONDS = 0.5
_ENDED_SECONDS = 5.0
_STOP_SECONDS = 5.0
_NO_ROOM = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class Route(NamedTuple):
    """Where a call is worked on, and the longest body that it may have."""

    lane: Lane
    body_maximum: int


class Service(NamedTuple):
    """What a server serves, and how.

    :ivar route: returns what a path needs; None: there is no such call
    :ivar tls: makes each connection secure; None: without TLS
    :ivar idle: seconds for which a connection may be kept between requests
    :ivar exchanges: how many one site may have in a lane; None: any number
    :ivar admission: knows the callers; None: they show no certificates
    """

    name: str
    application: Callable[..., Any]
    route: Callable[[str], Route | None]
    limits: Limits
    tls: TLS | None = None
    idle: float = 75.0
    exchanges: int | None = None
    admission: Admission | None = None


class HTTPServer:
    """One running server."""

    def __init__(self, service: Service, listener: socket.socket):
        self.service = service
        self.address = listener.getsockname()
        self.door = Door(service.limits)
        self.refusals = Refusals(f'Connections to {service.name}')
        self.parameters = http1connection.HTTP1ConnectionParameters(
            header_timeout=service.idle,
            max_header_size=_HEADERS_MAXIMUM,
            chunk_size=SLICE,
            max_body_size=0,
        )
        self._exchanges: Counter[tuple[str, str]] = Counter()
        self._listener = listener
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

    def state(self) -> dict[str, Any]:
        """Return how many are connected, and who was refused."""
        return {**self.door.state(), 'rejected': self.refusals.state()}

    def stop(self) -> None:
        with contextlib.suppress(RuntimeError):  # stopped before
            self.loop.call_soon_threadsafe(self._stopping.set)
        self._thread.join(_STOP_SECONDS)

    async def _serve(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._stopping = asyncio.Event()
        self.loop.add_reader(self._listener, self._accept)
        self._log_ended()
        self._ready.set()
        await self._stopping.wait()
        self.loop.remove_reader(self._listener)
        self._listener.close()
        for stream in list(self._streams):
            stream.close()

    def spawn(self, work: Any) -> None:
        """Run a coroutine, which lasts as long as it does."""
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _log_ended(self) -> None:
        self.refusals.log_ended()
        self.loop.call_later(_ENDED_SECONDS, self._log_ended)

    # -- connections ------------------------------------------------------
    def _accept(self) -> None:
        for _ in range(_ACCEPTED_AT_ONCE):
            try:
                accepted, address = self._listener.accept()
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in _NO_ROOM:
                    self._pause()
                    return
                continue  # it went before it was let in
            self._welcome(accepted, host(address[0]) if address else '')

    def _pause(self) -> None:
        """Take in nobody for a moment: there are no file descriptors."""
        self.refusals.note(self.service.name, NO_FILES)
        self.loop.remove_reader(self._listener)

        def again() -> None:
            if not self._stopping.is_set():
                self.loop.add_reader(self._listener, self._accept)

        self.loop.call_later(_PAUSE_SECONDS, again)

    def _welcome(self, accepted: socket.socket, address: str) -> None:
        accepted.setblocking(False)
        try:
            made = (
                iostream.IOStream
                if self.service.tls is None
                else iostream.SSLIOStream
            )
            if self.service.tls is not None:
                accepted = self.service.tls.wrap_socket(
                    accepted, server_side=True, do_handshake_on_connect=False
                )
            stream = made(
                accepted, max_buffer_size=AHEAD_MAXIMUM, read_chunk_size=SLICE
            )
        except OSError:
            accepted.close()  # it is gone already
            return
        self._streams.add(stream)
        self.spawn(Connection(self, stream, address).begin())

    def begins(self, who: str, lane: str) -> bool:
        """Note that somebody's exchange begins, if there may be another."""
        most = self.service.exchanges
        if most is not None and self._exchanges[who, lane] >= most:
            return False
        self._exchanges[who, lane] += 1
        return True

    def ends(self, who: str, lane: str) -> None:
        self._exchanges[who, lane] -= 1
        if not self._exchanges[who, lane]:
            del self._exchanges[who, lane]

    def left(self, connection: Connection) -> None:
        self._streams.discard(connection.stream)
        self.door.leave(connection)
