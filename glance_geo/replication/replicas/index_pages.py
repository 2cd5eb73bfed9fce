# SPDX-License-Identifier: Apache-2.0
"""Compacts a node's finished replica reports into replica index pages.

With 100,000 images at each of 500 sites, one record per replica would mean 50
million records at every site. A page lists many replicas of one node in a
single record. Every site drops the individual reports that a page includes.
"""

import collections
import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import report_id
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import replica_index
from glance_geo.core.records.record import Context, Record, includes
from glance_geo.core.records.replica_index import FIELD, IPFS_SUFFIX, IndexPage
from glance_geo.core.records.vectors import Vector
from glance_geo.core.replicas import report_compaction
from glance_geo.core.replicas.lookup import report_from_page
from glance_geo.core.replicas.model import Replica
from glance_geo.core.topology import incarnation_site, site_of
from glance_geo.replication.runtime.clock import Clock

# A page has several kilobytes and each write reaches all sites. So it is
# rewritten only once this many reports have finished, or weekly. With 100
# changes a day at each of 500 sites, each site then receives 1 kB/s.
_MIN_REPORTS = 16
_LONG_SECONDS = 7 * 86_400.0
_FIRST_SECONDS = 86_400.0
_CHECK_SECONDS = 60.0
# Pages written per run. A page with hundreds of images takes 0.1 s.
_PAGES_PER_RUN = 32


class ReportCompactor:
    """Merges a node's replica reports to reduce the number of records.

    Reports are merged into pages: single records that list the replicas of all
    images with a given ID prefix. Not thread-safe: only the image watcher's
    task may use it.

    :param node: name of this node. If empty, no pages are written, and only
        the reports that other nodes have merged are dropped.
    """

    def __init__(self, clock: Clock, records: SiteRecords, node: str):
        self._clock = clock
        self._records = records
        # Page owner -> image ID -> whether its individual report is finished.
        self._singles: dict[str, dict[str, bool]] = (
            {node: {}, f'{node}{IPFS_SUFFIX}': {}} if node else {}
        )
        self._prefixes: dict[str, set[str]] = {}
        # (owner, prefix) whose child pages may be small enough to merge.
        self._shrunk: set[tuple[str, str]] = set()
        self._has_pages: dict[str, bool] = {}
        self._next_check = 0.0
        self._round = self._clock.monotonic() + _FIRST_SECONDS

    # -- change notifications ---------------------------------------------
    def process_record(self, record: Record) -> Iterator[Replica | None]:
        """Track a changed record for compaction, and yield its replica
        reports.

        The record is either one report on a node's replica, or an index page,
        which combines many reports of one node. Individual reports that a page
        supersedes are dropped. Idempotent.

        :returns: the reports that the record contains; None for a removed one
        """
        if self._records.replicates:
            yield Replica.from_record(record)
            return
        page = replica_index.read_page(record)
        if page is not None:
            self._has_pages[page.owner] = True
            yield from self._process_page(page)
        elif not replica_index.is_page(record.id):
            yield from self._process_report(record)

    def _process_page(self, page: IndexPage) -> Iterator[Replica]:
        """Drop the individual reports that a page includes; yield its new
        entries.
        """
        singles = self._singles.get(page.owner, {})
        left = self._records.gc.drop_compacted_reports(page)
        for image in page.compacted_images:
            if image not in left:
                singles.pop(image, None)
            entry = page.find_any(image)
            if entry is not None:
                yield report_from_page(page.owner, image, entry)

    def _process_report(self, single: Record) -> Iterator[Replica | None]:
        owner = replica_index.owner_of(single.id)
        if owner not in self._has_pages:
            # The root page still has a record after a split, with an empty
            # value.
            self._has_pages[owner] = bool(
                self._records.seen_at(
                    f'holding/{replica_index.page_id(owner, "")}'
                )
            )
        if self._has_pages[owner] and self._records.gc.is_dead(single):
            self._records.gc.drop(single.key)
            return
        report = Replica.from_record(single)
        if owner in self._singles:
            self._singles[owner][replica_index.image_of(single.id)] = (
                report is None or report.is_finished
            )
        yield report

    # -- pages ------------------------------------------------------------
    def compact(self, upto: Context) -> None:
        """Combine reports of finished downloads to reduce the record count.

        Individual replica reports are written into index pages, which are
        records that each list many replicas of this node. Pages that have
        become small are merged. Runs at most once a minute, unless there is a
        backlog.

        :param upto: version vector of the writes that this object has
            processed
        """
        now = self._clock.monotonic()
        if now < self._next_check:
            return
        self._next_check = now + _CHECK_SECONDS
        minimum = 1 if now >= self._round else _MIN_REPORTS
        if (
            not (
                self._shrunk
                or any(
                    sum(finished.values()) >= minimum
                    for finished in self._singles.values()
                )
            )
            or self._records.replication.stale_reason
        ):
            return
        shrunk, self._shrunk = self._shrunk, set()
        due = (
            (owner, prefix, images)
            for owner, singles in self._singles.items()
            for prefix, images in self._by_page(owner, singles).items()
            if sum(singles[image] for image in images) >= minimum
        )
        try:
            for owner, prefix in shrunk:
                self._merge(owner, prefix, upto)
            for owner, prefix, images in itertools.islice(due, _PAGES_PER_RUN):
                self._compact_page(owner, prefix, images, upto)
            more = next(due, None)
        except errors.GeoError:
            # A split may be half written, which would hide later additions to
            # the parent page. Reload the pages so that it is finished first.
            self._prefixes.clear()
            self._shrunk |= shrunk
            raise
        if more:
            self._next_check = 0.0  # continue after the watcher's next pass
        elif minimum == 1:
            self._round = now + _LONG_SECONDS

    def _by_page(
        self, owner: str, images: Iterable[str]
    ) -> Mapping[str, list[str]]:
        """Group images by page prefix, splitting pages that would get too
        long.
        """
        while True:
            grouped = self._by_prefix(self._prefixes_of(owner), images)
            long = [
                prefix
                for prefix, page_members in grouped.items()
                if len(page_members) > report_compaction.SPLIT_THRESHOLD
                and len(prefix) < replica_index.DEPTH
            ]
            if not long:
                return grouped
            for prefix in long:
                id = replica_index.page_id(owner, prefix)
                page = replica_index.read_page(
                    self._records.get('holding', id)
                )
                self._prefixes[owner].discard(prefix)
                self._prefixes[owner] |= set(
                    self._split(
                        page
                        or IndexPage(
                            owner, report_compaction.encode_page({}, {})
                        ),
                        prefix,
                    )
                )

    @staticmethod
    def _by_prefix(
        prefixes: Collection[str], images: Iterable[str]
    ) -> Mapping[str, list[str]]:
        grouped = collections.defaultdict(list)
        for image in images:
            full_prefix = replica_index.image_prefix(image)
            grouped[
                next(
                    (
                        full_prefix[:digits]
                        for digits in range(len(full_prefix), 0, -1)
                        if full_prefix[:digits] in prefixes
                    ),
                    '',
                )
            ].append(image)
        return grouped

    def _prefixes_of(self, owner: str) -> set[str]:
        """Return the ID prefixes for which the owner has a page."""
        if owner not in self._prefixes:
            self._prefixes[owner] = set(self._find_prefixes(owner))
        return self._prefixes[owner]

    def _find_prefixes(self, owner: str, prefix: str = '') -> Iterator[str]:
        record = self._records.get(
            'holding', replica_index.page_id(owner, prefix)
        )
        page = replica_index.read_page(record)
        if page is not None:
            # The agent may have stopped in the middle of a split or a merge.
            self._clear_merged(page, prefix)
            yield from self._split_if_long(page, prefix)
        elif record is not None and len(prefix) < replica_index.DEPTH:
            for digit in report_compaction.DIGITS:
                yield from self._find_prefixes(owner, prefix + digit)

    def _compact_page(
        self, owner: str, prefix: str, images: Collection[str], upto: Context
    ) -> None:
        """Add the finished reports under a prefix to its page.

        :param images: the images under the prefix that have individual reports
        """
        site_vector = _site_vector(owner, upto)
        by_key = {
            record.key: record
            for record in self._records.states(
                [f'holding/{report_id(image, owner)}' for image in images]
            )
        }
        for image in images:
            if f'holding/{report_id(image, owner)}' not in by_key:
                del self._singles[owner][image]
        singles = [
            record for record in by_key.values() if isinstance(record, Record)
        ]
        id = replica_index.page_id(owner, prefix)

        def change(present: Record | None) -> dict[str, Any] | None:
            value = report_compaction.compact_reports(
                replica_index.read_page(present), owner, singles, site_vector
            )
            fits = replica_index.is_valid_page(value)
            return {FIELD: value} if value['taken'] and fits else None

        self._save_page_images(id, singles)
        page = replica_index.read_page(
            self._records.update('holding', id, change)
        )
        for image in set(images) - set(page.compacted_images if page else ()):
            # Do not try this report again until it changes.
            if image in self._singles[owner]:
                self._singles[owner][image] = False
        if page is not None:
            self._prefixes[owner].discard(prefix)
            self._prefixes[owner] |= set(self._split_if_long(page, prefix))

    def _save_page_images(self, id: str, singles: Iterable[Record]) -> None:
        """Save a page's image IDs and manifests locally, before writing the
        page.

        A rebuild of the chunk index needs this list.
        """
        page_images = self._records.gc.load_page_images(id)
        for single in singles:
            report = Replica.from_record(single)
            if report and report.manifest and report.total_chunks:
                page_images[report.image] = bytes.fromhex(report.manifest)
            else:
                page_images.pop(replica_index.image_of(single.id), None)
        self._records.gc.save_page_images(id, page_images)

    def _split_if_long(self, page: IndexPage, prefix: str) -> Iterator[str]:
        """Split a page if it is too long; yield the resulting prefixes."""
        if prefix and len(page) <= report_compaction.MERGE_THRESHOLD:
            self._shrunk.add((page.owner, prefix[:-1]))
        if (
            len(page) <= report_compaction.SPLIT_THRESHOLD
            or len(prefix) == replica_index.DEPTH
        ):
            yield prefix
        else:
            yield from self._split(page, prefix)

    def _split(self, page: IndexPage, prefix: str) -> Iterator[str]:
        """Split a page and yield the resulting prefixes.

        The child pages are written first and have the same content, so readers
        get correct results at every step.
        """
        id = replica_index.page_id(page.owner, prefix)
        page_images = self._records.gc.load_page_images(id)
        for child_prefix, value in report_compaction.split_page(
            page, prefix
        ).items():
            child_id = replica_index.page_id(page.owner, child_prefix)
            self._records.gc.save_page_images(
                child_id,
                {
                    image: manifest
                    for image, manifest in page_images.items()
                    if replica_index.image_prefix(image).startswith(
                        child_prefix
                    )
                },
            )
            self._write(child_id, value)
            yield from self._split_if_long(
                IndexPage(page.owner, value), child_prefix
            )
        self._write(id, None)
        self._records.gc.save_page_images(id, {})

    def _child_pages(self, owner: str, prefix: str) -> list[Record]:
        """Return the records of the child pages of a prefix."""
        ids = [
            replica_index.page_id(owner, prefix + digit)
            for digit in report_compaction.DIGITS
        ]
        states = self._records.states([f'holding/{id}' for id in ids])
        return [record for record in states if isinstance(record, Record)]

    def _merge(self, owner: str, prefix: str, upto: Context) -> None:
        """Merge the 16 child pages of a prefix into one, if few images
        remain.
        """
        prefixes = {prefix + digit for digit in report_compaction.DIGITS}
        if not prefixes <= self._prefixes_of(owner):
            return
        children = self._child_pages(owner, prefix)
        if report_compaction.MERGE_THRESHOLD < sum(
            len(page)
            for page in map(replica_index.read_page, children)
            if page
        ):
            return
        site_vector = _site_vector(owner, upto)
        if not all(
            includes(site_vector, replica_index.owner_writes(child, owner))
            for child in children
        ):
            # retry after the watcher catches up
            self._shrunk.add((owner, prefix))
            return
        value = report_compaction.merge_pages(
            children,
            owner,
            (
                image
                for image in self._singles[owner]
                if replica_index.image_prefix(image).startswith(prefix)
            ),
            site_vector,
        )
        id = replica_index.page_id(owner, prefix)
        page_images: dict[str, bytes] = {}
        for child in children:
            page_images |= self._records.gc.load_page_images(child.id)
        self._records.gc.save_page_images(id, page_images)
        self._write(id, value)
        page = IndexPage(owner, value)
        self._clear_merged(page, prefix)
        self._prefixes[owner] -= prefixes
        self._prefixes[owner] |= set(self._split_if_long(page, prefix))

    def _clear_merged(self, page: IndexPage, prefix: str) -> None:
        """Clear the child pages that a merged page has replaced."""
        for child in self._child_pages(page.owner, prefix):
            if replica_index.read_page(
                child
            ) is not None and page.includes_page(child):
                self._write(child.id, None)
                self._records.gc.save_page_images(child.id, {})

    def _write(self, id: str, value: Mapping[str, Any] | None) -> None:
        self._records.update('holding', id, lambda present: {FIELD: value})


def _site_vector(owner: str, upto: Context) -> Context:
    """Return the entries of a version vector that belong to the owner's
    site.
    """
    site = site_of(owner)
    return Vector(
        {
            name: number
            for name, number in upto.items()
            if incarnation_site(name) == site
        }
    )
