# SPDX-License-Identifier: Apache-2.0
"""Whether the nodes of a Redis keep what they acknowledge.

Read when the engine is opened, and again before writes: an operator may
change a setting while the server runs, and a failover may end at a node that
is configured otherwise.
"""

import threading
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import redis.exceptions

from glance_geo.core import errors

#: What a setting must be.
SETTINGS = {
    'appendonly': 'yes',
    'appendfsync': 'always',
    'no-appendfsync-on-rewrite': 'no',
    'maxmemory-policy': 'noeviction',
}
#: What the server must say of its log.
STATES = {'aof_last_write_status': 'ok', 'aof_last_bgrewrite_status': 'ok'}
ALLOWABLE = (*SETTINGS, *STATES)
#: What ``allow_nondurable=true`` accepts: the loss of what was written last.
LAST_WRITES = frozenset(ALLOWABLE) - {'maxmemory-policy'}
_AFTER = {
    'aof_last_write_status': 'see its log, and free its disk',
    'aof_last_bgrewrite_status': 'see its log, then run BGREWRITEAOF',
}

CHECK_SECONDS = 5.0
"""A change is noticed by the first write so long after the last check."""
_AGAIN_SECONDS = 1.0


class NotKept(errors.BackendUnavailable):
    """The server may lose what it acknowledges; nothing is written to it."""


class Fault(NamedTuple):
    """Why a node may lose what it acknowledged.

    :ivar value: None: it can't be read, for the reason in ``detail``
    """

    node: str
    name: str
    value: str | None
    detail: str = ''

    def __str__(self) -> str:
        if self.name == 'role':
            return (
                f'node {self.node} is a replica (role {self.value}) and '
                'loses what is written to it: name the master'
            )
        if self.value is None:
            return (
                f'node {self.node} does not let us read {self.name} '
                f'({self.detail})'
            )
        after = _AFTER.get(self.name) or (
            f'set "{self.name} {SETTINGS[self.name]}" there, by CONFIG SET '
            'and in its configuration file'
        )
        return f'node {self.node} has {self.name} {self.value}: {after}'


def read(client: Any) -> dict[str, str]:
    """Return what a node tells of itself; ``error`` holds what it refused.

    :raises RedisError: it does not answer
    """
    found: dict[str, str] = {}
    try:
        info = client.info()
        found.update(
            {
                name: str(info[name])
                for name in (*STATES, 'role')
                if name in info
            }
        )
        if 'maxmemory_policy' in info:
            found['maxmemory-policy'] = str(info['maxmemory_policy'])
        if 'aof_enabled' in info:
            found['appendonly'] = 'yes' if info['aof_enabled'] else 'no'
    except redis.exceptions.ResponseError as error:
        found['error'] = str(error)
    try:
        for pattern in ('*append*', 'maxmemory-policy'):
            found.update(client.config_get(pattern))
    except redis.exceptions.ResponseError as error:
        found['error'] = str(error)
    return found


def faults(node: str, told: Mapping[str, str], writable: bool) -> list[Fault]:
    """Return why a node that told this may lose what it acknowledged.

    :param writable: it is where writes go
    """
    found = [
        Fault(node, name, told.get(name), told.get('error', 'not told'))
        for name, wanted in {**SETTINGS, **STATES}.items()
        if told.get(name) != wanted
    ]
    if writable and told.get('role', 'master') != 'master':
        found.append(Fault(node, 'role', told['role']))
    return found


class Watch:
    """What one process knows of a Redis' durability, and since when.

    :param look: returns the faults of all nodes now
    :param allowed: names of settings and states whose faults are accepted
    """

    def __init__(
        self,
        look: Callable[[], Iterable[Fault]],
        name: str,
        allowed: frozenset[str],
    ):
        self._look = look
        self._name = name
        self._allowed = allowed
        self._lock = threading.Lock()
        self._next = 0.0
        self._refusal: str | None = None

    def doubt(self) -> None:
        """Look again before the next write: it may be another server."""
        self._next = 0.0

    def check(self) -> bool:
        """Look now.

        :returns: whether nothing at all is wrong, not even what is allowed
        :raises NotKept: writes may be lost, in a way that nobody allowed
        :raises EngineUnavailable: the server does not answer
        """
        with self._lock:
            return self._check()

    def _check(self) -> bool:
        found = list(self._look())
        wrong = [fault for fault in found if fault.name not in self._allowed]
        self._refusal = self._text(wrong) if wrong else None
        self._next = time.monotonic() + (
            _AGAIN_SECONDS if wrong else CHECK_SECONDS
        )
        self.refuse()
        return not found

    def before_write(self) -> None:
        """Look, if the last look was long ago; refuse what may be lost.

        :raises NotKept, EngineUnavailable: as ``check``
        """
        if time.monotonic() >= self._next:
            with self._lock:
                if time.monotonic() >= self._next:
                    self._check()
        self.refuse()

    def refuse(self) -> None:
        if self._refusal is not None:
            raise NotKept(self._refusal)

    def _text(self, wrong: Iterable[Fault]) -> str:
        names = sorted({fault.name for fault in wrong} & set(ALLOWABLE))
        allow = (
            f'; or accept the loss with ?allow_nondurable={",".join(names)}'
            if names
            else ''
        )
        return (
            f'Redis at {self._name} may lose writes that it '
            f'acknowledged: {"; ".join(map(str, wrong))}{allow}'
        )
