# SPDX-License-Identifier: Apache-2.0
"""Binds the agent's sockets, and starts a server on each.

There are servers for other nodes, for local processes, for metrics and for the
status page.
"""

import contextlib
import dataclasses
import logging
import os
import resource
import socket
from collections.abc import Callable, Iterable
from typing import Any

from glance_geo.core import errors
from glance_geo.core.status import ServerStatus
from glance_geo.disk import ownership
from glance_geo.replication.cluster.trust import Admission
from glance_geo.replication.pki.tls import TLS
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.fair_pool import FairThreadPool
from glance_geo.replication.rpc.limits import Limits
from glance_geo.replication.rpc.local_messages import LOCAL_ROUTES, LocalPool
from glance_geo.replication.rpc.messages import PEER_ROUTES, PeerPool
from glance_geo.replication.rpc.server import HTTPServer, RequestRoute, Service

LOG = logging.getLogger(__name__)

LIMITS = Limits()
IDLE_SECONDS = 75.0
# Hundreds of peers may reconnect at once after a network partition. The kernel
# applies its own limit (net.core.somaxconn).
_BACKLOG = 1024
_CLAIM_THREADS = 16
_MAINTENANCE_THREADS = 4
_STATUS_THREADS = 4
_PAGE_CONNECTIONS = 128


class RunningServer:
    """A running HTTP server together with its thread pools."""

    def __init__(
        self,
        service: Service,
        listener: socket.socket,
        pools: Iterable[FairThreadPool],
    ):
        self._pools = list(pools)
        self._congestion_control = _congestion_control(listener)
        self._server = HTTPServer(service, listener)
        self._datagram_path: str | None = None

    @property
    def address(self) -> Any:
        """The socket address on which the server listens."""
        return self._server.address

    def state(self) -> ServerStatus:
        """Return connection, rejection and thread pool statistics for the
        status report.
        """
        return dataclasses.replace(
            self._server.state(),
            thread_pools={pool.name: pool.state() for pool in self._pools},
            congestion_control=self._congestion_control,
        )

    def receive_notifications(
        self,
        path: str,
        on_change: Callable[[], object],
        handle_report: Callable[[bytes], bool],
    ) -> None:
        """Receive datagrams from this node's glance-api processes.

        The callbacks run on the server's event loop, and must not block.

        :param path: path of the Unix datagram socket to create
        :param on_change: called for each notification that records changed
        :param handle_report: called first with each datagram; returns True if
            it was a statistics report and not a change notification
        """

        def handle(datagram: bytes) -> None:
            if not handle_report(datagram):
                on_change()

        if os.path.exists(path):
            os.unlink(path)
        receiver = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        receiver.bind(path)
        os.chmod(path, 0o660)
        self._datagram_path = path
        self._server.receive_datagrams(receiver, handle)

    def stop(self) -> None:
        """Stop the server, and cancel the queued jobs of its thread pools."""
        self._server.stop()
        if self._datagram_path and os.path.exists(self._datagram_path):
            os.unlink(self._datagram_path)
        for pool in self._pools:
            pool.stop()


def _congestion_control(listener: socket.socket) -> str | None:
    """Return the socket's TCP congestion control algorithm; None for a Unix
    socket.
    """
    if listener.family == socket.AF_UNIX:
        return None
    name = listener.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16)
    return name.rstrip(b'\0').decode()


def _listen(option: str, address: tuple[str, int]) -> socket.socket:
    """Create a listening TCP socket for the address in the named option.

    :raises ConfigurationInvalid: the address cannot be bound
    """
    try:
        family, *_, sockaddr = socket.getaddrinfo(
            *address, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
        return socket.create_server(
            sockaddr[:2],
            family=family,
            backlog=_BACKLOG,
            dualstack_ipv6=address[0] == '::',
        )
    except OSError as error:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] {option} = {address[0]}:{address[1]}: cannot '
            f'listen on this address: {error}'
        ) from error


def serve_peers(
    application: Any,
    address: tuple[str, int],
    tls: TLS,
    timeout: float,
    limits: Limits = LIMITS,
    admission: Admission | None = None,
) -> RunningServer:
    """Start the TLS server for other nodes, and return it.

    Metadata and image data use separate thread pools, and one site can use at
    most half of each.

    :param application: the WSGI application that handles peer requests
    :param timeout: idle connections stay open for this many seconds, but at
        least 75
    :param admission: identifies sites by certificate and address, and knows
        revoked certificates
    :raises ConfigurationInvalid: the address cannot be bound
    """
    limits = _cap_connections(limits)
    metadata = FairThreadPool(
        'metadata',
        limits.metadata_threads,
        max(1, limits.metadata_threads // 2),
    )
    data = FairThreadPool(
        'data', limits.data_threads, max(1, limits.data_threads // 2)
    )
    listener = _listen('listen', address)
    with contextlib.suppress(OSError):  # BBR may be missing or not permitted
        # Use BBR, because other algorithms treat every lost packet as
        # congestion. Accepted connections inherit the setting.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b'bbr')

    def route(path: str) -> RequestRoute | None:
        if (declared := PEER_ROUTES.get(path)) is None:
            return None
        return RequestRoute(
            data if declared.pool is PeerPool.DATA else metadata,
            declared.max_bytes,
        )

    return RunningServer(
        Service(
            'peers',
            application,
            route,
            limits,
            tls,
            max(timeout, IDLE_SECONDS),
            limits.rpc_requests_per_site,
            admission,
        ),
        listener,
        (metadata, data),
    )


def _cap_connections(limits: Limits) -> Limits:
    """Cap the connection limit at three quarters of the file descriptor
    limit.
    """
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    max_connections = files * 3 // 4
    if limits.connections <= max_connections:
        return limits
    LOG.warning(
        'This process is limited to %d file descriptors, so it accepts only '
        '%d connections instead of %d; raise LimitNOFILE in the service unit',
        files,
        max_connections,
        limits.connections,
    )
    return dataclasses.replace(limits, connections=max_connections)


def serve_local(
    application: Any, path: str, limits: Limits = LIMITS
) -> RunningServer:
    """Start the Unix socket server for glance-api and commands, and return it.

    Requests that wait for other sites or take long use separate thread pools,
    so that they cannot block status requests.

    :raises ConfigurationInvalid: another agent is running, or the socket
        cannot be created at ``path``
    """
    sizes = {
        LocalPool.FETCH: limits.local_fetches,
        LocalPool.CLAIM: _CLAIM_THREADS,
        LocalPool.SPACE: _MAINTENANCE_THREADS,
        LocalPool.MAINTENANCE: _MAINTENANCE_THREADS,
        LocalPool.SITES: _CLAIM_THREADS,
        LocalPool.STATUS: _STATUS_THREADS,
    }
    pools = {
        pool: FairThreadPool(pool.value, threads)
        for pool, threads in sizes.items()
    }

    def route(request_path: str) -> RequestRoute:
        # The application rejects an unknown path, with a better message.
        declared = LOCAL_ROUTES.get(request_path)
        pool = LocalPool.STATUS if declared is None else declared.pool
        return RequestRoute(pools[pool], framing.REQUEST_MAXIMUM)

    try:
        ownership.make_directory(os.path.dirname(path))
        _remove_stale(path)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        listener.bind(path)
        # The permissions of the directory control who can connect.
        os.chmod(path, 0o660)
        listener.listen(_BACKLOG)
    except OSError as error:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] agent_socket {path}: cannot create the socket: '
            f'{error}'
        ) from error
    return RunningServer(
        Service(
            'local',
            application,
            route,
            dataclasses.replace(
                limits, connections_per_site=limits.connections
            ),
        ),
        listener,
        pools.values(),
    )


def serve_metrics(
    application: Any, address: tuple[str, int], limits: Limits = LIMITS
) -> RunningServer:
    """Start the metrics server (plain HTTP, no authentication), and return it.

    :raises ConfigurationInvalid: the address cannot be bound
    """
    return _serve_plain_http(
        'metrics', application, _listen('metrics_listen', address), limits
    )


def serve_page(
    application: Any, address: tuple[str, int], limits: Limits = LIMITS
) -> RunningServer:
    """Start the status page server (plain HTTP, no authentication), and return
    it.

    :raises ConfigurationInvalid: the address cannot be bound
    """
    # Behind a proxy all browsers share one address, so the per-address limit
    # equals the total limit.
    limits = dataclasses.replace(
        limits,
        handshakes_per_address=_PAGE_CONNECTIONS,
        connections=_PAGE_CONNECTIONS,
    )
    return _serve_plain_http(
        'page', application, _listen('status_listen', address), limits
    )


def _serve_plain_http(
    name: str, application: Any, listener: socket.socket, limits: Limits
) -> RunningServer:
    """Start a plain HTTP server with a dedicated thread for health checks."""
    pool, checks = (
        FairThreadPool(name, _STATUS_THREADS),
        FairThreadPool('healthz', 1),
    )
    return RunningServer(
        Service(
            name,
            application,
            lambda path: RequestRoute(
                checks if path == '/healthz' else pool, 0
            ),
            limits,
            idle=limits.request_timeout,
        ),
        listener,
        (pool, checks),
    )


def _remove_stale(path: str) -> None:
    """Remove a stale agent socket; raise ConfigurationInvalid if it is in
    use.
    """
    if not os.path.exists(path):
        return
    probe = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        probe.connect(path)
    except OSError:
        os.unlink(path)
    else:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] agent_socket {path}: another agent is already '
            'listening on this socket; stop it first'
        )
    finally:
        probe.close()
