# SPDX-License-Identifier: Apache-2.0
"""Measures the space that the trash uses, and detects mass deletions."""

import collections
from typing import NamedTuple

from glance_geo.core.images.image_info import ImageInfo, read_stored_image
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records import trash
from glance_geo.core.records.record import DeletionReceipt, Record
from glance_geo.core.replicas.model import Replica
from glance_geo.core.status import TrashStatus
from glance_geo.replication.cluster.trashed_data import find_data
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.clock import Clock

_HOUR_US = 3_600_000_000


class _Deletion(NamedTuple):
    receipt: DeletionReceipt
    stored_bytes: int


class TrashMonitor(ImageController):
    """Summarizes the records of recently deleted images for the status.

    :param threshold: number of images that one site must delete in an hour to
        cause a warning; 0 disables the warning
    """

    def __init__(
        self, clock: Clock, site: str, records: RecordReader, threshold: int
    ):
        self._clock = clock
        self._site = site
        self._records = records
        self._threshold = threshold
        # Only the watcher's task changes this dictionary.
        self._deletions: dict[str, _Deletion] = {}
        self._pruned_us = 0

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        self._update(record)

    def report_changed(self, report: Replica | None) -> None:
        if (
            report
            and report.site == self._site
            and report.image in self._deletions
        ):
            for record in self._read(f'image/{report.image}'):
                self._update(record)

    def caught_up(self) -> None:
        now_us = self._clock.time_us()
        if abs(now_us - self._pruned_us) > _HOUR_US:
            self._pruned_us = now_us
            self._deletions = {
                image: deletion
                for image, deletion in self._deletions.items()
                if deletion.receipt.at_us > now_us - _HOUR_US
                or deletion.receipt.observed_us > self._records.trash_since_us
            }

    def _read(self, key: str) -> list[Record]:
        states = self._records.states([key])
        return [state for state in states if isinstance(state, Record)]

    def _update(self, record: Record) -> None:
        receipt = trash.receipt_of(record)
        if receipt is None or receipt.is_purged or not trash.has_data(record):
            self._deletions.pop(record.id, None)
            return
        now_us = self._clock.time_us()
        image_info = read_stored_image(self._records, record)
        if image_info.trashed:
            sites = self._read(f'site/{self._site}')
            stored = find_data(self._records, image_info, sites).stored
            self._deletions[record.id] = _Deletion(
                receipt, sum(stored.values())
            )
        elif receipt.at_us > now_us - _HOUR_US:
            self._deletions[record.id] = _Deletion(receipt, 0)
        else:
            self._deletions.pop(record.id, None)

    def status(self) -> TrashStatus:
        """Return the size of this site's trash, and any mass deletions."""
        now_us, deletions = self._clock.time_us(), self._deletions.copy()
        counts = collections.Counter(
            receipt.site
            for receipt, _ in deletions.values()
            if receipt.was_live and receipt.at_us > now_us - _HOUR_US
        )
        return TrashStatus(
            sum(
                size
                for receipt, size in deletions.values()
                if size and receipt.observed_us > self._records.trash_since_us
            ),
            {
                site: count
                for site, count in sorted(counts.items())
                if 0 < self._threshold <= count
            },
        )
