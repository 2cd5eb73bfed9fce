# SPDX-License-Identifier: Apache-2.0
"""Delivers encoded requests to other nodes, over HTTPS.

``PeerClient`` uses only the ``Transport`` interface, so a simulation can
replace the sockets.
"""

import contextlib
import socket
import ssl
import threading
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, Protocol

from glance_geo.replication.pki.tls import TLS, explain_error, is_superseded
from glance_geo.replication.rpc.http_client import Connection, HTTPClient
from glance_geo.replication.rpc.http_client import (
    TransportClosed as TransportClosed,
)
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.messages import PeerPool, PeerRoute

_CONNECTIONS = {PeerPool.METADATA: 4, PeerPool.DATA: 48}
_QUEUE_SECONDS = 60.0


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
        self._tls = tls
        self._client = HTTPClient(self._connect, timeout, pace)
        self._slots = {
            pool: threading.Semaphore(connections)
            for pool, connections in _CONNECTIONS.items()
        }

    def _connect(self, address: str, timeout: float) -> Connection:
        host, _, port = address.rpartition(':')
        host = host.strip('[]')
        try:
            plain = socket.create_connection((host, int(port)), timeout)
        except UnicodeError as error:
            raise ConnectionError('the host name is invalid') from error
        with plain:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # This takes over the descriptor. The socket's timeout applies to
            # the entire handshake.
            sock = self._tls.wrap_socket(plain, server_hostname=host)
        return Connection(
            sock, sock.getpeercert(), lambda: is_superseded(sock)
        )

    @contextlib.contextmanager
    def post(
        self, address: str, route: PeerRoute[Any, Any], body: bytes
    ) -> Iterator[RawResponse]:
        slots = self._slots[route.pool]
        if not slots.acquire(timeout=_QUEUE_SECONDS):
            raise TimeoutError('timed out waiting for a free connection')
        try:
            with self._client.post(
                address, route.path, body, route.pool
            ) as exchange:
                yield RawResponse(
                    exchange.response.status,
                    exchange.connection.certificate,
                    exchange.response.getheader('date'),
                    exchange.rtt,
                    exchange.pieces(),
                )
        except ssl.SSLError as error:
            raise ConnectionError(explain_error(error)) from error
        finally:
            slots.release()

    def close(self) -> None:
        self._client.close()
