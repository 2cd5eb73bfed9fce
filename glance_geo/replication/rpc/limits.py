# SPDX-License-Identifier: Apache-2.0
"""Limits on the time and connections that a client or a peer can use, and
counters of the clients that exceeded them.
"""

import dataclasses
import ipaddress
import logging
import threading
from collections.abc import Callable
from typing import Any, Protocol

from glance_geo import logs
from glance_geo.core.status import Rejections, ServerStatus


@dataclasses.dataclass(frozen=True)
class MinimumRatePolicy:
    """The minimum transfer rate and the time limits of one RPC.

    A short total timeout would abort large transfers on slow links. An idle
    timeout would let a peer send one byte per second for ever. Instead, each
    byte earns the time that it would take at the minimum rate, and the credit
    is capped at the grace period.

    :ivar grace: seconds for which the transfer may stall
    :ivar min_rate: required long-term average, in bytes per second
    :ivar limit: maximum total duration in seconds
    """

    grace: float = 30.0
    min_rate: float = 1024.0
    limit: float = 21600.0

    def fixed_timeout(self, seconds: float) -> 'MinimumRatePolicy':
        """Return a policy with a fixed timeout, which transferred bytes do not
        extend.
        """
        return MinimumRatePolicy(seconds, float('inf'), seconds)

    def in_steps(self, length: int) -> 'MinimumRatePolicy':
        """Return a copy of this rate policy for data that is sent in blocks.

        Progress is visible only after each block, so a slow but acceptable
        transfer could appear stalled. The copy therefore tolerates a stall of
        at least twice the time that one block takes at the minimum rate.

        :param length: size of a block in bytes
        """
        return dataclasses.replace(
            self, grace=max(self.grace, 2 * length / self.min_rate)
        )


class TimeAllowance:
    """Tracks the time that a peer has left for an RPC under a minimum-rate
    policy.

    Only time spent waiting for the peer is deducted. Transferred bytes earn
    time back, up to the grace period.
    """

    def __init__(self, policy: MinimumRatePolicy):
        self._policy = policy
        self._credit = policy.grace
        self._total = policy.limit

    @property
    def left(self) -> float:
        """Seconds until the RPC times out unless more bytes are
        transferred.
        """
        return max(0.0, min(self._credit, self._total))

    def record_wait(self, seconds: float, nbytes: int = 0) -> None:
        """Deduct the seconds spent waiting, and credit the bytes transferred
        meanwhile.
        """
        self._total -= seconds
        self._credit = min(
            self._policy.grace,
            self._credit - seconds + nbytes / self._policy.min_rate,
        )


@dataclasses.dataclass(frozen=True)
class Limits:
    """Timeouts (in seconds), connection limits and thread counts of the
    agent's servers.

    :ivar handshake_timeout: time to complete the TLS handshake
    :ivar request_timeout: time for which a request may arrive more slowly than
        the minimum rate
    :ivar handshakes_per_address: concurrent handshakes from one IPv4 address
        or IPv6 /64 network; above the limit, the oldest is closed
    :ivar connections_per_site: above the limit, the oldest idle connection of
        the site is closed
    :ivar connections: connections from all sites together
    :ivar rpc_requests_per_site: concurrent requests from one site, counted
        separately for metadata and image data
    :ivar metadata_threads: threads that serve metadata to other sites
    :ivar data_threads: threads that serve image data to other sites
    :ivar local_fetches: local reads that can wait for remote data at once
    :ivar pace: minimum transfer rate and time limits, for incoming and
        outgoing RPCs
    """

    handshake_timeout: float = 10.0
    request_timeout: float = 20.0
    handshakes_per_address: int = 32
    connections_per_site: int = 32
    connections: int = 2000
    rpc_requests_per_site: int = 12
    metadata_threads: int = 8
    data_threads: int = 4
    local_fetches: int = 64
    pace: MinimumRatePolicy = MinimumRatePolicy()


def host_key(address: str) -> str:
    """Return the key under which connections from an IP address are counted.

    This is the address itself for IPv4 (also IPv4-mapped IPv6), and the /64
    network for IPv6, because one host usually owns a /64. Other strings are
    returned unchanged.
    """
    try:
        parsed = ipaddress.ip_address(address.partition('%')[0])
    except ValueError:
        return address
    if isinstance(parsed, ipaddress.IPv4Address):
        return address
    if parsed.ipv4_mapped is not None:
        return str(parsed.ipv4_mapped)
    return str(ipaddress.ip_network((parsed, 64), strict=False))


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

    Until a client presents a certificate, only its address is known. When a
    limit on such connections is reached, the oldest one is closed. A genuine
    node completes its handshake in a few round trips, so it can connect
    however many idle connections an attacker opens.

    Not thread-safe: use it only from the server's event loop.
    """

    def __init__(self, limits: Limits):
        self._limits = limits
        # Dictionaries serve as sets that keep the order of arrival.
        self._unauthenticated: dict[LimitedConnection, None] = {}
        self._by_client: dict[str, dict[LimitedConnection, None]] = {}
        self._count = 0

    def state(self) -> ServerStatus:
        """Return the number of open connections, in total and
        unauthenticated.
        """
        return ServerStatus(
            connections=self._count + len(self._unauthenticated),
            without_certificate=len(self._unauthenticated),
        )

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


LOG = logging.getLogger(__name__)

_QUIET_SECONDS = 60.0
# Limit the entries, so that a client with many addresses cannot exhaust
# memory.
_MAX_ENTRIES = 256
# A reason can quote a request. Without a limit of its own, one client could
# use up all entries, and so hide the names of later clients.
_MAX_REASONS_PER_CLIENT = 32
_OTHERS = 'others'


@dataclasses.dataclass
class _RejectionCount:
    count: int
    began: float
    last: float

    def is_ongoing(self, now: float) -> bool:
        return now - self.last < _QUIET_SECONDS


class RejectionCounters:
    """Counts and logs rejected connections or requests by client and reason.
    Thread-safe.

    A series of rejections is logged once when it begins and once when it ends.

    :param label: prefix of the log messages, such as ``Requests``
    :param clock: returns the time in seconds since 1970
    """

    def __init__(self, label: str, clock: Callable[[], float]):
        self._label = label
        self._clock = clock
        self._lock = threading.Lock()
        self._entries: dict[tuple[str, str], _RejectionCount] = {}
        self._incidents = logs.Incidents(LOG, clock)

    def _activity_name(self, client: str) -> str:
        return f'{self._label} from {client}'

    def note(self, client: str, reason: str) -> None:
        """Count one rejection, and log it unless it repeats a recent one.

        :param client: a site name or an IP address
        """
        now = self._clock()
        with self._lock:
            key = self._key_for(client, reason)
            entry = self._entries.setdefault(key, _RejectionCount(0, now, now))
            if not entry.is_ongoing(now):
                entry.began = now
            entry.count += 1
            entry.last = now
        self._incidents.failed(
            self._activity_name(key[0]), f'rejected or disconnected: {reason}'
        )

    def _key_for(self, client: str, reason: str) -> tuple[str, str]:
        """Return the entry that counts a rejection. Requires the lock."""
        if (client, reason) in self._entries:
            return client, reason
        if len(self._entries) >= _MAX_ENTRIES:
            client = _OTHERS
        reasons = [text for name, text in self._entries if name == client]
        if reason in reasons or len(reasons) < _MAX_REASONS_PER_CLIENT:
            return client, reason
        return client, 'various reasons'

    def log_ended(self) -> None:
        """Log the recovery of each client that has had no rejection for 60
        seconds.
        """
        now = self._clock()
        with self._lock:
            ongoing = {
                client
                for (client, _), entry in self._entries.items()
                if entry.is_ongoing(now)
            }
            recovered = {client for client, _ in self._entries} - ongoing
        for client in recovered:
            self._incidents.succeeded(self._activity_name(client))

    def state(self) -> list[Rejections]:
        """Return the rejections by client and reason, most recent first."""
        now = self._clock()
        with self._lock:
            entry = sorted(
                self._entries.items(), key=lambda item: -item[1].last
            )
            return [
                Rejections(
                    client=client,
                    reason=reason,
                    count=entry.count,
                    since=int(entry.began),
                    last=int(entry.last),
                    ongoing=entry.is_ongoing(now),
                )
                for (client, reason), entry in entry
            ]
