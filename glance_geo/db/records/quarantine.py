# SPDX-License-Identifier: Apache-2.0
"""The quarantine: values that a site keeps for an operator to inspect.

It holds records rejected from peers, corrupt values that were replaced, and
records that an audit removed, each with its peer, key and reason. Operators
manage the entries with the ``quarantine`` commands.
"""

import hashlib
import logging
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.interfaces.backend import (
    Entry,
    MetadataBackend,
    Term,
    Trait,
)
from glance_geo.core.records import codec, digests, validation
from glance_geo.core.records.quarantine import (
    FROM_PEERS,
    PRUNED,
    REFUSED,
    QuarantineEntry,
)
from glance_geo.core.records.record import Context, includes
from glance_geo.core.user_messages import describe_record, shorten
from glance_geo.db.records import index_terms
from glance_geo.db.records.local_state import LocalStateStore, unpack, wall_ms

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_MAX_TEXT_LENGTH = 1024
_MAX_VALUE_BYTES = 64 * 1024 * 1024
_MAX_PEER_VALUE_BYTES = 256 * 1024
_USED = 'quarantine'
"""Name of the local document that exists once a record was quarantined."""
_MAXIMUM = 1000
"""Maximum entries per peer and category, so that a peer cannot fill the disk.
"""
HOLD_MS = 60_000
"""How long a rejected record holds back the version vector, so that another
peer can deliver a valid copy. After that, only the record itself is requested
again. Otherwise every later write would be sent again at every sync."""
_MAX_CONTENTS = 8
"""How many rejected states of one record an entry recognizes."""
_MAX_PRUNED_ENTRIES = 100
"""Maximum entries for pruned values, so that users cannot fill the disk."""


def _index_terms(id: str, kind: str, peer: str | None) -> tuple[Term, ...]:
    return (
        Term(index_terms.QUARANTINE, id.encode()),
        Term(index_terms.quarantine_index(kind, peer), id.encode()),
    )


def _identify(
    key: str, reason: str, value: bytes, peer: str | None
) -> tuple[bytes, bytes]:
    """Return what a quarantine entry is about, and a digest of its content.

    Neither depends on a record's signatures, which change whenever it is sent,
    or on the peer that relays it.
    """
    if peer is None:
        return f'None {key} '.encode() + value, b''
    try:
        record = codec.decode(value)
    except errors.UNREADABLE_RECORD:
        return f'{peer} {key} {reason if value else ""}'.encode(), b''
    # A copy in a newer format needs another remedy: an upgrade.
    return f'{key} {bool(record.sealed)}'.encode(), digests.digest(record)


def _is_awaited(document: Mapping[str, Any]) -> bool:
    if document.get('passed'):
        return False
    return 'at' not in document or abs(wall_ms() - document['at']) < HOLD_MS


class QuarantineStore:
    """Keeps rejected, corrupt and removed records for operators to inspect.

    The entries are stored at one site and are not replicated.

    :param seen_at: returns the version vector of the local record at a key
    """

    def __init__(
        self,
        backend: MetadataBackend,
        site: str,
        local_state: LocalStateStore,
        seen_at: Callable[[str], Context],
    ):
        self._seen_at = seen_at
        self._backend = backend
        self._site = site
        self._local_state = local_state
        self._is_shared = Trait.REPLICATES in backend.traits

    def add(
        self,
        kind: str,
        key: str,
        reason: str,
        value: bytes,
        peer: str | None = None,
    ) -> bool:
        """Quarantine a record's data for an operator to inspect. Idempotent.

        A record from peers has one entry, which keeps the first copy. Once the
        entry is discarded or resolved, only new content opens it again.

        :param kind: category of the entry, such as ``REFUSED`` (a peer's
            record failed validation) or ``DAMAGED`` (a local record was
            unreadable)
        :param key: the record's key
        :param reason: explanation for the operator
        :param value: the encoded record
        :param peer: the site that sent the record, if any
        :returns: True if replication should not yet treat the record as
            received, so that another peer can deliver a valid copy; False once
            the entry was discarded or has been kept for a minute (``HOLD_MS``)
        """
        subject, content = _identify(key, reason, value, peer)
        id = hashlib.blake2b(
            f'{kind} '.encode() + subject, digest_size=6
        ).hexdigest()
        existing = self._local_state.get(f'aside/{id}')
        known = existing.get('contents', [b''])
        if existing and (content in known or self._is_pending(self.get(id))):
            return _is_awaited(existing)
        if peer:
            entries = self._backend.scan(
                index_terms.quarantine_index(kind, peer), limit=_MAXIMUM
            )
            if len(entries) >= _MAXIMUM:
                # This record has no entry, so an earlier one gives the time.
                earlier = entries[0][1].rpartition('/')[2]
                return _is_awaited(self._local_state.get(f'aside/{earlier}'))
        # Rate-limit the log: a peer can send many, and the status lists them
        # all.
        INCIDENTS.failed(
            f'Record quarantined at site {self._site}'
            + (f', from site {peer}' if peer else ''),
            f'{shorten(describe_record(key))}: {shorten(reason)}',
            logging.ERROR,
        )
        max_bytes = (
            _MAX_PEER_VALUE_BYTES if kind in FROM_PEERS else _MAX_VALUE_BYTES
        )
        if self._is_shared:
            self._local_state.change(_USED, lambda present: {'used': True})
        self._local_state.change(
            f'aside/{id}',
            lambda present: {
                'what': kind,
                'peer': peer,
                'key': key[:_MAX_TEXT_LENGTH],
                'why': reason[:_MAX_TEXT_LENGTH],
                'at': wall_ms(),
                'value': value if len(value) <= max_bytes else None,
                'contents': [content, *known][:_MAX_CONTENTS],
            },
            _index_terms(id, kind, peer),
        )
        return True

    def terms(self, key: str, entry: Entry) -> tuple[Term, ...] | None:
        """Return the secondary index values that should list a ``local/`` key.

        Such keys hold a site's unreplicated data. Among them, only quarantine
        entries that have not been discarded are indexed.

        :param entry: the backend entry that is stored at ``key``
        :returns: None if the entry is unreadable or belongs to another site
        """
        name = key.removeprefix(self._local_state.key(''))
        if name == key:
            return None
        if not name.startswith('aside/'):
            return ()
        try:
            document = unpack(entry.values[0])
            return (
                ()
                if document.get('passed')
                else _index_terms(
                    name.removeprefix('aside/'),
                    document['what'],
                    document['peer'],
                )
            )
        except (errors.RecordCorrupt, LookupError):
            return None

    def add_pruned(self, key: str, reason: str, value: bytes) -> None:
        """Quarantine values that were removed to shrink an oversized record.

        The oldest such entries are discarded when there are too many.
        """
        entries = [
            entry
            for _, entry_key in self._backend.scan(
                index_terms.quarantine_index(PRUNED, None)
            )
            if (entry := self.get(entry_key.rpartition('/')[2]))
        ]
        entries.sort(key=lambda entry: entry.at)
        for entry in entries[: max(0, len(entries) - _MAX_PRUNED_ENTRIES + 1)]:
            LOG.warning(
                'Discarding old quarantine entry %s (values pruned from '
                '%s): too many entries',
                entry.id,
                describe_record(entry.key),
            )
            self.discard(entry)
        self.add(PRUNED, key, reason, value)

    def pending(self, limit: int | None = None) -> Iterator[QuarantineEntry]:
        """Yield the quarantine entries that await an operator's decision.

        A rejected record is omitted if a valid copy has since been received.
        """
        # Each status report calls this method, and an index query of a shared
        # backend involves the database nodes of all sites.
        if self._is_shared and not self._local_state.get(_USED):
            return
        yield from filter(self._is_pending, self.all(limit))

    def _is_pending(self, entry: QuarantineEntry | None) -> bool:
        return entry is not None and not (
            entry.kind == REFUSED and self._was_received(entry)
        )

    def _was_received(self, entry: QuarantineEntry) -> bool:
        try:
            record = codec.decode(entry.value or b'')
        except errors.UNREADABLE_RECORD:
            return False
        return validation.is_key(record.key) and includes(
            self._seen_at(record.key), record.seen
        )

    def all(self, limit: int | None = None) -> Iterator[QuarantineEntry]:
        """Yield the quarantine entries that have not been discarded."""
        for _, key in self._backend.scan(index_terms.QUARANTINE, limit=limit):
            entry = self.get(key.rpartition('/')[2])
            if entry is not None:
                yield entry

    def get(self, id: str) -> QuarantineEntry | None:
        """Return a quarantine entry by ID, or None if it is absent or
        discarded.
        """
        document: Mapping = self._local_state.get(f'aside/{id}')
        return (
            None
            if not document or document.get('passed')
            else QuarantineEntry(
                id,
                *(
                    document[name]
                    for name in ('what', 'peer', 'key', 'why', 'at', 'value')
                ),
            )
        )

    def discard(self, entry: QuarantineEntry) -> None:
        """Discard a quarantine entry.

        A record rejected from a peer is remembered, so that it is not
        quarantined again if the peer resends it.
        """
        if entry.kind not in FROM_PEERS:
            self._backend.delete(self._local_state.key(f'aside/{entry.id}'))
            return
        self._local_state.change(
            f'aside/{entry.id}',
            lambda present: {**present, 'passed': True, 'value': None},
        )
