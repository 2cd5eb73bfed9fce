# SPDX-License-Identifier: Apache-2.0
"""Gathers what a node told of single images into pages, once it has settled,
and removes here what any node has gathered.

With 100,000 images at each of 500 sites, a record for each that a node holds
would be 50 million at every site.
"""

import collections
import itertools
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import report_id
from glance_geo.core.images.replica_reports import ReplicaReport
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import replica_index, report_compaction
from glance_geo.core.records.record import Context, Record, includes
from glance_geo.core.records.replica_index import FIELD, IPFS_SUFFIX, IndexPage
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.vectors import Vector
from glance_geo.core.replicas import report_from_page
from glance_geo.core.topology import incarnation_site
from glance_geo.replication.cluster import membership

# A page has some kilobytes, and each time that it is written all sites get it:
# so many images must have settled, or some for a week. With a hundred changes
# a day at each of 500 sites, pages are then 1 kB/s to each of them.
_MANY = 16
_LONG_SECONDS = 7 * 86_400.0
_FIRST_SECONDS = 86_400.0
_LOOK_SECONDS = 60.0
# Pages that are written in a row; with hundreds of images each takes 0.1 s.
_AT_ONCE = 32


class Gatherer:
    """Writes the pages of one node. For one thread: that which follows the
    records.

    :param node: its name; '': none, what others gathered is removed here
    """

    def __init__(self, log: SiteRecords, node: str):
        self._log = log
        # Owner of pages -> image -> whether what is told of it has settled.
        self._singles: dict[str, dict[str, bool]] = (
            {node: {}, f'{node}{IPFS_SUFFIX}': {}} if node else {}
        )
        self._parts: dict[str, set[str]] = {}
        # (owner, part) whose pages may have few images by now.
        self._shrunk: set[tuple[str, str]] = set()
        self._has_pages: dict[str, bool] = {}
        self._look = 0.0
        self._round = time.monotonic() + _FIRST_SECONDS

    # -- news -------------------------------------------------------------
    def told(self, record: Record) -> Iterator[ReplicaReport | None]:
        """Take note of a holding, or of a page; remove what counts no more.

        May be repeated.

        :returns: the holdings that are told by it
        """
        if self._log.replicates:
            yield resolved_values(record).get('holding')
            return
        page = replica_index.read_page(record)
        if page is not None:
            self._has_pages[page.owner] = True
            yield from self._gathered(page)
        elif not replica_index.is_page(record.id):
            yield from self._told_singly(record)

    def _gathered(self, page: IndexPage) -> Iterator[ReplicaReport]:
        """Remove the single holdings that a page took in."""
        mine = self._singles.get(page.owner, {})
        left = self._log.drop_compacted_reports(page)
        for image in page.compacted_images:
            if image not in left:
                mine.pop(image, None)
            whole = page.find_any(image)
            if whole is not None:
                yield report_from_page(
                    page.owner, image, whole, {'manifest': ''}
                )

    def _told_singly(self, single: Record) -> Iterator[ReplicaReport | None]:
        owner = replica_index.owner_of(single.id)
        if owner not in self._has_pages:
            # A page that was split is there still, as one that has ended.
            self._has_pages[owner] = bool(
                self._log.seen_at(
                    f'holding/{replica_index.page_id(owner, "")}'
                )
            )
        if self._has_pages[owner] and self._log.is_dead(single):
            self._log.drop(single.key)
            return
        holding = resolved_values(single).get('holding')
        if owner in self._singles:
            self._singles[owner][replica_index.image_of(single.id)] = (
                report_compaction.is_finished(holding or {})
            )
        yield holding

    # -- pages ------------------------------------------------------------
    def gather(self, upto: Context) -> None:
        """Write those pages for which it is time.

        :param upto: the writes of which this was ``told``
        """
        now = time.monotonic()
        if now < self._look:
            return
        self._look = now + _LOOK_SECONDS
        least = 1 if now >= self._round else _MANY
        if (
            not (
                self._shrunk
                or any(
                    sum(its.values()) >= least
                    for its in self._singles.values()
                )
            )
            or self._log.stale_reason
            or not membership.all_support_index_pages(self._log)
        ):
            return
        shrunk, self._shrunk = self._shrunk, set()
        due = (
            (owner, part, images)
            for owner, singles in self._singles.items()
            for part, images in self._by_page(owner, singles).items()
            if sum(singles[image] for image in images) >= least
        )
        try:
            for owner, part in shrunk:
                self._unite(owner, part, upto)
            for owner, part, images in itertools.islice(due, _AT_ONCE):
                self._take_in(owner, part, images, upto)
            more = next(due, None)
        except errors.GeoError:
            # Half a split may be written, which hides what the page takes in
            # that is being split: it is found and done first.
            self._parts.clear()
            self._shrunk |= shrunk
            raise
        if more:
            self._look = 0.0  # records are followed in between
        elif least == 1:
            self._round = now + _LONG_SECONDS

    def _by_page(
        self, owner: str, images: Iterable[str]
    ) -> Mapping[str, list[str]]:
        """Return images by the part of them that has one page; split those
        that would get too long."""
        while True:
            found = self._by_part(self._parts_of(owner), images)
            long = [
                part
                for part, its in found.items()
                if len(its) > report_compaction.SPLIT_THRESHOLD
                and len(part) < replica_index.DEPTH
            ]
            if not long:
                return found
            for part in long:
                id = replica_index.page_id(owner, part)
                page = replica_index.read_page(self._log.get('holding', id))
                self._parts[owner].discard(part)
                self._parts[owner] |= set(
                    self._split(
                        page
                        or IndexPage(
                            owner, report_compaction.encode_page({}, {})
                        ),
                        part,
                    )
                )

    @staticmethod
    def _by_part(
        parts: Collection[str], images: Iterable[str]
    ) -> Mapping[str, list[str]]:
        found = collections.defaultdict(list)
        for image in images:
            whole = replica_index.image_prefix(image)
            found[
                next(
                    (
                        whole[:digits]
                        for digits in range(len(whole), 0, -1)
                        if whole[:digits] in parts
                    ),
                    '',
                )
            ].append(image)
        return found

    def _parts_of(self, owner: str) -> set[str]:
        """Return the parts of an owner's images that have pages."""
        if owner not in self._parts:
            self._parts[owner] = set(self._find_parts(owner))
        return self._parts[owner]

    def _find_parts(self, owner: str, part: str = '') -> Iterator[str]:
        record = self._log.get('holding', replica_index.page_id(owner, part))
        page = replica_index.read_page(record)
        if page is not None:
            # Perhaps it was about to be split when the agent ended, or had
            # just been written in the place of smaller ones.
            self._end_united(page, part)
            yield from self._split_if_long(page, part)
        elif record is not None and len(part) < replica_index.DEPTH:
            for digit in report_compaction.DIGITS:
                yield from self._find_parts(owner, part + digit)

    def _take_in(
        self, owner: str, part: str, images: Collection[str], upto: Context
    ) -> None:
        """Write a page that takes in what settled of its part.

        :param images: all of it that have single holdings
        """
        mine = _own(owner, upto)
        found = {
            each.key: each
            for each in self._log.states(
                [f'holding/{report_id(image, owner)}' for image in images]
            )
        }
        for image in images:
            if f'holding/{report_id(image, owner)}' not in found:
                del self._singles[owner][image]
        singles = [each for each in found.values() if isinstance(each, Record)]
        id = replica_index.page_id(owner, part)

        def change(present: Record | None) -> dict[str, Any] | None:
            value = report_compaction.compact_reports(
                replica_index.read_page(present), owner, singles, mine
            )
            fits = replica_index.is_valid_page(value)
            return {FIELD: value} if value['taken'] and fits else None

        self._note(id, singles)
        page = replica_index.read_page(self._log.update('holding', id, change))
        for image in set(images) - set(page.compacted_images if page else ()):
            # Not again before it changes.
            if image in self._singles[owner]:
                self._singles[owner][image] = False
        if page is not None:
            self._parts[owner].discard(part)
            self._parts[owner] |= set(self._split_if_long(page, part))

    def _note(self, id: str, singles: Iterable[Record]) -> None:
        """Keep which images a page is about, before it says so: an index of
        chunks that is made anew asks for that."""
        noted = self._log.load_page_images(id)
        for single in singles:
            holding = resolved_values(single).get('holding') or {}
            if holding.get('manifest') and holding['total']:
                noted[holding['image']] = bytes.fromhex(holding['manifest'])
            else:
                noted.pop(replica_index.image_of(single.id), None)
        self._log.save_page_images(id, noted)

    def _split_if_long(self, page: IndexPage, part: str) -> Iterator[str]:
        """Split a page if it is too long; yield the parts of what there is
        then."""
        if part and len(page) <= report_compaction.MERGE_THRESHOLD:
            self._shrunk.add((page.owner, part[:-1]))
        if (
            len(page) <= report_compaction.SPLIT_THRESHOLD
            or len(part) == replica_index.DEPTH
        ):
            yield part
        else:
            yield from self._split(page, part)

    def _split(self, page: IndexPage, part: str) -> Iterator[str]:
        """Split a page; yield the parts of what there is then.

        The smaller ones are written first, and tell the same: whoever meets
        some of them, or all, is told what is so.
        """
        id = replica_index.page_id(page.owner, part)
        noted = self._log.load_page_images(id)
        for its, value in report_compaction.split_page(page, part).items():
            smaller = replica_index.page_id(page.owner, its)
            self._log.save_page_images(
                smaller,
                {
                    image: manifest
                    for image, manifest in noted.items()
                    if replica_index.image_prefix(image).startswith(its)
                },
            )
            self._write(smaller, value)
            yield from self._split_if_long(IndexPage(page.owner, value), its)
        self._write(id, None)
        self._log.save_page_images(id, {})

    def _smaller(self, owner: str, part: str) -> list[Record]:
        """Return the records of the pages that a part's is split into."""
        ids = [
            replica_index.page_id(owner, part + digit)
            for digit in report_compaction.DIGITS
        ]
        found = self._log.states([f'holding/{id}' for id in ids])
        return [each for each in found if isinstance(each, Record)]

    def _unite(self, owner: str, part: str, upto: Context) -> None:
        """Write one page instead of the sixteen that a part was split into, if
        few images are left in them."""
        parts = {part + digit for digit in report_compaction.DIGITS}
        if not parts <= self._parts_of(owner):
            return
        smaller = self._smaller(owner, part)
        if report_compaction.MERGE_THRESHOLD < sum(
            len(page) for page in map(replica_index.read_page, smaller) if page
        ):
            return
        mine = _own(owner, upto)
        if not all(
            includes(mine, replica_index.owner_writes(each, owner))
            for each in smaller
        ):
            self._shrunk.add((owner, part))  # once that was followed
            return
        value = report_compaction.merge_pages(
            smaller,
            owner,
            (
                image
                for image in self._singles[owner]
                if replica_index.image_prefix(image).startswith(part)
            ),
            mine,
        )
        id = replica_index.page_id(owner, part)
        noted: dict[str, bytes] = {}
        for each in smaller:
            noted |= self._log.load_page_images(each.id)
        self._log.save_page_images(id, noted)
        self._write(id, value)
        page = IndexPage(owner, value)
        self._end_united(page, part)
        self._parts[owner] -= parts
        self._parts[owner] |= set(self._split_if_long(page, part))

    def _end_united(self, page: IndexPage, part: str) -> None:
        """End the smaller pages that one was written in the place of."""
        for each in self._smaller(page.owner, part):
            if replica_index.read_page(
                each
            ) is not None and page.includes_page(each):
                self._write(each.id, None)
                self._log.save_page_images(each.id, {})

    def _write(self, id: str, value: Mapping[str, Any] | None) -> None:
        self._log.update('holding', id, lambda present: {FIELD: value})


def _own(owner: str, upto: Context) -> Context:
    """Return those of some writes that are of an owner's site."""
    site = replica_index.site_of(owner)
    return Vector(
        {
            name: number
            for name, number in upto.items()
            if incarnation_site(name) == site
        }
    )
