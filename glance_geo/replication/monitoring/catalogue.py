# SPDX-License-Identifier: Apache-2.0
"""In-memory index of images, active transfers and conflicts.

The record watcher passes every changed record to the index, so that neither a
metrics scrape nor a browser has to scan all records.
"""

import heapq
import itertools
import threading
from typing import NamedTuple

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import collisions, image_fields, validation
from glance_geo.core.records.limits import display_name
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import conflicts, resolved_values
from glance_geo.core.replicas.model import Replica
from glance_geo.core.user_messages import describe_record

PAGE = 20
"""Number of images on one page of the status page."""
_MAX_TRANSFERS = 10_000
_NAME_LENGTH = 255
_RECHECK_BATCH = 100


class View(NamedTuple):
    """The image search and page number that a status page user has selected.

    :ivar search: a substring of the image name, or a prefix of the image ID
    :ivar page: zero-based page number
    """

    search: str = ''
    page: int = 0


def _invalid_reason(record: Record) -> str | None:
    names = validation.invalid_fields(record)
    return f'invalid value of {display_name(names[0])}' if names else None


class Catalogue:
    """In-memory index of images, transfers and conflicts, for monitoring.

    Thread-safe.
    """

    def __init__(self, records: SiteRecords):
        self._records = records
        self._lists_images = False
        self._lock = threading.Lock()
        self._images: dict[str, tuple[int, str]] = {}
        # In these dictionaries the values are update sequence numbers. The
        # first two are in ascending order.
        self._conflicts: dict[str, int] = {}
        self._transferring: dict[str, int] = {}
        self._invalid: dict[str, int] = {}
        self._sequence = itertools.count()

    def include_images(self) -> None:
        """Index the images and transfers in the records that follow.

        This takes about 300 bytes per image, and only the status page needs
        it.
        """
        self._lists_images = True

    def note(self, record: Record) -> None:
        """Update the index with a new or changed metadata record.
        Idempotent.
        """
        # Peers validate only the records that the agents replicate.
        if not self._records.replicates and _invalid_reason(record):
            with self._lock:
                self._invalid[record.key] = next(self._sequence)
        if record.kind in collisions.USER_KEYED_KINDS:
            has_conflicts = self._is_in_conflict(record)
            with self._lock:
                self._note_conflicts(record.key, has_conflicts)
        if self._lists_images and record.kind == 'image':
            self._note_image(record)
        if self._lists_images and record.kind == 'holding':
            report = Replica.from_record(record)
            if report and report.pull:
                self._note_transfer(report.image)

    def invalid(self) -> dict[str, str]:
        """Return {record name: reason} for up to 100 stored records that fail
        validation.

        The records are read again, so the result is empty once they have been
        corrected or removed.
        """
        with self._lock:
            keys = dict(heapq.nsmallest(_RECHECK_BATCH, self._invalid.items()))
        reasons = {
            record.key: reason
            for record in (self._records.states(list(keys)) if keys else ())
            if isinstance(record, Record)
            and (reason := _invalid_reason(record))
        }
        with self._lock:
            for key in keys.keys() - reasons.keys():
                # A concurrent update from the record watcher is newer.
                if self._invalid.get(key) == keys[key]:
                    del self._invalid[key]
        return {describe_record(key): why for key, why in reasons.items()}

    def prune(self) -> None:
        """Remove the entries that have ended without a change of a record.

        Call this periodically.
        """
        self._recheck_conflicts()
        with self._lock:
            # A site can report a download after the image was deleted.
            for image in self._transferring.keys() - self._images.keys():
                del self._transferring[image]

    # -- conflicts --------------------------------------------------------
    def _is_in_conflict(self, record: Record) -> bool:
        return bool(
            conflicts(record) or image_fields.is_displaced(record)
        ) and not self._records.gc.is_deleted_or_expired(record)

    def _note_conflicts(self, key: str, has_conflicts: bool) -> None:
        """Update one key. Requires the lock."""
        self._conflicts.pop(key, None)
        if has_conflicts:
            self._conflicts[key] = next(self._sequence)

    def conflicts(self) -> list[str]:
        """Return the keys of the metadata records that have unresolved
        conflicts.
        """
        with self._lock:
            return list(self._conflicts)

    def _recheck_conflicts(self) -> None:
        """Remove resolved conflicts from the index, one batch per call.

        This periodic check is needed because anti-entropy can resolve a
        conflict without a write that would update the index.
        """
        with self._lock:
            keys = dict(
                itertools.islice(self._conflicts.items(), _RECHECK_BATCH)
            )
        if not keys:
            return
        unresolved = {
            record.key
            for record in self._records.states(list(keys))
            if isinstance(record, Record) and self._is_in_conflict(record)
        }
        with self._lock:
            for key, sequence in keys.items():
                # A concurrent update from the record watcher is newer.
                if self._conflicts.get(key) == sequence:
                    self._note_conflicts(key, key in unresolved)

    # -- images -----------------------------------------------------------
    def _note_image(self, record: Record) -> None:
        if self._records.gc.is_deleted_or_expired(record):
            self.forget(record.id)
            return
        values = resolved_values(record)
        created = values.get('created_at')
        with self._lock:
            self._images[record.id] = (
                created if isinstance(created, int) else 0,
                str(values.get('name') or '')[:_NAME_LENGTH].casefold(),
            )

    def forget(self, image: str) -> None:
        """Remove a deleted image from the index, given its ID."""
        with self._lock:
            self._images.pop(image, None)
            self._transferring.pop(image, None)

    def find(self, view: View) -> tuple[int, list[str]]:
        """Search the indexed images by name or ID prefix.

        :returns: the total number of matches, and the image IDs on the
            requested page, newest first
        """
        search = view.search.casefold()
        with self._lock:
            images = self._images.copy()
        matches = [
            (-created, name, image)
            for image, (created, name) in images.items()
            if search in name or image.startswith(search)
        ]
        first = heapq.nsmallest((view.page + 1) * PAGE, matches)
        return len(matches), [image for *_, image in first[view.page * PAGE :]]

    # -- transfers --------------------------------------------------------
    def _note_transfer(self, image: str) -> None:
        with self._lock:
            self._transferring.pop(image, None)
            self._transferring[image] = next(self._sequence)
            if len(self._transferring) > _MAX_TRANSFERS:
                del self._transferring[next(iter(self._transferring))]

    def transferring(self) -> list[str]:
        """Return the IDs of images that some site may still be downloading.

        The result is limited to 20 images (``PAGE``), for the status page. The
        images whose download progress was reported most recently come first.
        """
        with self._lock:
            return list(itertools.islice(reversed(self._transferring), PAGE))

    def transfer_sequence(self, image: str) -> int | None:
        """Return a number that changes with each report of an image download.

        Comparing two results shows whether a site has reported download
        progress in between.

        :param image: the image ID
        :returns: None if the image is not listed as being transferred
        """
        return self._transferring.get(image)

    def finish_transfer(self, image: str, sequence: int | None) -> None:
        """Remove an image from the list of downloads in progress.

        The image stays listed if a site has reported new progress in the
        meantime.

        :param image: the image ID
        :param sequence: sequence number of the image's latest progress report,
            read before the caller checked that no site is downloading the
            image
        """
        with self._lock:
            if self._transferring.get(image) == sequence:
                self._transferring.pop(image, None)
