# SPDX-License-Identifier: Apache-2.0
"""Checks that Redis servers are configured to persist acknowledged writes.

The check runs when the backend is opened and periodically before writes,
because settings can change at runtime and a failover can promote a differently
configured node.
"""

import threading
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import redis.exceptions

from glance_geo.core import errors

#: The required value of each Redis setting.
SETTINGS = {
    'appendonly': 'yes',
    'appendfsync': 'always',
    'no-appendfsync-on-rewrite': 'no',
    'maxmemory-policy': 'noeviction',
}
#: The required status of the append-only file, as reported by INFO.
STATES = {'aof_last_write_status': 'ok', 'aof_last_bgrewrite_status': 'ok'}
ALLOWABLE = (*SETTINGS, *STATES)
#: Checks that ``allow_nondurable=true`` waives; they risk only the latest
#: writes.
LAST_WRITES = frozenset(ALLOWABLE) - {'maxmemory-policy'}
_REMEDIES = {
    'aof_last_write_status': 'check the Redis log and free disk space on '
    'that node',
    'aof_last_bgrewrite_status': 'check the Redis log, then run BGREWRITEAOF',
}

CHECK_SECONDS = 5.0
"""Seconds after a check until the next write triggers another check."""
_RECHECK_SECONDS = 1.0


class RedisNotDurable(errors.BackendUnavailable):
    """A write was rejected because Redis could lose acknowledged writes."""


class DurabilityFault(NamedTuple):
    """A setting or state that could make a Redis node lose acknowledged
    writes.

    :ivar name: the name of the setting or INFO field
    :ivar value: its actual value; None if it cannot be read, for the reason in
        ``detail``
    """

    node: str
    name: str
    value: str | None
    detail: str = ''

    def __str__(self) -> str:
        if self.name == 'role':
            return (
                f'node {self.node} is a replica (role {self.value}) and '
                "would lose writes: put the master's address in the URL"
            )
        if self.value is None:
            return (
                f'cannot read {self.name} from node {self.node} '
                f'({self.detail})'
            )
        remedy = _REMEDIES.get(self.name) or (
            f'set "{self.name} {SETTINGS[self.name]}" there, by CONFIG SET '
            'and in its configuration file'
        )
        return f'node {self.node} has {self.name} {self.value}: {remedy}'


def read(client: Any) -> dict[str, str]:
    """Return a Redis node's role and its persistence settings and status.

    If the node rejects INFO or CONFIG GET, the key ``error`` holds the reason.

    :raises RedisError: the node does not respond
    """
    settings: dict[str, str] = {}
    try:
        info = client.info()
        settings.update(
            {
                name: str(info[name])
                for name in (*STATES, 'role')
                if name in info
            }
        )
        if 'maxmemory_policy' in info:
            settings['maxmemory-policy'] = str(info['maxmemory_policy'])
        if 'aof_enabled' in info:
            settings['appendonly'] = 'yes' if info['aof_enabled'] else 'no'
    except redis.exceptions.ResponseError as error:
        settings['error'] = str(error)
    try:
        for pattern in ('*append*', 'maxmemory-policy'):
            settings.update(client.config_get(pattern))
    except redis.exceptions.ResponseError as error:
        settings['error'] = str(error)
    return settings


def faults(
    node: str, settings: Mapping[str, str], writable: bool
) -> list[DurabilityFault]:
    """List the reasons why a Redis node could lose acknowledged writes.

    :param node: the node's address, for messages
    :param settings: the node's role and persistence settings and status, by
        their names in INFO and CONFIG GET
    :param writable: the node receives writes, so it must be a master
    """
    problems = [
        DurabilityFault(
            node,
            name,
            settings.get(name),
            settings.get('error', 'not reported'),
        )
        for name, required in {**SETTINGS, **STATES}.items()
        if settings.get(name) != required
    ]
    if writable and settings.get('role', 'master') != 'master':
        problems.append(DurabilityFault(node, 'role', settings['role']))
    return problems


class DurabilityMonitor:
    """Periodically checks Redis durability, and rejects writes while it fails.

    :param find_faults: returns the current problems of all nodes
    :param name: the Redis address, for messages
    :param allowed: names of the settings and states whose problems are
        accepted
    """

    def __init__(
        self,
        find_faults: Callable[[], Iterable[DurabilityFault]],
        name: str,
        allowed: frozenset[str],
    ):
        self._find_faults = find_faults
        self._name = name
        self._allowed = allowed
        self._lock = threading.Lock()
        self._next = 0.0
        self._refusal: str | None = None

    def invalidate(self) -> None:
        """Force a check before the next write, for example after a
        failover.
        """
        self._next = 0.0

    def check(self) -> bool:
        """Check now whether any Redis node could lose acknowledged writes.

        :returns: True if none could; False if one could, but the operator has
            accepted that risk in the configuration
        :raises RedisNotDurable: a node could lose writes for a reason that the
            operator has not accepted
        :raises BackendUnavailable: the server does not respond
        """
        with self._lock:
            return self._check()

    def _check(self) -> bool:
        problems = list(self._find_faults())
        disallowed = [
            fault for fault in problems if fault.name not in self._allowed
        ]
        self._refusal = self._text(disallowed) if disallowed else None
        self._next = time.monotonic() + (
            _RECHECK_SECONDS if disallowed else CHECK_SECONDS
        )
        self.raise_if_unsafe()
        return not problems

    def before_write(self) -> None:
        """Reject an upcoming write if Redis could lose it.

        The servers' persistence settings are checked again if the last check
        is out of date.

        :raises RedisNotDurable: a node could lose writes for a reason that the
            operator has not accepted in the configuration
        :raises BackendUnavailable: the server does not respond
        """
        if time.monotonic() >= self._next:
            with self._lock:
                if time.monotonic() >= self._next:
                    self._check()
        self.raise_if_unsafe()

    def raise_if_unsafe(self) -> None:
        """Raise an error if the last check found that Redis could lose writes.

        This method does not contact the servers.

        :raises RedisNotDurable: the check found a risk that the operator has
            not accepted in the configuration
        """
        if self._refusal is not None:
            raise RedisNotDurable(self._refusal)

    def _text(self, disallowed: Iterable[DurabilityFault]) -> str:
        names = sorted({fault.name for fault in disallowed} & set(ALLOWABLE))
        allow = (
            f'; or accept the loss with ?allow_nondurable={",".join(names)}'
            if names
            else ''
        )
        return (
            f'Redis at {self._name} may lose writes that it '
            f'acknowledged: {"; ".join(map(str, disallowed))}{allow}'
        )
