# SPDX-License-Identifier: Apache-2.0
"""The replication log: the writes that a site has, in the order of their dots.

A version vector maps each incarnation to the sequence number up to which all
of its writes are present. A peer sends its vector and receives the newer
records in pages, which bounds the cost of one request and lets the peer resume
an interrupted sync.
"""

import dataclasses
from collections.abc import Iterator, Mapping

from glance_geo.core.interfaces.backend import Position, Range
from glance_geo.core.records import validation, vectors
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.record import (
    Context,
    Dot,
    Record,
    Unreadable,
    join,
)
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import incarnation_site, pruned_key
from glance_geo.db.records import index_terms, writers
from glance_geo.db.records.change_feed import ChangeIndexPoller
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.local_state import load_round, wall_ms

CHANGED = 'changed'
"""The only vector key on a backend that does not number writes."""

_BATCH = 200
# Half of the largest vector that peers accept.
_ENTRIES_MAXIMUM = validation.INCARNATIONS_MAXIMUM // 2
_PRUNED_DOCUMENT = 'settled'
"""Name of the local document with the last numbers of pruned incarnations."""
_MAX_PRUNED = 4000


class ReplicationLog:
    """Maintains the site's version vector, and lists the records that another
    vector lacks.

    :param fence_dir: tmpfs directory for the file that detects database
        rollbacks
    :ivar writer: numbers this site's writes
    """

    def __init__(self, records: RecordEntries, fence_dir: str | None = None):
        self._records = records
        self._backend = records.backend
        self._local_state = records.local_state
        self._site = records.site
        self._change_feed = ChangeIndexPoller()
        # The state of ``changes``: the backend's last write number, and the
        # last reported write of each incarnation.
        self._reported_number: int | None = None
        self._reported: Context = {}
        self.writer = self._make_writer(fence_dir)

    def _make_writer(self, fence_dir: str | None) -> writers.Writer:
        return writers.create_writer(
            self._backend,
            self._site,
            self._ended,
            self.needs_catch_up,
            fence_dir,
        )

    @property
    def incarnation(self) -> str:
        """The ID in version vectors under which this site numbers its writes.

        The ID changes, for example, after a restore, so that no sequence
        number is reused.
        """
        return self.writer.incarnation

    @property
    def stale_reason(self) -> str:
        """Why this site must catch up with a peer before it writes; '' if it
        is up to date.
        """
        # The sites of a shared backend have no peer to catch up with.
        if self._records.numbered and not self._records.replicates:
            self.writer.refresh()
        return self.writer.identity.stale_reason

    @property
    def is_resumed(self) -> bool:
        """Whether an operator has accepted this site's stale metadata."""
        return bool(self.stale_reason) and self.writer.identity.writes_forced

    # -- the local vector --
    def vector(self) -> Context:
        """Return this site's version vector, which tells which writes it has.

        The vector maps each writer ID to the sequence number up to which all
        of that writer's writes are present here. On a backend that does not
        number writes, the vector holds only the current time, from which a
        later poll for changes can resume.
        """
        if not self._records.numbered:
            return {CHANGED: wall_ms()}
        # Read the local number first. Concurrent writes are then sent twice,
        # whereas the opposite order would lose them.
        name, own = self._own_position()
        # Only this site is authoritative for its current incarnation.
        return Vector({**self._local_state.get('vector'), name: own})

    def _own_position(self) -> Dot:
        assert isinstance(self.writer, writers.NumberingWriter)
        # Another process may have detected a new database generation, whose
        # numbers must not be attributed to the previous incarnation.
        return self.writer.read_position()

    def advance(self, seen: Mapping[str, int]) -> None:
        """Advance this site's version vector to include the vector ``seen``.

        Call this method only after all writes that ``seen`` covers have been
        merged locally.
        """

        def advanced(present: Context) -> Context:
            joined = vectors.join_vectors(present, seen)
            joined.pop(CHANGED, None)
            self._save_pruned(
                {
                    name: present[name]
                    for name in present.keys() - joined.keys() - {CHANGED}
                }
            )
            if len(joined) <= _ENTRIES_MAXIMUM:
                return joined
            sites = {
                key.removeprefix('site/')
                for key in self._records.site_entries()
            }
            return vectors.shorten(
                joined, _ENTRIES_MAXIMUM, sites | {self._site}
            )

        self._local_state.change('vector', advanced)

    def _save_pruned(self, pruned: Context) -> None:
        """Save the last numbers of incarnations that are pruned from the
        vector, because a retired site may rejoin with later writes.
        """
        if pruned:
            self._local_state.change(
                _PRUNED_DOCUMENT,
                lambda present: dict(
                    list({**present, **pruned}.items())[-_MAX_PRUNED:]
                ),
            )

    def expanded_vector(self) -> Context:
        """Return this site's version vector, including obsolete writer IDs.

        A site takes a new writer ID after a restore, for example. The normal
        vector collapses a site's old IDs into one entry, whereas this form
        also lists the last sequence number of each. An empty or retired site
        needs this longer form to sync.
        """
        return Vector(
            {**self._local_state.get(_PRUNED_DOCUMENT), **self.vector()}
        )

    def _ended(self, incarnation: str, last: int) -> None:
        """Record the last sequence number of an incarnation of this site that
        ends.
        """
        self._local_state.change(
            'vector', lambda present: join(present, {incarnation: last})
        )

    def has_synced(self) -> bool:
        """Return True if this site has ever synced writes from another
        site.
        """
        return any(
            not name.startswith(f'{self._site}.')
            for name in self._local_state.get('vector')
        )

    def needs_catch_up(self) -> bool:
        """Return True if other sites may have writes that a rollback removed
        here.
        """
        current_round = load_round(self._local_state, 'going')
        return not self._records.replicates and bool(
            self.has_synced()
            or (current_round and current_round.entered - {self._site})
            or any(
                key != f'site/{self._site}'
                for _, key in self._backend.scan(
                    index_terms.kind_index('site'), limit=2
                )
            )
        )

    # -- incremental replication --
    def newer(self, than: Mapping[str, int]) -> Iterator[Record | Unreadable]:
        """Yield the records with writes that the version vector ``than``
        lacks.

        Records are yielded once each, grouped by writer and in write order. A
        record that cannot be decoded is reported as ``Unreadable``, once for
        each of its newer writes. On a backend that does not number writes, a
        record that the backend cannot return is reported once, as
        ``Unavailable``, and the caller must read it later.
        """
        sent: set[str] = set()
        if not self._records.numbered:
            for keys in self._change_feed.pages(
                self._backend, than.get(CHANGED)
            ):
                yield from self._records.available_states(keys)
            return
        for name in self.writes_after(than):
            for _, record in self._of_index(
                index_terms.SEEN + name, than.get(name, 0) + 1, sent
            ):
                yield record

    def changes(self, since: Context) -> Iterator[Record | Unreadable]:
        """Yield the records that any site changed since the previous call.

        Only one consumer is supported. A record can be yielded more than once.

        :param since: the result of ``vector`` before the previous complete
            call; empty to yield all records
        """
        if self._records.numbered and self._records.replicates:
            return self._numbered_changes(since)
        return self.newer(since)

    def _numbered_changes(
        self, since: Context
    ) -> Iterator[Record | Unreadable]:
        """Follow a shared backend, whose version vector does not cover the
        writes of other sites.
        """
        if not since:
            self._reported_number, self._reported = None, {}
        last = self._backend.last_number()
        if last == self._reported_number:
            return
        for name in self.writes_after(self._reported):
            reached = self._reported.get(name, 0)
            for number, record in self._of_index(
                index_terms.SEEN + name, reached + 1, set()
            ):
                yield record
                reached = number
            self._reported[name] = reached
        self._reported_number = last

    def _of_index(
        self, index: str, position: int, sent: set[str]
    ) -> Iterator[tuple[int, Record | Unreadable]]:
        start = b'%016x' % position
        incarnation = index.removeprefix(index_terms.SEEN)
        batch = _BATCH
        boundary_keys: set[str] = set()
        while True:
            page = self._backend.scan(index, start, None, False, batch)
            counters = {
                key: int(term[:16], 16)
                for term, key in page
                if key not in sent and key not in boundary_keys
            }
            for record in self._records.stored_states(list(counters)):
                if isinstance(record, Unreadable):
                    record = dataclasses.replace(
                        record, dot=(incarnation, counters[record.key])
                    )
                elif len(record.seen) > 1:  # other indexes list it too
                    sent.add(record.key)
                yield counters[record.key], record
            if len(page) < batch:
                return
            # Resume at the last term, not after it: two records can contain
            # the same write. A malicious site can create more such records
            # than fit in one batch.
            last = page[-1][0]
            boundary_keys = {key for term, key in page if term == last}
            batch = 2 * batch if last == start else _BATCH
            start = last

    def newer_page(
        self, than: Mapping[str, int], limit: int, marked: bytes | None = None
    ) -> RecordPage:
        """Return a lazy page of the records that a peer has not seen yet.

        :param than: the peer's version vector
        :param limit: approximate maximum number of records
        :param marked: cursor into the deletion markers, which are sent first;
            ``b''`` starts at the first marker, and None sends no markers
        """
        # Read the vector before the records. A concurrent write is then sent
        # twice, whereas the opposite order would skip it.
        local_vector = self.vector() if than else self.expanded_vector()
        page = RecordPage(local_vector)
        if self._records.numbered:
            page.records = self._page(page, Vector(than), limit, marked)
        else:
            page.records = self.newer(than)
        return page

    def _page(
        self, page: RecordPage, than: Context, limit: int, marked: bytes | None
    ) -> Iterator[Record | Unreadable]:
        sent: set[str] = set()
        count = 0
        if marked is not None:
            for term, record in self._markers_after(marked):
                if count >= limit:
                    page.stop(than, marked)
                    return
                yield record
                count, marked = count + 1, term
        done: Context = {}
        newer = self.writes_after(than)
        for name in newer:
            number = peer_counter = than.get(name, 0)
            index = index_terms.SEEN + name
            for number, record in self._of_index(
                index, peer_counter + 1, sent
            ):
                # All writes before this one were sent.
                if count >= limit and number - 1 > peer_counter:
                    done[name] = number - 1
                    rest = {
                        incarnation: than.get(incarnation, 0)
                        for incarnation in newer
                    }
                    page.stop(
                        _partial_page_vector(
                            than, page.vector, {**rest, **done}
                        ),
                        None,
                    )
                    return
                yield record
                count += 1
            local_counter = page.vector.get(name, 0)
            done[name] = (
                number
                if local_counter == vectors.PRUNED
                else max(number, local_counter)
            )

    def writes_after(
        self, than: Mapping[str, int], limit: int = 1
    ) -> dict[str, list[Position]]:
        """Return, by incarnation, the index positions of up to ``limit``
        local writes that the version vector ``than`` lacks.

        There can be hundreds of incarnations, mostly unchanged, so all are
        queried in one request. Writes beyond the local version vector count
        too, because they are also sent.
        """
        names = [
            index.removeprefix(index_terms.SEEN)
            for index in self._backend.indexes(index_terms.SEEN)
        ]
        scans, _ = self._backend.scan_and_get(
            [
                Range(
                    index_terms.SEEN + name,
                    b'%016x' % (than.get(name, 0) + 1),
                    limit=limit,
                )
                for name in names
            ]
        )
        return {
            name: scan for name, scan in zip(names, scans, strict=True) if scan
        }

    def _markers_after(
        self, after: bytes
    ) -> Iterator[tuple[bytes, Record | Unreadable]]:
        for place, index in enumerate(
            (index_terms.MARKERS, index_terms.MARKERS_UNTIL)
        ):
            mark = bytes([place])
            if mark < after[:1]:
                continue
            start = (
                index_terms.position_after(after[1:])
                if mark == after[:1]
                else b''
            )
            for term, key, entry in self._records.positions(index, start):
                for record in self._records.decode_all([(key, entry)]):
                    yield mark + term, record


def _partial_page_vector(
    than: Context, local_vector: Context, newer: Context
) -> Context:
    """Return the version vector that a peer reaches with a non-final page.

    :param than: the peer's vector before the page
    :param local_vector: this site's vector
    :param newer: the last counter sent for each incarnation with newer writes
    """
    # The entries for pruned incarnations apply only after the final page.
    unpruned = {
        name: number
        for name, number in local_vector.items()
        if name != pruned_key(incarnation_site(name))
    }
    return Vector({**join(than, unpruned), **newer}).compact()
