# SPDX-License-Identifier: Apache-2.0
"""Limits the number of connections per address, per site and in total.

Until a client presents a certificate, only its address is known. When a limit
on such connections is reached, the oldest one is closed. A genuine node
completes its handshake in a few round trips, so it can connect however many
idle connections an attacker opens.
"""

from collections.abc import Callable
from typing import Any, Protocol

from glance_geo.replication.rpc.limits import Limits

TOO_MANY_UNAUTHENTICATED = 'too many unauthenticated connections'
TOO_MANY_FROM_SITE = 'too many connections from one site'
TOO_MANY_CONNECTIONS = 'too many connections'


class LimitedConnection(Protocol):
    """The view of a connection that the connection limiter needs.

    :ivar client: the client's site name, or its address until it is
        authenticated
    :ivar busy: whether a request is in progress
    """

    address: str
    client: str
    busy: bool

    def abort(self, reason: str) -> None:
        """Close the connection, and record the reason for rejecting it."""


class ConnectionLimiter:
    """Enforces one server's connection limits by closing excess connections.

    Not thread-safe: use it only from the server's event loop.
    """

    def __init__(self, limits: Limits):
        self._limits = limits
        # Dictionaries serve as sets that keep the order of arrival.
        self._unauthenticated: dict[LimitedConnection, None] = {}
        self._by_client: dict[str, dict[LimitedConnection, None]] = {}
        self._count = 0

    def state(self) -> dict[str, int]:
        """Return the number of open connections, in total and
        unauthenticated.
        """
        return {
            'connections': self._count + len(self._unauthenticated),
            'without_certificate': len(self._unauthenticated),
        }

    def add_unauthenticated(self, connection: LimitedConnection) -> None:
        """Register a new connection that has not yet presented a certificate.

        If there are too many such connections from its address or in total,
        the oldest is closed.
        """
        same_address = [
            other
            for other in self._unauthenticated
            if other.address == connection.address
        ]
        if len(same_address) >= self._limits.handshakes_per_address:
            same_address[0].abort(TOO_MANY_UNAUTHENTICATED)
        elif len(self._unauthenticated) >= max(
            self._limits.handshakes_per_address, self._limits.connections // 4
        ):
            next(iter(self._unauthenticated)).abort(TOO_MANY_UNAUTHENTICATED)
        self._unauthenticated[connection] = None

    def admit_authenticated(self, connection: LimitedConnection) -> bool:
        """Apply the per-site and total limits to a newly authenticated
        connection.

        At a limit, an idle connection is closed instead if there is one.

        :returns: False if this connection was rejected and closed
        """
        self._unauthenticated.pop(connection, None)
        same_site = self._by_client.get(connection.client, {})
        all_connections = (
            other
            for connections in self._by_client.values()
            for other in connections
        )
        if len(same_site) >= self._limits.connections_per_site:
            return self._replace_idle(
                connection, same_site.__iter__, TOO_MANY_FROM_SITE
            )
        if self._count >= self._limits.connections:
            return self._replace_idle(
                connection, lambda: all_connections, TOO_MANY_CONNECTIONS
            )
        return self._admit(connection)

    def _replace_idle(
        self,
        connection: LimitedConnection,
        others: Callable[..., Any],
        reason: str,
    ) -> bool:
        """Close an idle connection to admit a new one, or else close the new
        one.
        """
        idle = next((other for other in others() if not other.busy), None)
        (idle or connection).abort(reason)
        return idle is not None and self._admit(connection)

    def _admit(self, connection: LimitedConnection) -> bool:
        self._by_client.setdefault(connection.client, {})[connection] = None
        self._count += 1
        return True

    def remove(self, connection: LimitedConnection) -> None:
        """Unregister a closed connection. Safe to call again."""
        self._unauthenticated.pop(connection, None)
        connections = self._by_client.get(connection.client, {})
        if connection in connections:
            del connections[connection]
            self._count -= 1
            if not connections:
                del self._by_client[connection.client]
