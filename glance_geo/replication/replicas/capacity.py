# SPDX-License-Identifier: Apache-2.0
"""Checks that an image fits into the chunk store before it is downloaded.

A download that cannot fit is not started. It would fill the store, evict other
replicas and leave no space for uploads.
"""

import time

from glance_geo.core import errors, units
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.manifest import Coverage
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement.capacity import Capacity, stored_size
from glance_geo.core.replicas.lookup import read_reports
from glance_geo.replication.cluster import membership

# Interval between estimates of reclaimable space. The evictable bytes change
# only with garbage collection, and counting dead bytes scans all packs.
_CHECK_SECONDS = 20.0
_INFINITE_BYTES = 1 << 62


class CapacityChecker:
    """Checks whether images fit into the chunk store; tracks those that do
    not.

    :ivar space_needed: image ID -> bytes needed, for images that do not fit
    """

    def __init__(self, records: RecordReader, store: LocalChunks):
        self._records = records
        self._store = store
        self.space_needed: dict[str, int] = {}
        self._due = 0.0

    def check(
        self, image_info: ImageInfo, manifest: bytes, fraction: float = 1.0
    ) -> None:
        """Raise an error unless the store has space for an image's missing
        chunks.

        Until the manifest is stored locally, the missing size is unknown,
        because other images may share chunks. In that case an image is
        rejected only if it could never fit.

        :param fraction: share of the image to download, from 0 to 1
        :raises InsufficientSpace: the message gives the needed and free space
        """
        capacity = self._store.capacity()
        if not capacity.limit:
            return  # the store accepts no data and raises its own error
        need, coverage, stored = self._needed(image_info, manifest)
        need = int(fraction * need)
        if not coverage.size:
            # Never trust a reported size above the image's own size.
            full_size = int(
                fraction
                * min(image_info.size or 0, stored or image_info.size or 0)
            )
            if (
                capacity.free_for_replicas <= 0
                or full_size > capacity.limit - capacity.reserve
            ):
                need = max(1, full_size)
        if need <= capacity.free_for_replicas:
            self.space_needed.pop(image_info.image, None)
            return
        self.space_needed[image_info.image] = need
        raise errors.InsufficientSpace(_describe_shortage(need, capacity))

    def _needed(
        self, image_info: ImageInfo, manifest: bytes
    ) -> tuple[int, Coverage, int | None]:
        """Estimate the space that an image's missing chunks need.

        :returns: (bytes needed, local coverage, stored size at another node or
            None)
        """
        coverage = self._store.view(image_info.names, manifest).coverage()
        stored = self._stored_elsewhere(image_info, manifest)
        return (
            stored_size(coverage.missing, coverage.data, stored),
            coverage,
            stored,
        )

    def check_free(
        self, image_info: ImageInfo | None = None, manifest: bytes = b''
    ) -> None:
        """Raise an error if a download would force other replicas to be
        evicted.

        :param image_info: the image whose missing chunks must fit; None checks
            only the data that is already stored
        :raises InsufficientSpace: the message gives the store's usage
        """
        need = (
            0 if image_info is None else self._needed(image_info, manifest)[0]
        )
        capacity = self._store.capacity()
        if need > capacity.free:
            raise errors.InsufficientSpace(
                'not enough free space without evicting other replicas: '
                f'{_describe_usage(capacity)}'
            )

    def _stored_elsewhere(
        self, image_info: ImageInfo, manifest: bytes
    ) -> int | None:
        """Return the stored bytes of a reported complete replica, or None."""
        sites = sorted(
            self._records.list('site'),
            key=lambda record: record.id != image_info.home,
        )
        return next(
            (
                int(timed.report.stored_bytes)
                for timed in read_reports(
                    self._records, image_info, membership.nodes_at(sites)
                )
                if timed.report.manifest == manifest.hex()
                and timed.report.is_complete
            ),
            None,
        )

    def find_fitting(self) -> list[str]:
        """Return the IDs of previously rejected images that now fit.

        Also asks the store to free space for the smallest image that would fit
        after eviction.
        """
        if not self.space_needed:
            self._store.awaited = 0
            return []
        free, needed = (
            self._store.capacity().free_for_replicas,
            dict(self.space_needed),
        )
        if time.monotonic() >= self._due:
            self._due = time.monotonic() + _CHECK_SECONDS
            reclaimable = self._reclaimable_bytes()
            self._store.awaited = min(
                (
                    need
                    for need in needed.values()
                    if free < need <= reclaimable
                ),
                default=0,
            )
        return [image for image, need in needed.items() if need <= free]

    def _reclaimable_bytes(self) -> int:
        """Return the bytes available for replicas after all possible
        evictions.
        """
        capacity = self._store.capacity()
        return int(
            capacity.limit
            - capacity.reserve
            - self._store.live_bytes()
            + self._store.statistics().get('evictable_bytes', 0)
        )

    def may_fit(self, image: str) -> bool:
        """Return True if a rejected image would fit after evicting other
        replicas.
        """
        return (
            self.space_needed.get(image, _INFINITE_BYTES)
            <= self._reclaimable_bytes()
        )

    def discard(self, image: str) -> None:
        """Stop tracking an image that is complete or no longer required."""
        self.space_needed.pop(image, None)


def _describe_shortage(need: int, capacity: Capacity) -> str:
    return (
        f'the image needs {units.size(need)} more, but only '
        f'{units.size(max(0, capacity.free_for_replicas))} is free for '
        f'replicas: {_describe_usage(capacity)}'
    )


def _describe_usage(capacity: Capacity) -> str:
    return (
        f'the chunk store uses {units.size(capacity.used)} of '
        f'{units.size(capacity.limit)}, of which '
        f'{units.size(capacity.reserve)} is reserved for uploads'
    )
