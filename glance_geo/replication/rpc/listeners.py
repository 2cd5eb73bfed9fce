# SPDX-License-Identifier: Apache-2.0
"""What the agent serves: other nodes, this node's processes, metrics."""

import contextlib
import dataclasses
import logging
import os
import resource
import socket
import threading
from collections.abc import Callable, Iterable
from typing import Any

from glance_geo.core import errors
from glance_geo.disk import ownership
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.pki.credentials import TLS
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.fair_pool import FairThreadPool
from glance_geo.replication.rpc.http_server import HTTPServer, Route, Service
from glance_geo.replication.rpc.limits import Limits
from glance_geo.replication.rpc.peer_server import BODY_MAXIMA

LOG = logging.getLogger(__name__)

LIMITS = Limits()
IDLE_SECONDS = 75.0
# Hundreds of peers may come at once, after a cut; the kernel has its own
# bound (net.core.somaxconn).
_BACKLOG = 1024
_CLAIM_THREADS = 16
_WORK_THREADS = 4
_TELL_THREADS = 4
_PAGE_CONNECTIONS = 128


class Serving:
    """A server, its lanes, and what it says of itself."""

    def __init__(
        self,
        service: Service,
        listener: socket.socket,
        lanes: Iterable[FairThreadPool],
    ):
        self._lanes = list(lanes)
        self._congestion_control = _congestion_control(listener)
        self._server = HTTPServer(service, listener)

    @property
    def address(self) -> Any:
        return self._server.address

    def state(self) -> dict[str, Any]:
        """Return what ``glance-geo status`` shows of it."""
        return {
            **self._server.state(),
            'thread_pools': {lane.name: lane.state() for lane in self._lanes},
            'congestion_control': self._congestion_control,
        }

    def stop(self) -> None:
        self._server.stop()
        for lane in self._lanes:
            lane.stop()


def _congestion_control(listener: socket.socket) -> str | None:
    """Return how what is sent is fitted to the links; None: over none."""
    if listener.family == socket.AF_UNIX:
        return None
    name = listener.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16)
    return name.rstrip(b'\0').decode()


def _listen(option: str, address: tuple[str, int]) -> socket.socket:
    """Bind an address.

    :raises ConfigurationInvalid: that is not possible
    """
    try:
        family, *_, found = socket.getaddrinfo(
            *address, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
        return socket.create_server(
            found[:2],
            family=family,
            backlog=_BACKLOG,
            dualstack_ipv6=address[0] == '::',
        )
    except OSError as error:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] {option} = {address[0]}:{address[1]}: {error}'
        ) from error


def serve_peers(
    application: Any,
    address: tuple[str, int],
    tls: TLS,
    timeout: float,
    limits: Limits = LIMITS,
    admission: Admission | None = None,
) -> Serving:
    """Serve other nodes: metadata and bits have lanes of their own.

    :param admission: knows whose certificates are revoked, and who is where
    :raises ConfigurationInvalid: the address can't be bound
    """
    limits = _fitting(limits)
    metadata = FairThreadPool(
        'metadata',
        limits.metadata_threads,
        max(1, limits.metadata_threads // 2),
    )
    bits = FairThreadPool(
        'data', limits.data_threads, max(1, limits.data_threads // 2)
    )
    listener = _listen('listen', address)
    with contextlib.suppress(OSError):  # not every kernel has it, or lets us
        # Others take each lost packet for a sign that the link is full.
        # Connections have it from the socket that takes them.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b'bbr')

    def route(path: str) -> Route | None:
        if path not in BODY_MAXIMA:
            return None
        return Route(
            bits if path in framing.DATA_PATHS else metadata, BODY_MAXIMA[path]
        )

    return Serving(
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
        (metadata, bits),
    )


def _fitting(limits: Limits) -> Limits:
    """Return limits that leave some of this process's file descriptors to
    everything else that it does."""
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    most = files * 3 // 4
    if limits.connections <= most:
        return limits
    LOG.warning(
        'This process may have %d file descriptors: it takes %d '
        'connections, not %d; raise LimitNOFILE',
        files,
        most,
        limits.connections,
    )
    return dataclasses.replace(limits, connections=most)


def serve_local(
    application: Any, path: str, limits: Limits = LIMITS
) -> Serving:
    """Serve this node's processes: what waits for other sites, and what takes
    long, in lanes of its own.

    :raises ConfigurationInvalid: another agent runs, or the path is unusable
    """
    lanes = {
        '/fetch': FairThreadPool('fetch', limits.local_fetches),
        '/claim': FairThreadPool('claim', _CLAIM_THREADS),
        '/room': FairThreadPool('space', _WORK_THREADS),
        '/audit': FairThreadPool('maintenance', _WORK_THREADS),
    }
    lanes['/collect'] = lanes['/compact'] = lanes['/pins'] = lanes['/audit']
    lanes['/reach'] = lanes['/leave'] = FairThreadPool('sites', _CLAIM_THREADS)
    lanes['/holdings'] = lanes['/latest'] = lanes['/reach']
    tell = FairThreadPool('status', _TELL_THREADS)
    try:
        ownership.make_directory(os.path.dirname(path))
        _remove_stale(path)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        listener.bind(path)
        # Whoever may enter the folder may connect.
        os.chmod(path, 0o660)
        listener.listen(_BACKLOG)
    except OSError as error:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] agent_socket {path}: {error}'
        ) from error
    return Serving(
        Service(
            'local',
            application,
            lambda called: Route(
                lanes.get(called, tell), framing.REQUEST_MAXIMUM
            ),
            dataclasses.replace(
                limits, connections_per_site=limits.connections
            ),
        ),
        listener,
        {*lanes.values(), tell},
    )


def serve_metrics(
    application: Any, address: tuple[str, int], limits: Limits = LIMITS
) -> Serving:
    """Serve metrics to whoever asks.

    :raises ConfigurationInvalid: the address can't be bound
    """
    return _serve_openly(
        'metrics', application, _listen('metrics_listen', address), limits
    )


def serve_page(
    application: Any, address: tuple[str, int], limits: Limits = LIMITS
) -> Serving:
    """Serve the status page to whoever asks.

    :raises ConfigurationInvalid: the address can't be bound
    """
    # Behind a proxy all browsers have one address, so the bound of an address
    # is that of all.
    limits = dataclasses.replace(
        limits,
        handshakes_per_address=_PAGE_CONNECTIONS,
        connections=_PAGE_CONNECTIONS,
    )
    return _serve_openly(
        'page', application, _listen('status_listen', address), limits
    )


def _serve_openly(
    name: str, application: Any, listener: socket.socket, limits: Limits
) -> Serving:
    """Serve without TLS. Health checks wait for no other request."""
    lane, checks = (
        FairThreadPool(name, _TELL_THREADS),
        FairThreadPool('healthz', 1),
    )
    return Serving(
        Service(
            name,
            application,
            lambda path: Route(checks if path == '/healthz' else lane, 0),
            limits,
            idle=limits.request_timeout,
        ),
        listener,
        (lane, checks),
    )


def _remove_stale(path: str) -> None:
    """Remove the socket that an agent left behind; refuse a live one's."""
    if not os.path.exists(path):
        return
    probe = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        probe.connect(path)
    except OSError:
        os.unlink(path)
    else:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] agent_socket {path}: another agent serves it'
        )
    finally:
        probe.close()


class HintListener:
    """Takes the hints of this node's glance-api processes.

    :param hinted: called when records changed
    :param told: given each datagram; says whether it was anything else
    """

    def __init__(
        self,
        path: str,
        hinted: Callable[[], object],
        told: Callable[[bytes], bool],
    ):
        if os.path.exists(path):
            os.unlink(path)
        self._path = path
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(path)
        os.chmod(path, 0o660)
        self._hinted = hinted
        self._told = told
        self._stopped = False
        threading.Thread(target=self._run, name='hints', daemon=True).start()

    def _run(self) -> None:
        while True:
            try:
                datagram = self._socket.recv(16)
            except OSError:
                return
            if self._stopped:
                return
            if not self._told(datagram):
                self._hinted()

    def stop(self) -> None:
        self._stopped = True
        # Closing the socket alone does not wake a thread blocked in recv().
        with contextlib.suppress(OSError):  # already closed
            self._socket.shutdown(socket.SHUT_RD)
        self._socket.close()
        if os.path.exists(self._path):
            os.unlink(self._path)
