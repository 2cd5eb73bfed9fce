# SPDX-License-Identifier: Apache-2.0
"""Paged access to a site's records, for replication and anti-entropy.

Paging bounds the cost of one request from a peer, and lets the peer resume an
interrupted sync.
"""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from glance_geo.core.interfaces.backend import MetadataBackend, Range
from glance_geo.core.records import digests, vectors
from glance_geo.core.records.digests import RecordDigest
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.record import Context, Record, Unreadable, join
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import incarnation_site, pruned_key
from glance_geo.db.records import index_terms
from glance_geo.db.records.change_feed import ChangeIndexPoller
from glance_geo.db.records.stability_rounds import StabilityTracker
from glance_geo.db.records.vectors import CHANGED

_BATCH = 200


class RecordPages(StabilityTracker):
    """Record store layer that serves records to other sites in pages.

    It returns changed records for replication and record hashes for
    anti-entropy. Paging bounds the cost of a request and lets a peer resume an
    interrupted sync.
    """

    def __init__(
        self, backend: MetadataBackend, site: str, fence_dir: str | None = None
    ):
        super().__init__(backend, site, fence_dir)
        self._change_feed = ChangeIndexPoller()

    # -- incremental replication --
    def newer(self, than: Mapping[str, int]) -> Iterator[Record | Unreadable]:
        """Yield the records with writes that the version vector ``than``
        lacks.

        Records are yielded once each, grouped by writer and in write order. A
        record that cannot be decoded is reported as ``Unreadable``, once for
        each of its newer writes.
        """
        sent: set[str] = set()
        if not self.numbered:
            for keys in self._change_feed.pages(
                self.backend, than.get(CHANGED)
            ):
                yield from self._states(keys)
            return
        for index in self.backend.indexes(index_terms.SEEN):
            peer_counter = than.get(index[len(index_terms.SEEN) :], 0)
            for _, record in self._of_index(index, peer_counter + 1, sent):
                yield record

    def _of_index(
        self, index: str, position: int, sent: set[str]
    ) -> Iterator[tuple[int, Record | Unreadable]]:
        start = b'%016x' % position
        incarnation = index.removeprefix(index_terms.SEEN)
        batch = _BATCH
        boundary_keys: set[str] = set()
        while True:
            page = self.backend.scan(index, start, None, False, batch)
            counters = {
                key: int(term[:16], 16)
                for term, key in page
                if key not in sent and key not in boundary_keys
            }
            for record in self._states(list(counters)):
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
        :param marked: cursor into the deletion markers (the stubs left by
            garbage-collected tombstones), which are sent first; ``b''`` starts
            at the first marker, and None sends no markers
        """
        # Read the vector before the records. A concurrent write is then sent
        # twice, whereas the opposite order would skip it.
        local_vector = self.vector() if than else self.expanded_vector()
        page = RecordPage(local_vector)
        if self.numbered:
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
        newer = self._incarnations_newer_than(than)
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

    def _incarnations_newer_than(self, than: Mapping[str, int]) -> list[str]:
        """Return the incarnations with local writes that ``than`` lacks.

        There can be hundreds of incarnations, mostly unchanged, so all are
        queried in one request. Writes beyond the local version vector count
        too, because they are also sent.
        """
        names = [
            index.removeprefix(index_terms.SEEN)
            for index in self.backend.indexes(index_terms.SEEN)
        ]
        first_positions, _ = self.backend.scan_and_get(
            [
                Range(
                    index_terms.SEEN + name,
                    b'%016x' % (than.get(name, 0) + 1),
                    limit=1,
                )
                for name in names
            ]
        )
        return [
            name
            for name, any_newer in zip(names, first_positions, strict=True)
            if any_newer
        ]

    def _markers_after(
        self, after: bytes
    ) -> Iterator[tuple[bytes, Record | Unreadable]]:
        for place, index in enumerate(
            (index_terms.MARKERS, index_terms.MARKERS_UNTIL)
        ):
            mark = bytes([place])
            if mark < after[:1]:
                continue
            start = _position_after(after[1:]) if mark == after[:1] else b''
            for term, key, entry in self._positions(index, start):
                for record in self._decoded([(key, entry)]):
                    yield mark + term, record

    # -- anti-entropy --
    def kind_indexes(self) -> list[str]:
        """Return the names of a set of indexes that together list every
        record.
        """
        return (
            [index_terms.CHANGED]
            if not self.numbered
            else self.backend.indexes(index_terms.kind_index(''))
        )

    def list_digests(
        self, index: str, after: bytes, until: bytes | None, limit: int
    ) -> tuple[list[RecordDigest], bytes | None]:
        """Return a hash of each record in part of an index, for anti-entropy.

        :param index: name of the secondary index to scan
        :param after: sort key after which the scan starts; ``b''`` for the
            beginning
        :param until: last sort key to include; None for the end of the index
        :param limit: maximum number of records to read
        :returns: the hashes, and the last sort key examined, which is
            ``until`` if the scan is complete
        """
        scan_args = (
            index,
            _position_after(after),
            None if until is None else _position_after(until),
            False,
            limit,
        )
        batch: Sequence[Any] = self.backend.fetch(*scan_args)
        record_digests = [
            RecordDigest(term, item.key, digests.digest(item))
            for (term, key, entry) in batch
            for item in self._decoded([(key, entry)])
        ]
        if len(batch) < limit:
            # A missing entry shortens the batch, but must not end the range
            # early.
            batch = self.backend.scan(*scan_args)
        last = until if len(batch) < limit else batch[-1][0]
        listed_keys = {item.key for item in record_digests}
        for key in set(self.unreadable) - listed_keys:
            kind, _, id = key.partition('/')
            if (
                index_terms.kind_index(kind) == index
                and id.encode() > after
                and (last is None or id.encode() <= last)
                and self.backend.get(key) is None
            ):
                del self.unreadable[key]
        return record_digests, last

    def count_records(
        self, index: str, after: bytes, limit: int
    ) -> tuple[int, bytes | None]:
        """Count the records in a secondary index, one batch per call.

        :param index: name of the index
        :param after: sort key after which counting starts
        :param limit: maximum number of records to count
        :returns: the count, and the ``after`` value for the next call, which
            is None at the end of the index
        """
        positions = self.backend.scan(
            index, _position_after(after), None, False, limit
        )
        return len(positions), positions[-1][0] if len(
            positions
        ) == limit else None


def _position_after(position: bytes) -> bytes:
    """Return the first position after ``position``; b'' precedes all
    others.
    """
    return position + b'\0' if position else b''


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
