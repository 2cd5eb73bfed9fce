# SPDX-License-Identifier: Apache-2.0
"""What a site set aside, for people to decide on.

With peer, key and reason: what a peer sent and this site does not take in;
what was damaged here before something readable took its place; what an audit
removed. Each stays until somebody looks at it (``review``).
"""

import hashlib
import logging
from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images.replica_reports import shorten
from glance_geo.core.interfaces.backend import Entry, MetadataBackend, Term
from glance_geo.core.records.quarantine import (
    REFUSED,
    TAKEN_OUT,
    QuarantineEntry,
)
from glance_geo.db.records import index_terms
from glance_geo.db.records.local_state import Notes, unpack, wall_ms

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_SHOWN = 1024
_LONGEST = 64 * 1024 * 1024
_LONGEST_OF_PEERS = 256 * 1024
_MAXIMUM = 1000
"""So many things are kept of one peer: it must not fill the disk."""
HOLD_MS = 60_000
"""How long a rejected record holds back the version vector, so that another
peer can deliver a valid copy. After that, anti-entropy would find such a copy.
Without a limit, every later write would be sent again at every sync."""
_TAKEN_MAXIMUM = 100
"""So many of the values that made way are kept: users must not fill it."""


def _found_by(id: str, what: str, peer: str | None) -> tuple[Term, ...]:
    return (
        Term(index_terms.ASIDE, id.encode()),
        Term(index_terms.aside_index(what, peer), id.encode()),
    )


def _is_awaited(note: Mapping[str, Any]) -> bool:
    if note.get('passed'):
        return False
    return 'at' not in note or abs(wall_ms() - note['at']) < HOLD_MS


class SetAside:
    """The part of a site's notes that people look at."""

    def __init__(self, engine: MetadataBackend, site: str, notes: Notes):
        self._engine = engine
        self._site = site
        self._notes = notes

    def keep(
        self,
        what: str,
        key: str,
        why: str,
        value: bytes,
        peer: str | None = None,
    ) -> bool:
        """Keep something for people to look at; may be repeated.

        :returns: whether replication should still wait for the record; False
            once it was discarded or has been kept for ``HOLD_MS``
        """
        id = hashlib.blake2b(
            f'{what} {peer} {key} '.encode() + value, digest_size=6
        ).hexdigest()
        here = self._engine.get(self._notes.key(f'aside/{id}'))
        if here is not None:
            return _is_awaited(self._notes.opened('aside', here))
        if peer:
            kept = self._engine.scan(
                index_terms.aside_index(what, peer), limit=_MAXIMUM
            )
            if len(kept) >= _MAXIMUM:
                # This record has no entry, so an earlier one gives the time.
                earlier = kept[0][1].rpartition('/')[2]
                return _is_awaited(self._notes.get(f'aside/{earlier}'))
        # Status has all of them; a peer may send very many.
        INCIDENTS.failed(
            f'Set aside at site {self._site}'
            + (f', from site {peer}' if peer else ''),
            f'{shorten(key)}: {shorten(why)}',
            logging.ERROR,
        )
        longest = _LONGEST_OF_PEERS if what == REFUSED else _LONGEST
        self._notes.change(
            f'aside/{id}',
            lambda present: (
                present
                or {
                    'what': what,
                    'peer': peer,
                    'key': key[:_SHOWN],
                    'why': why[:_SHOWN],
                    'at': wall_ms(),
                    'value': value if len(value) <= longest else None,
                }
            ),
            _found_by(id, what, peer),
        )
        return True

    def terms(self, key: str, entry: Entry) -> tuple[Term, ...] | None:
        """Return the terms of what a site keeps for itself; None, where it
        can't be read, or is another site's."""
        name = key.removeprefix(self._notes.key(''))
        if name == key:
            return None
        if not name.startswith('aside/'):
            return ()
        try:
            found = unpack(entry.values[0])
            return (
                ()
                if found.get('passed')
                else _found_by(
                    name.removeprefix('aside/'), found['what'], found['peer']
                )
            )
        except (errors.RecordCorrupt, LookupError):
            return None

    def quarantine_pruned(self, key: str, why: str, value: bytes) -> None:
        """Keep what made a record too large. Of very many the oldest go."""
        kept = [
            found
            for _, place in self._engine.scan(
                index_terms.aside_index(TAKEN_OUT, None)
            )
            if (found := self.get(place.rpartition('/')[2]))
        ]
        kept.sort(key=lambda found: found.at)
        for found in kept[: max(0, len(kept) - _TAKEN_MAXIMUM + 1)]:
            LOG.warning(
                '%s, taken out of %s, is kept no longer', found.id, found.key
            )
            self.pass_over(found)
        self.keep(TAKEN_OUT, key, why, value)

    def all(self, limit: int | None = None) -> Iterator[QuarantineEntry]:
        """Yield what is set aside and nobody has passed over."""
        for _, key in self._engine.scan(index_terms.ASIDE, limit=limit):
            found = self.get(key.rpartition('/')[2])
            if found is not None:
                yield found

    def get(self, id: str) -> QuarantineEntry | None:
        """Return what is set aside under an id."""
        found: Mapping = self._notes.get(f'aside/{id}')
        return (
            None
            if not found or found.get('passed')
            else QuarantineEntry(
                id,
                *(
                    found[name]
                    for name in ('what', 'peer', 'key', 'why', 'at', 'value')
                ),
            )
        )

    def pass_over(self, found: QuarantineEntry) -> None:
        """Let go of something that was set aside. What a peer sent may come
        again: that it does is not held against it."""
        if found.kind != REFUSED:
            self._engine.delete(self._notes.key(f'aside/{found.id}'))
            return
        self._notes.change(
            f'aside/{found.id}',
            lambda present: {**present, 'passed': True, 'value': None},
        )
