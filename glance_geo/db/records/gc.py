# SPDX-License-Identifier: Apache-2.0
"""Forgetting records that every site has passed, and the index's upkeep."""

import dataclasses
import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Entry, IndexCheckResult, Term
from glance_geo.core.records import (
    codec,
    collisions,
    deletion_markers,
    lifetimes,
    replica_index,
)
from glance_geo.core.records.quarantine import DROPPED
from glance_geo.core.records.record import PENDING, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.records import index_check, index_terms
from glance_geo.db.records.batches import RecordPages
from glance_geo.db.records.entries import UNREADABLE
from glance_geo.db.records.local_state import wall_ms
from glance_geo.disk import free_space

PAGE = 'page'
"""Begins the names of notes of what pages are about."""


def _is_past(at: int | None) -> bool:
    return at is not None and at <= wall_ms() * 1000


class RecordUpkeep(RecordPages):
    """Removes what must not be kept for ever; what must not come back leaves
    a marker."""

    @property
    def free_bytes(self) -> int | None:
        """What is left of the disk that the records are on; None where they
        are not in a file."""
        file = self.engine.file
        return None if file is None else free_space.free(file)

    # -- forgetting -------------------------------------------------------
    def is_deleted_or_expired(self, record: Record) -> bool:
        """Say whether a record is deleted, or expired."""
        return index_terms.gone_since(record) is not None or _is_past(
            lifetimes.expiry(record)
        )

    def is_dead(self, record: Record) -> bool:
        """Say whether what is here tells that a record counts no more: its own
        marker, or that of the image of which it is a holding, or a decision,
        or the page that has taken it in."""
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
        """Say whether nothing but a marker is left of an image."""
        entry = self.engine.get(f'image/{image}')
        try:
            return (
                entry is not None
                and self.state(f'image/{image}', entry).is_marker
            )
        except UNREADABLE:
            return False

    def _has_left(self, record: Record) -> bool:
        """Say whether a record is of what a site held that is retired: if it
        comes back it tells anew."""
        if record.kind != 'holding':
            return False
        site = replica_index.site_of(replica_index.owner_of(record.id))
        return any(
            bool(resolved_values(found).get('retired'))
            for found in self._states([f'site/{site}'])
            if isinstance(found, Record)
        )

    def _is_of_nothing(self, record: Record) -> bool:
        """Say whether a record is a decision that ended, on an image of which
        nothing is known: without it all is the same."""
        return (
            record.kind == 'placement'
            and self.is_deleted_or_expired(record)
            and self.engine.get(f'image/{record.id}') is None
        )

    def _page_of(self, single: Record) -> replica_index.IndexPage | None:
        """Return the page that may have taken a holding in."""
        owner = replica_index.owner_of(single.id)
        image = replica_index.image_of(single.id)
        return self._latest_page(replica_index.keys(owner, image))

    def _latest_page(
        self, keys: Sequence[str]
    ) -> replica_index.IndexPage | None:
        return replica_index.authoritative_page(
            found for found in self._states(keys) if isinstance(found, Record)
        )

    def drop_compacted_reports(
        self, page: replica_index.IndexPage
    ) -> set[str]:
        """Remove the single holdings that a page took in last.

        :returns: the images that have one still: it was written since
        """
        images = {
            f'holding/{image}.{page.owner}': image
            for image in page.compacted_images
        }
        left = set()
        for key, entry in self.engine.get_many(list(images)).items():
            try:
                taken = page.includes_report(self.state(key, entry))
            except UNREADABLE:
                taken = False
            if not taken or not self.purge(key, entry.token):
                left.add(images[key])
        return left

    def save_page_images(self, id: str, images: Mapping[str, bytes]) -> None:
        """Keep for this site which images a page of it is about."""
        self.local_state.change(f'{PAGE}/{id}', lambda present: dict(images))

    def load_page_images(self, id: str) -> dict[str, bytes]:
        """Return what was kept of a page: image -> manifest."""
        return self.local_state.get(f'{PAGE}/{id}')

    def may_have_been_purged(self, record: Record) -> bool:
        """Say whether a record, or a marker, may have been here and have
        been forgotten without a trace."""
        if record.is_marker:
            return _is_past(lifetimes.final_expiry(record))
        return (
            self.is_dead(record)
            or self._has_left(record)
            or self._is_of_nothing(record)
            or _is_past(lifetimes.expiry(record))
            and _is_past(lifetimes.final_expiry(record))
        )

    def tombstones(self, before_us: int) -> Iterator[tuple[Record, Any]]:
        """Yield the records deleted before a time, the tasks that had
        expired, and the markers that are not needed any more, with their
        tokens."""
        before_us = max(0, before_us)
        for _, key, entry in itertools.chain(
            self._positions(index_terms.GONE, stop=b'%016x' % before_us),
            self._positions(
                index_terms.MARKERS_UNTIL, stop=index_terms.until(before_us)
            ),
        ):
            try:
                yield self.state(key, entry), entry.token
            except UNREADABLE as error:
                self._note_unreadable(key, str(error))

    def purge(self, key: str, token: Any) -> bool:
        """Remove a record without a trace.

        :returns: False if it changed since it was read
        """
        try:
            self.engine.delete(key, token)
        except errors.StaleToken:
            return False
        self._touched(key)
        return True

    def compact_tombstone(self, record: Record, token: Any) -> bool:
        """Leave of a tombstone, or of a marker, what is still needed.

        :returns: False if all of it is, or it changed since it was read
        """
        if record.kind in deletion_markers.IMAGE_DEPENDENT_KINDS and not (
            self.is_dead(record)
            or self._has_left(record)
            or self._is_of_nothing(record)
        ):
            return False
        left = deletion_markers.remainder_after_gc(record, wall_ms() * 1000)
        if left is None:
            return self.purge(record.key, token)
        try:
            self.engine.put(
                left.key,
                codec.encode(left),
                token,
                index_terms.of(left, self.numbered),
            )
        except errors.StaleToken:
            return False
        self._touched(left.key)
        return True

    def drop(self, key: str) -> bool:
        """Remove a record of which a marker tells that it is gone for good.

        A live one is kept aside for review.

        :returns: whether it was removed
        """
        entry = self.engine.get(key)
        if entry is None:
            return False
        record = self.state(key, entry)
        if record.is_marker or not self.is_dead(record):
            return False
        self._keep_for_review(record)
        return self.purge(key, entry.token)

    def _keep_for_review(self, record: Record) -> None:
        """Keep a record aside that goes, if it is no tombstone. What an agent
        says it says again, if it is so."""
        if (
            not self.is_deleted_or_expired(record)
            and record.kind not in deletion_markers.IMAGE_DEPENDENT_KINDS
        ):
            self.add_to_quarantine(
                DROPPED,
                record.key,
                'it was deleted for good at other sites',
                codec.encode(record),
            )

    # -- index ------------------------------------------------------------
    def check_index(self) -> IndexCheckResult:
        """Hold the index against the entries, and bring it in line."""
        return index_check.check(self)

    def terms_at(self, key: str, entry: Entry) -> tuple[Term, ...] | None:
        """Return the terms of what is at a key; None: they are not known, of
        what can't be read, or not by this release, or not by this site.

        A write got its terms before the engine gave it a number, and they
        tell the size that it had then: they are made as they were then.
        """
        if key.startswith('local/'):
            return self._aside.terms(key, entry)
        if len(entry.values) > 1:
            return None
        found = next(
            self._decoded([(key, dataclasses.replace(entry, stamp=PENDING))])
        )
        record = found if isinstance(found, Record) else None
        if record is None or codec.unknown_parts(record):
            return None
        self._note_moved(record)
        return tuple(self._terms(record))

    def _terms(self, record: Record) -> list[Term]:
        return index_terms.possible(record, self.numbered)

    def _note_moved(self, record: Record) -> None:
        """Note an image that moved aside from its id, beside the index."""
        id = record.extra.get(collisions.MOVED_FROM)
        if id is not None and record.kind == 'image' and (self.numbered):
            self.local_state.change(
                'moved',
                lambda present: {
                    **present,
                    id: sorted({*present.get(id, ()), record.key}),
                },
            )
