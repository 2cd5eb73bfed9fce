# SPDX-License-Identifier: Apache-2.0
"""The records of a site in pieces: what one request of a peer costs is
bounded, whatever there is, and who was cut off goes on where it was."""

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
from glance_geo.db.records.change_feed import Followed
from glance_geo.db.records.stability_rounds import Rounds
from glance_geo.db.records.vectors import CHANGED

_BATCH = 200


class RecordPages(Rounds):
    """Gives records in pieces."""

    def __init__(
        self, engine: MetadataBackend, site: str, fence_dir: str | None = None
    ):
        super().__init__(engine, site, fence_dir)
        self._followed = Followed()

    # -- what is newer ----------------------------------------------------
    def newer(self, than: Mapping[str, int]) -> Iterator[Record | Unreadable]:
        """Yield the records with writes that a vector has not seen.

        Per incarnation in the order of the writes; a record that is newer in
        several is yielded once. In the place of one that can't be read comes
        word of it, once for each of its newer writes.
        """
        sent: set[str] = set()
        if not self.numbered:
            for keys in self._followed.pages(self.engine, than.get(CHANGED)):
                yield from self._states(keys)
            return
        for index in self.engine.indexes(index_terms.SEEN):
            known = than.get(index[len(index_terms.SEEN) :], 0)
            for _, found in self._of_index(index, known + 1, sent):
                yield found

    def _of_index(
        self, index: str, position: int, sent: set[str]
    ) -> Iterator[tuple[int, Record | Unreadable]]:
        start = b'%016x' % position
        incarnation = index.removeprefix(index_terms.SEEN)
        batch = _BATCH
        ended: set[str] = set()
        while True:
            page = self.engine.scan(index, start, None, False, batch)
            counters = {
                key: int(term[:16], 16)
                for term, key in page
                if key not in sent and key not in ended
            }
            for found in self._states(list(counters)):
                if isinstance(found, Unreadable):
                    found = dataclasses.replace(
                        found, dot=(incarnation, counters[found.key])
                    )
                elif len(found.seen) > 1:  # it is in other indexes, too
                    sent.add(found.key)
                yield counters[found.key], found
            if len(page) < batch:
                return
            # Not past it: two records may have seen the same write. Of a site
            # that means harm, more of them than are read at a time.
            last = page[-1][0]
            ended = {key for term, key in page if term == last}
            batch = 2 * batch if last == start else _BATCH
            start = last

    def newer_page(
        self, than: Mapping[str, int], limit: int, marked: bytes | None = None
    ) -> RecordPage:
        """Begin a page of what is newer than a vector.

        :param limit: of records, about
        :param marked: where to go on among the markers, which come first;
            None: none of them
        """
        # Read before the records: what is written meanwhile is sent, and
        # then sent once more; the other order would skip it.
        mine = self.vector() if than else self.whole_vector()
        page = RecordPage(mine)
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
            for term, found in self._marked(marked):
                if count >= limit:
                    page.stop(than, marked)
                    return
                yield found
                count, marked = count + 1, term
        done: Context = {}
        newer = self._newer_of(than)
        for name in newer:
            number = known = than.get(name, 0)
            index = index_terms.SEEN + name
            for number, found in self._of_index(index, known + 1, sent):
                # All writes before this one were sent.
                if count >= limit and number - 1 > known:
                    done[name] = number - 1
                    rest = {each: than.get(each, 0) for each in newer}
                    page.stop(
                        _through(than, page.vector, {**rest, **done}), None
                    )
                    return
                yield found
                count += 1
            whole = page.vector.get(name, 0)
            done[name] = (
                number if whole == vectors.PRUNED else max(number, whole)
            )

    def _newer_of(self, than: Mapping[str, int]) -> list[str]:
        """Return the incarnations of which there is something newer: of
        hundreds mostly none, so that they are asked for all at once.

        Beyond what this site vouches for, too: it is sent all the same.
        """
        names = [
            index.removeprefix(index_terms.SEEN)
            for index in self.engine.indexes(index_terms.SEEN)
        ]
        found, _ = self.engine.scan_and_get(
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
            for name, any_newer in zip(names, found, strict=True)
            if any_newer
        ]

    def _marked(
        self, after: bytes
    ) -> Iterator[tuple[bytes, Record | Unreadable]]:
        for place, index in enumerate(
            (index_terms.MARKERS, index_terms.MARKERS_UNTIL)
        ):
            mark = bytes([place])
            if mark < after[:1]:
                continue
            start = _behind(after[1:]) if mark == after[:1] else b''
            for term, key, entry in self._positions(index, start):
                for found in self._decoded([(key, entry)]):
                    yield mark + term, found

    # -- comparing --------------------------------------------------------
    def kind_indexes(self) -> list[str]:
        """Return the indexes that each record is in one of."""
        return (
            [index_terms.CHANGED]
            if not self.numbered
            else self.engine.indexes(index_terms.kind_index(''))
        )

    def list_digests(
        self, index: str, after: bytes, until: bytes | None, limit: int
    ) -> tuple[list[RecordDigest], bytes | None]:
        """Return the digests of an index's records after one position and
        up to another, at most so many; reads these records.

        :param until: the last position; None: to the end
        :returns: (what was found, the last position that was looked at:
            ``until``, if that were all)
        """
        asked = (
            index,
            _behind(after),
            None if until is None else _behind(until),
            False,
            limit,
        )
        batch: Sequence[Any] = self.engine.fetch(*asked)
        found = [
            RecordDigest(term, each.key, digests.digest(each))
            for (term, key, entry) in batch
            for each in self._decoded([(key, entry)])
        ]
        if len(batch) < limit:
            # An entry that was lost must not end it early.
            batch = self.engine.scan(*asked)
        last = until if len(batch) < limit else batch[-1][0]
        met = {each.key for each in found}
        for key in set(self.unreadable) - met:
            kind, _, id = key.partition('/')
            if (
                index_terms.kind_index(kind) == index
                and id.encode() > after
                and (last is None or id.encode() <= last)
                and self.engine.get(key) is None
            ):
                del self.unreadable[key]
        return found, last

    def count_records(
        self, index: str, after: bytes, limit: int
    ) -> tuple[int, bytes | None]:
        """Count an index's records after a position, up to so many.

        :returns: (how many, where to go on; None: these were all)
        """
        found = self.engine.scan(index, _behind(after), None, False, limit)
        return len(found), found[-1][0] if len(found) == limit else None


def _behind(position: bytes) -> bytes:
    """Return the first position after one; b'' is before all."""
    return position + b'\0' if position else b''


def _through(than: Context, mine: Context, newer: Context) -> Context:
    """Return up to where a page goes that others follow.

    :param than: what the other site had
    :param mine: what this one has
    :param newer: up to where that has come of which there is something newer
    """
    # What is settled here counts once all of it has come.
    singly = {
        name: number
        for name, number in mine.items()
        if name != pruned_key(incarnation_site(name))
    }
    return Vector({**join(than, singly), **newer}).compact()
