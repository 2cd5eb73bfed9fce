# SPDX-License-Identifier: Apache-2.0
"""The undo log, in which a core site keeps the values that edge sites replace.

The log is local to the site, and is ordered by the site's own clock. The
entries of one node keep their order even if that clock is set back.
"""

import threading
import uuid
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend, Term
from glance_geo.core.interfaces.records import ObservedClock, RecordUndoLog
from glance_geo.core.records.observed_time import START_US
from glance_geo.core.records.record import Sibling, Siblings
from glance_geo.core.records.revert import FieldChange, SiteChange, UndoEntry
from glance_geo.db.records.local_state import LocalStateStore

_INDEX = 'undo'
_PREFIX = 'undo/'
_BATCH = 200


def _pack(values: Siblings) -> list[Any]:
    return [[*dot, value.hlc, value.data] for dot, value in values.items()]


def _unpack(rows: list[Any]) -> Siblings:
    return {
        (name, counter): Sibling(hlc, data)
        for name, counter, hlc, data in rows
    }


def _position(site: str, at_us: int) -> str:
    return f'{site}/{max(0, at_us):016x}'


def _time_of(id: str) -> int:
    return int(id.partition('/')[2].partition('-')[0], 16)


class UndoLog(RecordUndoLog):
    """Stores each entry as a local document named ``undo/SITE/TIME-NONCE``."""

    def __init__(
        self,
        backend: MetadataBackend,
        local_state: LocalStateStore,
        observed: ObservedClock,
    ):
        self._observed = observed
        self._backend = backend
        self._local_state = local_state
        self._lock = threading.Lock()
        self._last_us: dict[str, int] = {}

    def append(
        self, site: str, key: str, change: SiteChange, now_us: int
    ) -> None:
        """Log a site's change to the record ``key``, before it is stored."""
        # In another order, a revert would restore the site's own values.
        with self._lock:
            last_us = self._last_us.get(site) or self._stored_end(site, now_us)
            next_us = self._last_us[site] = max(now_us, last_us + 1)
        id = f'{_position(site, next_us)}-{uuid.uuid4().hex[:8]}'
        document = {
            'key': key,
            'at': now_us,
            'observed': self._observed.read().count_us,
            'created': change.is_creation,
            'fields': {
                name: [_pack(added), _pack(removed)]
                for name, (added, removed) in change.fields.items()
            },
        }
        self._local_state.change(
            _PREFIX + id,
            lambda present: document,
            (Term(_INDEX, id.encode()),),
        )

    def _stored_end(self, site: str, now_us: int) -> int:
        """Return the time in the last ID from ``now_us`` onwards, or 0."""
        try:
            ids = self._ids(_position(site, now_us), f'{site}/~')
            return max(map(_time_of, ids), default=0)
        except errors.BackendUnavailable:
            # A partitioned Riak cluster accepts writes but no index queries.
            return 0

    def terms(self, key: str) -> tuple[Term, ...]:
        """Return the index terms of a backend key, if it is a log entry."""
        id = key.removeprefix(self._local_state.key(_PREFIX))
        return () if id == key else (Term(_INDEX, id.encode()),)

    def _ids(self, start: str, stop: str) -> Iterator[str]:
        position = start.encode()
        while page := self._backend.scan(
            _INDEX, position, stop.encode(), False, _BATCH
        ):
            yield from (term.decode() for term, _ in page)
            position = page[-1][0] + b'\0'

    def find(self, site: str, since_us: int) -> Mapping[str, Sequence[str]]:
        by_key: dict[str, list[str]] = {}
        for id in self._ids(_position(site, since_us), f'{site}/~'):
            if (entry := self.get(id)) and entry.at_us >= since_us:
                by_key.setdefault(entry.key, []).append(id)
        return by_key

    def get(self, id: str) -> UndoEntry | None:
        document = self._local_state.get(_PREFIX + id)
        if not document:
            return None
        fields = {
            name: FieldChange(*map(_unpack, values))
            for name, values in document['fields'].items()
        }
        change = SiteChange(document['created'], fields)
        return UndoEntry(document['key'], document['at'], change)

    def discard(self, id: str) -> None:
        self._backend.delete(self._local_state.key(_PREFIX + id))

    def expire(self, age_us: int) -> None:
        position = b''
        while first := self._backend.scan(_INDEX, position, None, False, 1):
            site = first[0][0].decode().partition('/')[0]
            for id in self._ids(f'{site}/', f'{site}/~'):
                document = self._local_state.get(_PREFIX + id)
                began_us = document.get('observed', START_US)
                if self._observed.read().count_us - began_us <= age_us:
                    break
                self.discard(id)
            position = f'{site}/~'.encode()
