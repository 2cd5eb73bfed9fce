# SPDX-License-Identifier: Apache-2.0
"""The records of a site, read through a metadata engine."""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Entry, MetadataBackend, Trait
from glance_geo.core.records import (
    codec,
    deletion_markers,
    digests,
    validation,
)
from glance_geo.core.records.quarantine import REFUSED, QuarantineEntry
from glance_geo.core.records.record import (
    Context,
    Creation,
    Record,
    Unreadable,
    includes,
)
from glance_geo.db.records import incarnations, index_terms
from glance_geo.db.records.local_state import Notes
from glance_geo.db.records.quarantine import SetAside

LOG = logging.getLogger(__name__)

_BATCH = 200
UNREADABLE = (errors.RecordCorrupt, errors.RecordTooNew)


def key_of(kind: str, id: str) -> str:
    """Return the key of a record.

    :raises UnicodeEncodeError: the id holds half a character, which an
        engine's client would take for a failure of its server
    """
    key = f'{kind}/{id}'
    key.encode()
    return key


class RecordEntries:
    """Finds records, and says what can't be read.

    :ivar numbered: whether the engine numbers writes; if not, it keeps
        siblings
    :ivar local_state: what the site keeps for itself
    :ivar unreadable: key -> why, of the records that were found unreadable
        here since this process began, or by the last audit
    :ivar large: keys of the records that this process met, and that are
        larger than a write may make one
    """

    def __init__(self, engine: MetadataBackend, site: str):
        self.engine = engine
        self.site = site
        self.numbered = Trait.SIBLINGS not in engine.traits
        self.local_state = Notes(engine, site)
        self.unreadable: dict[str, str] = {}
        self.large: set[str] = set()
        self._aside = SetAside(engine, site, self.local_state)
        self._touched: Callable[[str], None] = lambda key: None

    def watch(self, touched: Callable[[str], None]) -> None:
        """Have the keys told of records that change here without a write of
        this site; for one watcher."""
        self._touched = touched

    @property
    def replicates(self) -> bool:
        """Whether the engine itself brings records to the other sites."""
        return Trait.REPLICATES in self.engine.traits

    # -- one record -------------------------------------------------------
    def state(self, key: str, entry: Entry) -> Record:
        """Return the record of an entry, and unite its siblings.

        :raises RecordCorrupt, RecordTooNew: it can't be read
        """
        record, *aside = incarnations.decode(entry)
        if record.key != key:
            raise errors.RecordCorrupt(f'it is a record of {record.key}')
        if sum(map(len, entry.values)) > codec.MAX_RECORD_BYTES:
            self.large.add(key)
        if len(entry.values) > 1:
            self._unite(record, aside, entry)
        return record

    def read(self, key: str, entry: Entry) -> Record:
        """Like ``state``, for callers that need all of the record.

        :raises RecordCorrupt, RecordTooNew: naming the record
        """
        try:
            record = self.state(key, entry)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            raise type(error)(
                f'{key.replace("/", " ", 1)}: {error}'
            ) from error
        if record.sealed:
            raise errors.RecordTooNew(
                f'{key.replace("/", " ", 1)} was written by a newer release '
                f'({", ".join(codec.unknown_parts(record))}); upgrade site '
                f'{self.site} to read it'
            )
        return record

    def _unite(
        self, record: Record, aside: Sequence[Record], entry: Entry
    ) -> None:
        """Store what siblings merge to, where records are written."""

    def get(self, kind: str, id: str) -> Record | None:
        """Return a record, tombstones included; None where a marker is.

        :raises RecordCorrupt, RecordTooNew: it can't be read
        """
        key = key_of(kind, id)
        entry = self.engine.get(key)
        record = None if entry is None else self.read(key, entry)
        return None if record is None or record.is_marker else record

    def seen_at(self, key: str) -> Context:
        """Return the writes that are in a record here; none, if it is not
        here or can't be read."""
        entry = self.engine.get(key)
        try:
            return {} if entry is None else self.state(key, entry).seen
        except UNREADABLE:
            return {}

    def is_marked(self, key: str, creation: Creation | None) -> bool:
        """Say whether the record of this creation is known to be gone from a
        key for good."""
        entry = self.engine.get(key)
        try:
            return entry is not None and deletion_markers.proves_deletion(
                self.state(key, entry), creation
            )
        except UNREADABLE:
            return False

    # -- several ----------------------------------------------------------
    def _positions(
        self,
        index: str,
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        batch: int = _BATCH,
    ) -> Iterator[tuple[bytes, str, Entry]]:
        """Yield what an index has, batch by batch: one round trip each, on
        engines that fetch in one."""
        while True:
            page = self.engine.fetch(index, start, stop, reverse, batch)
            yield from page
            if len(page) < batch:
                return
            last = page[-1][0]
            if reverse:
                stop = last
            else:
                start = last + b'\0'

    def _states(self, keys: Sequence[str]) -> Iterator[Record | Unreadable]:
        """Yield the records at some keys, also what can't be read of them:
        it is passed on."""
        found = self.engine.get_many(keys)
        return self._decoded((key, found[key]) for key in keys if key in found)

    def _decoded(
        self, found: Iterable[tuple[str, Entry]]
    ) -> Iterator[Record | Unreadable]:
        for key, entry in found:
            try:
                record = self.state(key, entry)
            except UNREADABLE as error:
                self._note_unreadable(key, str(error))
                yield Unreadable(key, str(error))
                continue
            self.unreadable.pop(key, None)
            yield record

    def _note_unreadable(self, key: str, why: str) -> None:
        if self.unreadable.get(key) != why:
            LOG.error('%s at site %s can not be read: %s', key, self.site, why)
        self.unreadable[key] = why

    def readable(self, found: Iterable[tuple[str, Entry]]) -> Iterator[Record]:
        """Yield the records of entries, but for markers; one that can't be
        read is said, and hides no other."""
        for key, entry in found:
            try:
                record = self.read(key, entry)
                if not record.is_marker:
                    yield record
            except (errors.RecordCorrupt, errors.RecordTooNew) as error:
                self._note_unreadable(key, str(error))

    def get_keys(self, keys: Sequence[str]) -> Iterator[Record]:
        """Yield the readable records at those of the keys that exist."""
        found = self.engine.get_many(keys)
        return self.readable((key, found[key]) for key in keys if key in found)

    def found(self, index: str, prefix: bytes) -> list[tuple[Entry, Record]]:
        """Return what an index has under terms that begin with a prefix."""
        return [
            (entry, record)
            for term, key, entry in self.engine.fetch(
                index, prefix, index_terms.after(prefix)
            )
            for record in self.readable([(key, entry)])
        ]

    def states(self, keys: Sequence[str]) -> Iterator[Record | Unreadable]:
        """Yield the records at some keys, tombstones included, and word of
        those that can't be read."""
        return self._states(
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
        """Yield the records of an index in its order, batch by batch."""
        for term, key, entry in self._positions(
            index, start, stop, reverse, batch
        ):
            for record in self.readable([(key, entry)]):
                # Of siblings, each left its terms: only those of the record
                # that they merge to count.
                if self.numbered or index_terms.has(record, (index,), term):
                    yield record

    def list(self, kind: str) -> Iterator[Record]:
        """Yield all records of a kind, tombstones included."""
        yield from self.walk(index_terms.kind_index(kind))

    def list_strict(self, kind: str) -> Iterator[Record]:
        """Like ``list``, for decisions that rest on having all: also what
        the index lost.

        :raises RecordCorrupt, RecordTooNew: one can't be read
        """
        for key, entry in self.engine.entries():
            if key.startswith(f'{kind}/'):
                record = self.read(key, entry)
                if not record.is_marker:
                    yield record

    def all_states(self) -> Iterator[Record | Unreadable]:
        """Yield every record, tombstones included, and word of those that
        can't be read. What an index lost hides none."""
        gone = set(self.unreadable)
        for found in self._decoded(
            (key, entry)
            for key, entry in self.engine.entries()
            if not key.startswith('local/')
        ):
            gone.discard(found.key)
            yield found
        for key in gone:
            self.unreadable.pop(key, None)

    def everything(self) -> Iterator[Record]:
        """Yield every record that can be read, tombstones included."""
        for found in self.all_states():
            if isinstance(found, Record):
                yield found

    def digests(self) -> digests.Digests:
        """Return digests over all records; reads all of them."""
        return digests.summarize(self.all_states())

    def markers(self) -> Iterator[Record | Unreadable]:
        """Yield what is left of the records that all sites forgot."""
        return self._decoded(
            (key, entry)
            for index in (index_terms.MARKERS, index_terms.MARKERS_UNTIL)
            for _, key, entry in self._positions(index)
        )

    def images_with_field_tombstones(self) -> Iterator[Record]:
        """Yield the images with markers of what was removed from them."""
        for _, key, entry in self._positions(index_terms.REMOVED):
            try:
                yield self.state(key, entry)
            except UNREADABLE as error:
                self._note_unreadable(key, str(error))

    # -- images -----------------------------------------------------------
    def images_of(self, id: str) -> Sequence[Record]:
        """Return the images whose locations may name an image id.

        The image itself, and those that moved aside from its id: their
        locations were issued under it.

        :raises RecordCorrupt, RecordTooNew: one can't be read: what it lists
            is not known, and nothing that it may list can go
        """
        present = self.get('image', id)
        prefix = index_terms.ordered(id)
        moved = {
            key: entry
            for _, key, entry in self._positions(
                'image.moved_from', prefix, index_terms.after(prefix)
            )
        }
        if present is None or index_terms.gone_since(present) is not None:
            # Nothing is given up because an index lost it.
            moved |= self.engine.get_many(
                self.local_state.get('moved').get(id, [])
            )
        found = (self.read(key, entry) for key, entry in moved.items())
        return [
            *([] if present is None else [present]),
            *(record for record in found if not record.is_marker),
        ]

    def is_displaced(self, id: str) -> bool:
        """Say whether an image is known that had to leave an id to another,
        of which nothing else may have come here."""
        prefix = index_terms.ordered(id)
        return not self.replicates and bool(
            self.engine.scan(
                'image.moved_from', prefix, index_terms.after(prefix), limit=1
            )
        )

    # -- set aside --------------------------------------------------------
    def add_to_quarantine(
        self,
        kind: str,
        key: str,
        reason: str,
        value: bytes,
        peer: str | None = None,
    ) -> bool:
        """Keep something for people to look at; may be repeated.

        :returns: whether replication should still wait for the record
        """
        return self._aside.keep(kind, key, reason, value, peer)

    def quarantine_pruned(self, key: str, reason: str, value: bytes) -> None:
        """Keep what made a record too large. Of very many the oldest go."""
        self._aside.quarantine_pruned(key, reason, value)

    def pass_over(self, found: QuarantineEntry) -> None:
        """Let go of something that was set aside."""
        self._aside.pass_over(found)

    def list_quarantine(
        self, limit: int | None = None
    ) -> Iterator[QuarantineEntry]:
        """Yield what is set aside and waits for somebody; not what came
        from elsewhere since."""
        for found in self._aside.all(limit):
            if found.kind != REFUSED or not self._has_come(found):
                yield found

    def _has_come(self, found: QuarantineEntry) -> bool:
        try:
            record = codec.decode(found.value or b'')
        except UNREADABLE:
            return False
        return validation.is_key(record.key) and includes(
            self.seen_at(record.key), record.seen
        )
