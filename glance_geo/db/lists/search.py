# SPDX-License-Identifier: Apache-2.0
"""Executes the query plan of an image list. Most pages take two round trips to
the metadata backend.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence

from glance_geo import green
from glance_geo.core.interfaces.backend import Entry, Position, Range, Trait
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import Record
from glance_geo.db.lists import planner
from glance_geo.db.lists.filters import SortOrder
from glance_geo.db.lists.planner import ListPlan
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore

_SLACK = 7  # extra records per batch, because filters reject some
_MAX_BATCH = 500

Accept = Callable[[Record], Row | None]
"""A function that returns a record's row, or None if the list excludes the
image.
"""


class _RangeCursor:
    """A buffered cursor over one index range."""

    def __init__(self, range: Range):
        self._remaining = range
        self.buffer: list[tuple] = []
        self.exhausted = False

    def next_range(self, size: int) -> Range:
        return dataclasses.replace(self._remaining, limit=size)

    def add(self, entries: Sequence[tuple], size: int) -> None:
        self.buffer = list(entries)[::-1]  # reversed for pop()
        if len(entries) < size:
            self.exhausted = True
        elif self._remaining.reverse:
            self._remaining = dataclasses.replace(
                self._remaining, stop=entries[-1][0]
            )
        else:
            self._remaining = dataclasses.replace(
                self._remaining, start=entries[-1][0] + b'\0'
            )


class ImageSearch:
    """Executes the query plan for one page of an image list.

    :param accept: returns a record's row, or None if the filters or
        permissions exclude the image
    :param limit: maximum number of rows; None for all
    :param marker: record key of the last image of the previous page; None for
        the first page
    """

    def __init__(
        self,
        records: RecordStore,
        plan: ListPlan,
        order: SortOrder,
        accept: Accept,
        limit: int | None,
        marker: str | None,
    ):
        self._records = records
        self._backend = records.backend
        self._plan = plan
        self._order = order
        self._accept = accept
        self._limit = limit
        self._marker_key = marker
        self._marker: Row | None = None
        self._last = ''
        self._batch = (
            _MAX_BATCH if limit is None else min(limit + _SLACK, _MAX_BATCH)
        )
        self._siblings = Trait.SIBLINGS in self._backend.traits
        self._indexes = {part.index for part in plan.streams}

    def run(self, check_marker: Callable[[Record | None], Row]) -> list[Row]:
        """Return one page of an image list, as rows in sort order.

        :param check_marker: receives the record of the pagination marker,
            which is the last image of the previous page (None if it does not
            exist). Returns its row, or raises an error if the caller may not
            use this marker.
        """
        keys, streams = self._probe(check_marker)
        if (
            keys is not None
            and keys is not self._plan.keys
            and self._is_sorted_by_creation()
        ):
            return list(
                itertools.islice(
                    self._rows(self._read(keys, self._batch)), self._limit
                )
            )
        if keys is not None:
            rows = list(self._rows(self._read(keys, _MAX_BATCH)))
            self._order.sort(rows)
            return rows[: self._limit]
        scanned = self._rows(self._walk(streams))
        if self._plan.grouped:
            scanned = self._sort_groups(scanned)
        return list(itertools.islice(scanned, self._limit))

    # -- the first round trip ---------------------------------------------
    def _probe(
        self, check_marker: Callable[[Record | None], Row]
    ) -> tuple[Sequence[str] | None, list[_RangeCursor]]:
        """Read the marker, and count each filter's index entries.

        :returns: the candidate keys if a filter is selective, otherwise None;
            and the streams to scan
        """
        plan = self._plan
        choices = () if plan.keys is not None else plan.choices
        probes = [
            dataclasses.replace(part, limit=planner.MAX_CANDIDATES + 1)
            for choice in choices
            for part in choice
        ]
        # With a marker, the start of the streams is unknown until the marker
        # has been read.
        prefetch_streams = (
            self._marker_key is None
            and plan.keys is None
            and (len(plan.streams) > 1 or bool(probes))
        )
        streams = [] if self._marker_key else self._streams()
        if prefetch_streams:
            probes += [stream.next_range(self._batch) for stream in streams]
        marker = [self._marker_key] if self._marker_key else []
        if not probes and not marker:
            return plan.keys, streams
        positions, entries = self._backend.scan_and_get(probes, marker)
        if self._marker_key:
            entry = entries.get(self._marker_key)
            self._marker = check_marker(
                None
                if entry is None
                else self._records.read(self._marker_key, entry)
            )
            streams = self._streams()
        if prefetch_streams:
            for stream in reversed(streams):
                stream.add(positions.pop(), self._batch)
        if plan.keys is not None:
            return plan.keys, []
        return self._candidate_keys(choices, positions), streams

    def _is_sorted_by_creation(self) -> bool:
        """Return True if the list is sorted by (created_at, id), the suffix of
        every index term.
        """
        return self._plan.column == 'created_at' and not self._plan.grouped

    def _candidate_keys(
        self,
        choices: Sequence[planner.RangeSet],
        positions: list[list[Position]],
    ) -> list[str] | None:
        """Return the keys that match all selective filters, or None if no
        filter is selective.

        The keys are in the list's order if the list is sorted by creation
        time.
        """
        keys: dict[str, bytes] | None = None
        parts = iter(positions)
        for choice in choices:
            results = [next(parts) for _ in choice]
            if any(len(part) > planner.MAX_CANDIDATES for part in results):
                continue
            matches = {
                key: planner.creation_suffix(term, key)
                for part in results
                for term, key in part
            }
            keys = (
                matches
                if keys is None
                else {
                    key: suffix
                    for key, suffix in keys.items()
                    if key in matches
                }
            )
        if keys is None or len(keys) > planner.MAX_CANDIDATES:
            return None
        if self._is_sorted_by_creation():
            return sorted(
                keys, key=keys.__getitem__, reverse=self._plan.reverse
            )
        return list(keys)

    def _streams(self) -> list[_RangeCursor]:
        streams = []
        for part in self._plan.streams:
            part = dataclasses.replace(part, reverse=self._plan.reverse)
            if self._marker is not None:
                term = planner.marker_term(
                    part, self._order, self._marker, self._plan.grouped
                )
                part = self._after_marker(part, term)
            streams.append(_RangeCursor(part))
        return streams

    def _after_marker(self, part: Range, term: bytes) -> Range:
        if self._plan.reverse:
            stop = index_terms.after(term) if self._plan.grouped else term
            return dataclasses.replace(
                part, stop=stop if part.stop is None else min(stop, part.stop)
            )
        start = term if self._plan.grouped else term + b'\0'
        return dataclasses.replace(
            part, start=start if part.start is None else max(start, part.start)
        )

    # -- scanning ---------------------------------------------------------
    def _walk(self, streams: list[_RangeCursor]) -> Iterator[Record]:
        """Yield the records of all streams in merged order."""
        size = self._batch
        while True:
            page = self._merged(streams, size)
            yield from self._records_of(page)
            if not page:
                return
            size = min(2 * size, _MAX_BATCH)

    def _merged(self, streams: list[_RangeCursor], size: int) -> list[tuple]:
        """Take up to ``size`` index entries from the streams, in order and
        without duplicates.
        """
        page: list[tuple] = []
        while len(page) < size:
            self._fill(streams, size)
            heads = [
                (stream.buffer[-1][:2], stream)
                for stream in streams
                if stream.buffer
            ]
            if not heads:
                break
            pick = max if self._plan.reverse else min
            _, stream = pick(heads, key=lambda head: head[0])
            position = stream.buffer.pop()
            # An image in several scopes has the same term in each.
            if position[1] != self._last:
                self._last = position[1]
                page.append(position)
            if not stream.buffer and not stream.exhausted and page:
                # This stream's next entry is unknown. Return the entries so
                # far, so that a short page needs no further round trip.
                break
        return page

    def _fill(self, streams: list[_RangeCursor], size: int) -> None:
        empty = [
            stream
            for stream in streams
            if not stream.buffer and not stream.exhausted
        ]
        if not empty:
            return
        ranges = [stream.next_range(size) for stream in empty]
        # After the marker's round trip, reading the records of all streams
        # saves another, unless each record is a request of its own.
        read_ahead = self._marker is not None and not self._siblings
        results: Sequence[Sequence[tuple]] = (
            self._backend.fetch_many(ranges)
            if len(streams) == 1 or read_ahead
            else self._backend.scan_and_get(ranges)[0]
        )
        for stream, part in zip(empty, results, strict=True):
            stream.add(part, size)

    def _records_of(self, page: list[tuple]) -> Iterator[Record]:
        """Yield the records of the index entries, reading those that the scan
        did not return.
        """
        # A backend with siblings needs one request per record, so read at most
        # one page's worth at a time.
        size = (
            self._limit if self._siblings and self._limit else len(page)
        ) or 1
        for start in range(0, len(page), size):
            part = page[start : start + size]
            unread = [position[1] for position in part if len(position) == 2]
            entries: Mapping[str, Entry] = (
                self._backend.get_many(unread) if unread else {}
            )
            for position in part:
                entry = (
                    position[2]
                    if len(position) == 3
                    else entries.get(position[1])
                )
                if entry is not None:
                    yield from self._record_if_current(
                        position[0], position[1], entry
                    )

    def _record_if_current(
        self, term: bytes, key: str, entry: Entry
    ) -> Iterator[Record]:
        """Yield the entry's record unless it is unreadable or the index entry
        is stale.
        """
        for record in self._records.readable([(key, entry)]):
            if not self._siblings or index_terms.has(
                record, self._indexes, term
            ):
                yield record

    def _read(self, keys: Sequence[str], batch: int) -> Iterator[Record]:
        for start in range(0, len(keys), batch):
            yield from self._records.get_keys(keys[start : start + batch])

    # -- rows -------------------------------------------------------------
    def _rows(self, records: Iterator[Record]) -> Iterator[Row]:
        for record in green.cooperative(records):
            row = self._accept(record)
            if row is not None and (
                self._marker is None or self._order.is_after(row, self._marker)
            ):
                yield row

    def _sort_groups(self, rows: Iterator[Row]) -> Iterator[Row]:
        """Sort each run of rows that have the same value of the first sort
        key.
        """
        column = self._order.keys[0]
        for _, group in itertools.groupby(rows, lambda row: row[column]):
            part = list(group)
            self._order.sort(part)
            yield from part
