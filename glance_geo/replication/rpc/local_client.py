# SPDX-License-Identifier: Apache-2.0
"""RPC between glance-api and the agent of the same node, over a Unix socket.

``LocalAgent`` is the client in glance-api (a ``ChunkSource`` and a
``NodeAgent``). The permissions of the socket's directory control who can
connect.
"""

import contextlib
import functools
import math
import os
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.core.sql_events import SQLEvent
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.stats import encode_read_report
from glance_geo.replication.rpc import framing, local_messages
from glance_geo.replication.rpc.http_client import Connection, HTTPClient
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.local_messages import (
    CatchUpRequest,
    FetchRequest,
    ImageQuery,
    SiteView,
    SiteViewRequest,
)
from glance_geo.replication.rpc.messages import Empty, PlacementRequest

# A download over a slow link takes long, and the agent has its own timeouts.
_RESPONSE_SECONDS = 3600.0
_CONNECT_SECONDS = 5.0
_RETRY_SECONDS = 0.25
_HUNG_SECONDS = 3.0
_VIEW_SECONDS = 0.5
# A hung agent must not block a backup or a forced retirement.
_PROBE_SECONDS = 60.0
# After a failed request for views, the pause is this many times its duration.
_VIEW_BACKOFF = 20
# The first delay between polls is short, because the wait often is.
_FIRST_POLL_SECONDS = 0.01
# The delay grows to this value, which limits the load on the agent.
_LAST_POLL_SECONDS = 0.1
# Large, because chunks that are not stored are returned in the response.
_RESPONSE_MAXIMUM = 256 * 1024 * 1024
ERROR_HEADER = 'x-geo-error'
# Errors that a read passes on unchanged.
_READ_ERRORS = (
    errors.PlacementForbidden,
    errors.ImageDataUnavailable,
    errors.BackendUnavailable,
    errors.ManifestInvalid,
    errors.PeerRefused,
    errors.StoreFull,
    errors.StoreUnusable,
)


def notification_path(agent_socket: str) -> str:
    """Return the path of the datagram socket on which the agent receives
    notifications.
    """
    return f'{agent_socket}.hint'


def retired_path(agent_socket: str) -> str:
    """Return the path of the marker file that exists while this site is
    retired.
    """
    return f'{agent_socket}.retired'


class LocalAgent:
    """The client through which glance-api and commands call the local agent.
    Thread-safe.

    :param agent_socket: path of the agent's Unix socket
    :param stall_timeout: seconds that a download waits for an
        unavailable agent, for example during a restart
    :param timeout: seconds to wait for a response
    :param catch_up_timeout: seconds that ``catch_up`` waits for other sites
    """

    def __init__(
        self,
        agent_socket: str,
        stall_timeout: float = 30.0,
        timeout: float = _RESPONSE_SECONDS,
        catch_up_timeout: float = 0.0,
    ):
        self._catch_up_timeout = catch_up_timeout
        self._timeout = timeout
        self._path = agent_socket
        self._stall_timeout = stall_timeout
        self._outage_began = self._hung_until = self._views_after = -math.inf
        self._failed_socket: int | None = None  # its creation time
        self._pid = 0
        self._http: HTTPClient | None = None
        self._notification_socket: socket.socket | None = None

    def _connect(self, address: str, timeout: float) -> Connection:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(_CONNECT_SECONDS)
            sock.connect(self._path)
            return Connection(sock.dup())

    def _after_fork(self) -> None:
        if self._pid != os.getpid():
            pace = MinimumRatePolicy(grace=self._timeout)
            self._http = HTTPClient(self._connect, self._timeout, pace)
            self._notification_socket = socket.socket(
                socket.AF_UNIX, socket.SOCK_DGRAM
            )
            self._notification_socket.setblocking(False)
            self._pid = os.getpid()

    def changed(self) -> None:
        """Notify the agent that metadata records have changed. Never blocks or
        fails.
        """
        self._send(b'.')

    def was_read(self, here: int, missing: int) -> None:
        """Report the cache hits and misses of an image read to the agent.

        The agent exports them as metrics. This method never blocks or fails.

        :param here: number of chunks that were stored on this node
        :param missing: number of chunks that had to be requested from the
            agent
        """
        self._send(encode_read_report(here, missing))

    def sql_event(self, event: SQLEvent) -> None:
        """Report a database problem to the agent's metrics. Never blocks or
        fails.
        """
        self._send(event.encode())

    def _send(self, datagram: bytes) -> None:
        self._after_fork()
        assert self._notification_socket is not None
        try:
            self._notification_socket.sendto(
                datagram, notification_path(self._path)
            )
        except OSError:
            pass  # the agent is down or busy, and also polls

    def check_member(self) -> None:
        """Check that this site has not been retired, using only a local marker
        file.

        :raises SiteRetired: the site is retired; the message says what to do
        """
        try:
            with open(retired_path(self._path), encoding='utf-8') as file:
                text = file.read()
        except OSError:
            return  # no marker, so no known retirement
        raise errors.SiteRetired(text)

    def runs(self) -> bool:
        """Return True if an agent is listening on the socket, even if it is
        overloaded.
        """
        with socket.socket(socket.AF_UNIX) as probe:
            probe.settimeout(_CONNECT_SECONDS)
            try:
                probe.connect(self._path)
            except OSError as error:
                return isinstance(error, TimeoutError | BlockingIOError)
        return True

    def call(self, path: str, message: dict[str, Any]) -> Any:
        """Send a request to the local agent, and return the decoded response.

        Callers use ``LocalRoute.call``, which adds the message types. An error
        that occurs in the agent is raised here with the same class.

        :param path: request path, such as ``/status``
        :raises AgentUnavailable: the agent does not respond
        """
        try:
            status, error_name, body = self._post(path, framing.pack(message))
        except OSError as error:
            raise errors.AgentUnavailable(
                f'glance-geo-agent does not respond on {self._path}: {error}'
            ) from error
        if status == 200:
            return framing.unpack(body, _RESPONSE_MAXIMUM)
        if status == 500:
            raise errors.GeoError(
                f'glance-geo-agent failed to handle the request {path}; the '
                'cause is in its log ("journalctl -u glance-geo-agent")'
            )
        if error_name is None:  # rejected by the HTTP server
            raise errors.AgentUnavailable(
                body.decode(errors='replace').strip()
            )
        # An agent of another release may send an unknown error class.
        error_class = errors.class_by_name(error_name) or errors.GeoError
        raise error_class(*framing.unpack(body))

    def _post(self, path: str, body: bytes) -> tuple[int, str | None, bytes]:
        """Return the response's status, error class name and body."""
        self._after_fork()
        assert self._http is not None
        with self._http.post('agent', path, body) as exchange:
            return (
                exchange.response.status,
                exchange.response.getheader(ERROR_HEADER),
                b''.join(exchange.pieces()),
            )

    def _fetch(self, request: FetchRequest) -> Mapping[bytes, bytes]:
        """Request chunks, and let a reader wait for an agent that restarts."""
        reading, stalled_at = request.reading, math.inf
        while True:
            try:
                return local_messages.FETCH.call(self, request).chunks
            except errors.AgentUnavailable:
                if reading is None or not request.names:
                    raise
                # Count from the first failure: the agent may have worked on
                # the request for a long time before it stopped.
                now = time.monotonic()
                stalled_at = min(
                    stalled_at,
                    now if reading.has_begun else self._outage_start(now),
                )
                if now - stalled_at >= self._stall_timeout:
                    raise
            time.sleep(_RETRY_SECONDS)

    def _outage_start(self, now: float) -> float:
        """Return the monotonic time at which a read first found the agent
        unavailable, or ``-math.inf`` if no agent has run on this node.
        """
        # Each start of the agent creates a new socket, and thereby ends an
        # outage even if this process made no call in the meantime.
        with contextlib.suppress(OSError):
            created = os.stat(self._path).st_mtime_ns
            if created != self._failed_socket:
                self._outage_began, self._failed_socket = now, created
        return self._outage_began

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool = True,
        priority: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> Mapping[bytes, bytes]:
        try:
            return self._fetch(
                FetchRequest(
                    image_id,
                    manifest,
                    list(names),
                    use_store,
                    priority.value,
                    reading,
                )
            )
        except errors.AgentUnavailable as error:
            raise errors.ImageDataUnavailable(
                f'image {image_id}: {len(names)} chunks are not stored on '
                f'this node, and {error}',
                'no agent is running at this site',
            ) from error
        except _READ_ERRORS:
            raise
        except errors.GeoError as error:
            raise errors.ImageDataUnavailable(
                f'image {image_id}: {len(names)} chunks are not stored on '
                f'this node, and its agent could not download them: {error}'
            ) from error

    def reachable_nodes(self) -> frozenset[str]:
        """Return the names of the nodes that respond to the agent's probe.

        :raises AgentUnavailable: the agent does not respond
        """
        client = LocalAgent(self._path, timeout=_PROBE_SECONDS)
        return frozenset(local_messages.REACHABLE.call(client, Empty()))

    @functools.cached_property
    def _stall_client(self) -> 'LocalAgent':
        return LocalAgent(self._path, timeout=_HUNG_SECONDS)

    def is_stalled(self, image_id: str, manifest: bytes) -> bool:
        """Return True if the agent or all sources of an image are silent."""
        if time.monotonic() < self._hung_until:
            return True
        request = local_messages.StallRequest(image_id, manifest)
        try:
            response = local_messages.STALL.call(self._stall_client, request)
        except errors.AgentUnavailable:
            # Do not let each request of a queue wait for a hung agent.
            self._hung_until = time.monotonic() + _HUNG_SECONDS
            return True
        except errors.GeoError:
            return False  # the request for the chunks reports the error
        return response.is_stalled

    @functools.cached_property
    def _view_client(self) -> 'LocalAgent':
        return LocalAgent(self._path, timeout=_VIEW_SECONDS)

    def site_views(self, request: SiteViewRequest) -> dict[str, SiteView]:
        """Return where the data of some images is, by image ID. Never fails.

        :returns: an empty dictionary if the agent does not respond quickly
        """
        start = time.monotonic()
        if not request.images or start < self._views_after:
            return {}
        try:
            return local_messages.SITE_VIEWS.call(self._view_client, request)
        except errors.GeoError:
            now = time.monotonic()
            self._views_after = now + _VIEW_BACKOFF * (now - start)
            return {}

    @functools.cached_property
    def _catch_up_client(self) -> 'LocalAgent':
        """A client with a short timeout, in case the agent hangs."""
        return LocalAgent(self._path, timeout=self._catch_up_timeout)

    def catch_up(self, has_arrived: Callable[[], bool]) -> None:
        timeout = self._catch_up_timeout
        deadline = time.monotonic() + timeout
        since, delay = None, _FIRST_POLL_SECONDS
        # Polling occupies none of the agent's threads while a request waits.
        with contextlib.suppress(errors.GeoError):
            while time.monotonic() < deadline:
                response = local_messages.CATCH_UP.call(
                    self._catch_up_client, CatchUpRequest(timeout, since)
                )
                if response.is_done or has_arrived():
                    return
                since = response.since
                time.sleep(delay)
                delay = min(1.5 * delay, _LAST_POLL_SECONDS)

    def claim_home(self, image_id: str) -> None:
        try:
            local_messages.CLAIM_HOME.call(self, ImageQuery(image_id))
        except errors.Unreachable as error:
            raise errors.HomeUnreachable(str(error)) from error

    def widen_placement(self, image_id: str, changes: dict[str, Any]) -> None:
        request = PlacementRequest(image_id, changes)
        try:
            local_messages.WIDEN_PLACEMENT.call(self, request)
        except errors.Unreachable as error:
            raise errors.HomeUnreachable(str(error)) from error
