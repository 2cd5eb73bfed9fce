# SPDX-License-Identifier: Apache-2.0
"""Reads a site's records: decodes the entries of a metadata backend."""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import (
    Entry,
    MetadataBackend,
    Term,
    Trait,
)
from glance_geo.core.records import codec, collisions, trash, validation
from glance_geo.core.records.record import (
    Context,
    Record,
    Unavailable,
    Unreadable,
)
from glance_geo.core.user_messages import describe_record
from glance_geo.db.records import incarnations, index_terms
from glance_geo.db.records.local_state import LocalStateStore, load_round
from glance_geo.db.records.lookups import KeyLookups
from glance_geo.db.records.observed_clock import StoredObservedClock
from glance_geo.db.records.quarantine import QuarantineStore
from glance_geo.db.records.undo_log import UndoLog

LOG = logging.getLogger(__name__)

_BATCH = 200


def key_of(kind: str, id: str) -> str:
    """Return the backend key of a record, ``<kind>/<id>``.

    :raises UnicodeEncodeError: the ID contains a lone surrogate, which a
        backend client would misreport as a server failure
    """
    key = f'{kind}/{id}'
    key.encode()
    return key


class RecordEntries:
    """Reads records from a metadata backend and tracks unreadable ones.

    :ivar numbered: True if the backend assigns sequence numbers to writes,
        False if it keeps concurrent values (siblings) instead
    :ivar local_state: stores the site's own bookkeeping data, which is not
        replicated
    :ivar quarantine: the rejected and corrupt records that await an operator
    :ivar unreadable: error text by key, for the records that this process or
        the last consistency check could not decode
    :ivar large: keys of the records seen by this process that exceed the size
        limit for writes
    """

    def __init__(self, backend: MetadataBackend, site: str):
        self.backend = backend
        self.site = site
        self.numbered = Trait.SIBLINGS not in backend.traits
        self.local_state = LocalStateStore(backend, site)
        self.unreadable: dict[str, str] = {}
        self.large: set[str] = set()
        self._foreign_count = 0
        self.quarantine = QuarantineStore(
            backend, site, self.local_state, self.seen_at
        )
        self._lookups = None if self.numbered else KeyLookups(backend)
        self.observed = StoredObservedClock(backend, site)
        self.undo_log = UndoLog(backend, self.local_state, self.observed)
        self._on_change: Callable[[str], None] = lambda key: None

    def watch(self, on_change: Callable[[str], None]) -> None:
        """Register a callback for record changes other than local writes.

        The callback receives the key of each record that is merged from a peer
        or garbage-collected. It replaces any previous callback.
        """
        self._on_change = on_change

    def notify_change(self, key: str) -> None:
        """Report a merged or removed record to the ``watch`` callback."""
        self._on_change(key)

    @property
    def trash_since_us(self) -> int:
        """The cutoff of the trash. Without a trash period, it is empty."""
        return codec.NUMBER_END

    @property
    def replicates(self) -> bool:
        """Whether the metadata backend itself replicates records between
        sites.
        """
        return Trait.REPLICATES in self.backend.traits

    # -- one record -------------------------------------------------------
    def state(self, key: str, entry: Entry) -> Record:
        """Decode a backend entry into a record, merging any concurrent values.

        :raises RecordCorrupt, RecordTooNew: the entry cannot be decoded
        """
        record, *displaced = incarnations.decode(entry)
        if record.key != key:
            raise errors.RecordCorrupt(
                f'the value stored for {describe_record(key)} is corrupt: it '
                f'belongs to a different key, {describe_record(record.key)}'
            )
        if sum(map(len, entry.values)) > codec.MAX_RECORD_BYTES:
            self.large.add(key)
        if len(entry.values) > 1:
            self._store_merged(record, displaced, entry)
        return record

    def read(self, key: str, entry: Entry) -> Record:
        """Decode a backend entry into a record that this release fully
        supports.

        :param key: the key under which ``entry`` is stored; included in error
            messages
        :raises RecordCorrupt: the entry cannot be decoded
        :raises RecordTooNew: any part of the record needs a newer release
        """
        try:
            record = self.state(key, entry)
        except errors.UNREADABLE_RECORD as error:
            raise type(error)(
                f'{describe_record(key).replace("/", " ", 1)}: {error}'
            ) from error
        if record.sealed:
            raise errors.RecordTooNew(
                f'{describe_record(key).replace("/", " ", 1)} was written by '
                'a newer release '
                f'({", ".join(codec.unknown_parts(record))}); upgrade site '
                f'{self.site} to read it'
            )
        return record

    def _store_merged(
        self, record: Record, displaced: Sequence[Record], entry: Entry
    ) -> None:
        """Store the result of merging siblings; overridden by writable
        stores.
        """

    def get(self, kind: str, id: str) -> Record | None:
        """Return a record by kind and ID, even if it is a tombstone.

        :returns: None if the record is absent or its tombstone has been
            garbage-collected
        :raises RecordCorrupt, RecordTooNew: the record cannot be decoded
        """
        key = key_of(kind, id)
        entry = (
            self._lookups.site(key)
            if self._lookups and kind == 'site'
            else self.backend.get(key)
        )
        record = None if entry is None else self.read(key, entry)
        return None if record is None or record.is_marker else record

    def seen_at(self, key: str) -> Context:
        """Return the version vector of the local record at ``key``.

        The vector is empty if the record is absent or unreadable.
        """
        entry = self.backend.get(key)
        try:
            return {} if entry is None else self.state(key, entry).seen
        except errors.UNREADABLE_RECORD:
            return {}

    # -- multiple records --
    def positions(
        self,
        index: str,
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        batch: int = _BATCH,
    ) -> Iterator[tuple[bytes, str, Entry]]:
        """Yield (term, key, entry) for a range of an index, fetched in
        batches.
        """
        while True:
            page = self.backend.fetch(index, start, stop, reverse, batch)
            yield from page
            if len(page) < batch:
                return
            last = page[-1][0]
            if reverse:
                stop = last
            else:
                start = last + b'\0'

    def stored_states(
        self, keys: Sequence[str]
    ) -> Iterator[Record | Unreadable]:
        """Yield the records at ``keys``, including parts from newer releases,
        which replication must forward.
        """
        entries = self.backend.get_many(keys)
        return self.decode_all(
            (key, entries[key]) for key in keys if key in entries
        )

    def available_states(
        self, keys: Sequence[str], allow_stale: bool = False
    ) -> Iterator[Record | Unreadable]:
        """Yield the records at ``keys``, with an ``Unavailable`` in place of
        each record that the backend cannot return now.

        :param allow_stale: prefer an outdated state to ``Unavailable``
        """
        entries, failures = self.backend.get_available(keys, allow_stale)
        yield from self.decode_all(entries.items())
        for key, error in failures.items():
            yield Unavailable(key, str(error))

    def advisory_states(
        self, keys: Sequence[str]
    ) -> Iterator[Record | Unreadable]:
        """Yield the possibly outdated records at ``keys``, or an
        ``Unavailable`` for each record that the backend cannot return now.
        """
        return self.available_states(keys, allow_stale=True)

    def decode_all(
        self, entries: Iterable[tuple[str, Entry]]
    ) -> Iterator[Record | Unreadable]:
        """Decode (key, backend entry) pairs, including deletion markers.

        An entry that cannot be decoded is yielded as ``Unreadable``.
        """
        for key, entry in entries:
            try:
                record = self.state(key, entry)
            except errors.UNREADABLE_RECORD as error:
                self.note_unreadable(key, str(error))
                yield Unreadable(key, str(error))
                continue
            self.unreadable.pop(key, None)
            yield record

    def note_unreadable(self, key: str, reason: str) -> None:
        """Add a record to ``unreadable``, and log a new reason."""
        if self.unreadable.get(key) != reason:
            LOG.error(
                'Cannot read record %s at site %s: %s',
                describe_record(key),
                self.site,
                reason,
            )
        self.unreadable[key] = reason

    def readable(
        self, entries: Iterable[tuple[str, Entry]]
    ) -> Iterator[Record]:
        """Decode (key, backend entry) pairs and yield the records.

        Unreadable records are logged and skipped. Deletion markers are also
        skipped.
        """
        for key, entry in entries:
            try:
                record = self.read(key, entry)
                if not record.is_marker:
                    yield record
            except errors.UNREADABLE_RECORD as error:
                self.note_unreadable(key, str(error))

    def get_keys(self, keys: Sequence[str]) -> Iterator[Record]:
        """Yield the records at ``keys``, skipping absent and unreadable
        ones.
        """
        entries = self.backend.get_many(keys)
        return self.readable(
            (key, entries[key]) for key in keys if key in entries
        )

    def find_by_prefix(
        self, index: str, prefix: bytes
    ) -> list[tuple[Entry, Record]]:
        """Look up the records whose value in an index starts with ``prefix``.

        :param index: name of the secondary index
        :returns: (raw backend entry, decoded record) for each match
        :raises RecordCorrupt, RecordTooNew: a match cannot be decoded
        """
        return [
            (entry, record)
            for term, key, entry in self.backend.fetch(
                index, prefix, index_terms.after(prefix)
            )
            if not (record := self.read(key, entry)).is_marker
        ]

    def states(self, keys: Sequence[str]) -> Iterator[Record | Unreadable]:
        """Yield the records at ``keys``, including tombstones.

        A record that cannot be decoded is yielded as ``Unreadable``. Absent
        keys are skipped, as are ``local/`` keys, which hold a site's
        unreplicated data.
        """
        return self.stored_states(
            [key for key in keys if not key.startswith('local/')]
        )

    def walk(
        self,
        index: str,
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        batch: int = _BATCH,
    ) -> Iterator[Record]:
        """Yield the readable records in a secondary index, in index order.

        :param index: name of the index
        :param start: lowest sort key, inclusive; None for no lower bound
        :param stop: upper bound of the sort keys, exclusive; None for no bound
        :param reverse: scan in descending order
        :param batch: number of records fetched per backend request
        """
        for term, key, entry in self.positions(
            index, start, stop, reverse, batch
        ):
            for record in self.readable([(key, entry)]):
                # Each sibling has its own index terms. Only the terms of the
                # merged record are valid.
                if self.numbered or index_terms.has(record, (index,), term):
                    yield record

    def list(self, kind: str) -> Iterator[Record]:
        """Yield all records of a kind, tombstones included."""
        if self._lookups and kind == 'site':
            yield from self.readable(self._lookups.sites().items())
        else:
            yield from self.walk(index_terms.kind_index(kind))

    def list_complete(self, kind: str) -> Iterator[Record]:
        """Like ``list``, but an outdated database node cannot hide a record.

        The index of a backend with siblings is read from a single replica, so
        such a backend needs a full scan.

        :raises BackendUnavailable: the result could be incomplete
        """
        if self.numbered:
            return self.list(kind)
        return self.readable(self._entries_of(kind))

    def _entries_of(self, kind: str) -> Iterator[tuple[str, Entry]]:
        for key, entry in self.backend.entries():
            if key.startswith(f'{kind}/'):
                yield key, entry

    def list_strict(self, kind: str) -> Iterator[Record]:
        """Yield all records of a kind by a full scan that bypasses the index.

        Use this instead of ``list`` when a missing record would cause a wrong
        decision.

        :raises RecordCorrupt, RecordTooNew: a record cannot be decoded
        """
        for key, entry in self._entries_of(kind):
            record = self.read(key, entry)
            if not record.is_marker:
                yield record

    def is_foreign(self, key: str, entry: Entry) -> bool:
        """Return True if another program stored an entry in the database.

        The key of such an entry names no kind of record, and its value is not
        a record of a newer release either. No other program writes to a
        backend that is private to the node, so there the entry is corrupt.
        """
        if (
            key.partition('/')[0] in validation.KINDS
            or Trait.SHARED not in self.backend.traits
        ):
            return False
        try:
            self.state(key, entry)
        except errors.UNREADABLE_RECORD:
            return True
        return False

    def _record_entries(self) -> Iterator[tuple[str, Entry]]:
        """Yield all backend entries except local and foreign ones."""
        count, example = 0, ''
        for key, entry in self.backend.entries():
            if key.startswith('local/'):
                continue
            if self.is_foreign(key, entry):
                count, example = count + 1, key
            else:
                yield key, entry
        if count > self._foreign_count:
            LOG.warning(
                'Ignoring %d keys in the metadata backend that are not '
                'glance_geo records, such as %.100r',
                count,
                example,
            )
        self._foreign_count = count

    def all_states(self) -> Iterator[Record | Unreadable]:
        """Yield every record, including tombstones, without using the index.

        A record that cannot be decoded is yielded as ``Unreadable``.
        """
        unvisited = set(self.unreadable)
        for record in self.decode_all(self._record_entries()):
            unvisited.discard(record.key)
            yield record
        for key in unvisited:
            self.unreadable.pop(key, None)

    def everything(self) -> Iterator[Record]:
        """Yield every record that can be read, tombstones included."""
        for record in self.all_states():
            if isinstance(record, Record):
                yield record

    # -- images -----------------------------------------------------------
    def images_of(self, id: str) -> Sequence[Record]:
        """Return the image records that may use data stored under an image ID.

        These are the image with that ID, and any images that were given a new
        ID because two sites created the same ID concurrently. Such images keep
        the locations that were issued under the old ID.

        :raises RecordCorrupt, RecordTooNew: a record cannot be decoded, so the
            caller must not delete any image data that it might reference
        """
        present = self.get('image', id)
        moved = (
            self._lookups.moved_images(
                id, present is None or trash.is_deleted(present)
            )
            if self._lookups
            else self._indexed_moves(id, present)
        )
        moved_records = (self.read(key, entry) for key, entry in moved.items())
        return [
            *([] if present is None else [present]),
            *(record for record in moved_records if not record.is_marker),
        ]

    def _indexed_moves(
        self, id: str, present: Record | None
    ) -> dict[str, Entry]:
        prefix = index_terms.ordered(id)
        moved = {
            key: entry
            for _, key, entry in self.positions(
                'image.moved_from', prefix, index_terms.after(prefix)
            )
        }
        if present is None or index_terms.deletion_time(present) is not None:
            # A missing index entry must not cause image data to be deleted.
            moved |= self.backend.get_many(
                self.local_state.get('moved').get(id, [])
            )
        return moved

    def is_displaced(self, id: str) -> bool:
        """Return True if an image that had this ID was given a new one.

        When two sites create images with the same ID concurrently, only one
        image keeps the ID. That image may not have been replicated here yet.
        Always False if the backend itself replicates records.
        """
        prefix = index_terms.ordered(id)
        return not self.replicates and bool(
            self.backend.scan(
                'image.moved_from', prefix, index_terms.after(prefix), limit=1
            )
        )

    # -- sites --
    def sites(self) -> Iterator[Record]:
        """Yield the records of all sites.

        A damaged index must not hide a site, so every site that took part in
        the last completed exchange of version vectors is also looked up by
        name.

        :raises RecordCorrupt, RecordTooNew: a record cannot be decoded
        """
        for key, entry in self.site_entries().items():
            yield self.read(key, entry)

    def site_entries(self) -> dict[str, Entry]:
        """Return the undecoded records of all sites, by key."""
        if self._lookups:
            return self._lookups.sites()
        keys = {
            key for _, key in self.backend.scan(index_terms.kind_index('site'))
        }
        completed_round = load_round(self.local_state, 'done')
        if completed_round is not None:
            keys |= {f'site/{name}' for name in completed_round.entered}
        return self.backend.get_many(sorted(keys))

    # -- index --
    def terms(self, record: Record, size: int | None = None) -> Sequence[Term]:
        """Return the secondary index values that list a record.

        :param size: the record's encoded size in bytes, if the caller knows it
        """
        return index_terms.best_effort_terms(record, self.numbered, size)

    def add_to_lookups(self, record: Record) -> None:
        """Add a site or a moved image to the lists that are read by key.

        Call this method before the record is stored. On a backend with
        siblings the lists replace an index, and elsewhere they back it up.
        """
        id = record.extra.get(collisions.MOVED_FROM)
        if self._lookups:
            self._lookups.add(record)
        elif id is not None and record.kind == 'image':
            self.local_state.change(
                'moved',
                lambda present: {
                    **present,
                    id: sorted({*present.get(id, ()), record.key}),
                },
            )
