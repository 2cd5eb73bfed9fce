# SPDX-License-Identifier: Apache-2.0
"""Garbage collection of tombstones and of other obsolete records."""

import contextlib
import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.records import (
    codec,
    deletion_markers,
    lifetimes,
    replica_index,
    trash,
)
from glance_geo.core.records.quarantine import DROPPED
from glance_geo.core.records.record import Creation, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.topology import site_of
from glance_geo.db.records import index_terms
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.local_state import wall_ms

PAGE = 'page'
"""Name prefix of the local documents that list a replica index page's images.
"""


def _is_past(at: int | None) -> bool:
    return at is not None and at <= wall_ms() * 1000


class RecordCollector:
    """Garbage-collects deleted and expired records.

    A record that replication must never resurrect leaves a small deletion
    marker.
    """

    def __init__(self, records: RecordEntries):
        self._records = records
        self._backend = records.backend
        self._local_state = records.local_state

    def is_deleted_or_expired(self, record: Record) -> bool:
        """Return True if a record is deleted or its expiry time has passed."""
        return index_terms.deletion_time(record) is not None or _is_past(
            lifetimes.expiry(record)
        )

    def is_marked(self, key: str, creation: Creation | None) -> bool:
        """Return True if a deletion marker shows that a record was deleted.

        See ``core.records.deletion_markers``.

        :param creation: identifies the write that created the record, because
            several records can use the same key over time
        """
        entry = self._backend.get(key)
        try:
            return entry is not None and deletion_markers.proves_deletion(
                self._records.state(key, entry), creation
            )
        except errors.UNREADABLE_RECORD:
            return False

    def images_with_field_tombstones(self) -> Iterator[Record]:
        """Yield the images that contain tombstones of removed fields."""
        for _, key, entry in self._records.positions(index_terms.REMOVED):
            try:
                yield self._records.state(key, entry)
            except errors.UNREADABLE_RECORD as error:
                self._records.note_unreadable(key, str(error))

    def is_dead(self, record: Record) -> bool:
        """Return True if local metadata proves that a record is obsolete.

        A record is obsolete in these cases:

        - It was deleted, and its tombstone was garbage-collected.
        - It is a placement or a node's replica report for such a deleted
          image.
        - It reports replicas that a newer summary record (a replica index
          page) already includes.
        """
        if self.is_marked(record.key, record.creation):
            return True
        if record.kind == 'placement':
            return self._has_marker(record.id)
        if record.kind != 'holding':
            return False
        if replica_index.is_page(record.id):
            page = self._latest_page(replica_index.parent_keys(record.id))
            return page is not None and page.includes_page(record)
        page = self._page_of(record)
        if page is not None and page.includes_report(record):
            return True
        image = (resolved_values(record).get('holding') or {}).get('image')
        return isinstance(image, str) and self._has_marker(image)

    def _has_marker(self, image: str) -> bool:
        """Return True if only a deletion marker remains of an image."""
        entry = self._backend.get(f'image/{image}')
        try:
            return (
                entry is not None
                and self._records.state(f'image/{image}', entry).is_marker
            )
        except errors.UNREADABLE_RECORD:
            return False

    def _is_report_of_retired_site(self, record: Record) -> bool:
        """Return True for a replica report of a retired site, which reports
        again if it rejoins.
        """
        if record.kind != 'holding':
            return False
        site = site_of(replica_index.owner_of(record.id))
        return any(
            bool(resolved_values(site_record).get('retired'))
            for site_record in self._records.stored_states([f'site/{site}'])
            if isinstance(site_record, Record)
        )

    def _is_orphaned_placement(self, record: Record) -> bool:
        """Return True for an ended placement of an unknown image; it has no
        effect.
        """
        return (
            record.kind == 'placement'
            and self.is_deleted_or_expired(record)
            and not any(self._records.states([f'image/{record.id}']))
        )

    def _page_of(self, report: Record) -> replica_index.IndexPage | None:
        """Return the replica index page that may include a replica report."""
        owner = replica_index.owner_of(report.id)
        image = replica_index.image_of(report.id)
        return self._latest_page(replica_index.keys(owner, image))

    def _latest_page(
        self, keys: Sequence[str]
    ) -> replica_index.IndexPage | None:
        return replica_index.authoritative_page(
            record
            for record in self._records.stored_states(keys)
            if isinstance(record, Record)
        )

    def drop_compacted_reports(
        self, page: replica_index.IndexPage
    ) -> set[str]:
        """Delete per-image replica records that a summary record has replaced.

        A node reports each of its replicas in a separate record. To save
        space, many of these reports are later compacted into one summary.

        :param page: the summary; only the reports from its latest compaction
            are deleted
        :returns: IDs of the images whose report was kept because it has
            changed since the compaction
        """
        images = {
            f'holding/{image}.{page.owner}': image
            for image in page.compacted_images
        }
        remaining = set()
        for key, entry in self._backend.get_many(list(images)).items():
            try:
                compacted = page.includes_report(
                    self._records.state(key, entry)
                )
            except errors.UNREADABLE_RECORD:
                compacted = False
            if not compacted or not self.purge(key, entry.token):
                remaining.add(images[key])
        return remaining

    def save_page_images(self, id: str, images: Mapping[str, bytes]) -> None:
        """Save the list of images in a replica index page, at this site only.

        A replica index page is a record that summarizes many of a node's
        replicas, and identifies their images only by hashes. A rebuild of the
        node's chunk index needs the full IDs.

        :param id: ID of the page's record
        :param images: manifest ID by image ID
        """
        self._local_state.change(f'{PAGE}/{id}', lambda present: dict(images))

    def load_page_images(self, id: str) -> dict[str, bytes]:
        """Return the locally saved list of images in a replica index page.

        A replica index page is a record that summarizes many of a node's
        replicas, and identifies their images only by hashes.

        :param id: ID of the page's record
        :returns: manifest ID by image ID; empty if no list was saved
        """
        return self._local_state.get(f'{PAGE}/{id}')

    def may_have_been_purged(self, record: Record) -> bool:
        """Return True if garbage collection may have erased a record entirely.

        If a peer has such a record and this site has no trace of it, the
        difference does not indicate missed replication.
        """
        if record.is_marker:
            return _is_past(lifetimes.final_expiry(record))
        return (
            self.is_dead(record)
            or self._is_report_of_retired_site(record)
            or self._is_orphaned_placement(record)
            or _is_past(lifetimes.expiry(record))
            and _is_past(lifetimes.final_expiry(record))
        )

    def tombstones(self, before_us: int) -> Iterator[tuple[Record, Any]]:
        """Yield (record, compare-and-set token) for records to
        garbage-collect.

        The candidates are deleted records, expired tasks and expired deletion
        markers.

        :param before_us: cutoff for deletion or expiry, in microseconds since
            1970
        """
        before_us = max(0, before_us)
        for term, key, entry in itertools.chain(
            self._records.positions(
                index_terms.GONE, stop=b'%016x' % before_us
            ),
            self._records.positions(
                index_terms.MARKERS_UNTIL, stop=index_terms.until(before_us)
            ),
        ):
            try:
                record = self._records.state(key, entry)
            except errors.UNREADABLE_RECORD as error:
                self._records.note_unreadable(key, str(error))
                continue
            # A stale Riak replica can list a record that is live again.
            is_current = self._records.numbered or index_terms.has(
                record, (index_terms.GONE, index_terms.MARKERS_UNTIL), term
            )
            if is_current:
                yield record, entry.token

    def purge_from_trash(self, key: str) -> None:
        """Remove an image from the trash of this site only. Idempotent.

        :raises StaleToken: the record changed during the call
        """
        self._change_receipt(key, is_purged=True)

    def begin_trash_period(self, key: str) -> None:
        """Let a deleted record's trash period begin now, unless it changes."""
        with contextlib.suppress(errors.StaleToken):
            count_us = self._records.observed.read().count_us
            self._change_receipt(key, observed_us=count_us)

    def _change_receipt(self, key: str, **values: Any) -> None:
        entry = self._backend.get(key)
        if entry is None:
            return
        record = self._records.read(key, entry)
        if receipt := trash.receipt_of(record):
            record.receipt = receipt._replace(**values)
            self._backend.put(
                key,
                codec.encode(record),
                entry.token,
                self._records.terms(record),
            )

    def purge(self, key: str, token: Any) -> bool:
        """Erase a record from the backend, leaving no tombstone or other
        trace.

        :param token: compare-and-set token from reading the record
        :returns: False if the record has changed since it was read
        """
        try:
            self._backend.delete(key, token)
        except errors.StaleToken:
            return False
        self._records.notify_change(key)
        return True

    def compact_tombstone(self, record: Record, token: Any) -> bool:
        """Garbage-collect a tombstone, and return True on success.

        If replication must never resurrect the record, a deletion marker
        replaces the tombstone. Otherwise the tombstone is erased.

        :param token: compare-and-set token from reading the record
        :returns: False if the record is still needed, or has changed since it
            was read
        """
        if record.kind in deletion_markers.IMAGE_DEPENDENT_KINDS and not (
            self.is_dead(record)
            or self._is_report_of_retired_site(record)
            or self._is_orphaned_placement(record)
        ):
            return False
        marker = deletion_markers.remainder_after_gc(record, wall_ms() * 1000)
        if marker is None:
            return self.purge(record.key, token)
        try:
            self._backend.put(
                marker.key,
                codec.encode(marker),
                token,
                index_terms.of(marker, self._records.numbered),
            )
        except errors.StaleToken:
            return False
        self._records.notify_change(marker.key)
        return True

    def drop(self, key: str) -> bool:
        """Erase the record at ``key`` if local metadata proves it obsolete.

        An example is the placement of an image that was deleted and
        garbage-collected. A record that is not deleted or expired is
        quarantined first, unless it is a placement or a replica report, which
        agents recreate.

        :returns: whether the record was erased
        """
        entry = self._backend.get(key)
        if entry is None:
            return False
        record = self._records.state(key, entry)
        if record.is_marker or not self.is_dead(record):
            return False
        self.quarantine_if_live(record)
        return self.purge(key, entry.token)

    def quarantine_if_live(self, record: Record) -> None:
        """Quarantine a live record before its removal. Replica reports and
        placements are exempt, because agents recreate them.
        """
        if (
            not self.is_deleted_or_expired(record)
            and record.kind not in deletion_markers.IMAGE_DEPENDENT_KINDS
        ):
            self._records.quarantine.add(
                DROPPED,
                record.key,
                'the record was permanently deleted at other sites',
                codec.encode(record),
            )
