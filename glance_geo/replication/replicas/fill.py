# SPDX-License-Identifier: Apache-2.0
"""Downloads the rest of partially read images in the background.

A fill starts after the reads have ended, if ``geo_fill`` asks for it. No
client waits for a fill, so it never evicts other replicas, and its result can
be evicted like any cached replica. Pending fills are not stored on disk: after
a restart, the next read schedules the fill again.
"""

import contextlib
import dataclasses
import logging
import threading
import time
from collections.abc import Callable, Iterator

from glance_geo import logs
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    find_by_manifest,
    read_image_info,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.replicas.attempts import PullAttempts
from glance_geo.replication.replicas.capacity import CapacityChecker
from glance_geo.replication.replicas.inventory import ChunkCountCache
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.transfer.fetcher import Fetcher

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

# A read is considered finished or aborted after this long without a request.
_QUIET_SECONDS = 10.0
_RETRY_SECONDS = 5.0
_LONGEST_SECONDS = 3600.0
# Number of concurrent fills.
_CONCURRENCY = 2
# Interval for checking that a running fill is still needed.
_CHECK_SECONDS = 2.0


@dataclasses.dataclass
class _Read:
    """Tracks the reads of one image that needed chunks from other nodes.

    :ivar waiting: number of requests that are waiting for chunks
    :ivar is_full_read: whether any read was for the entire image
    :ivar last: monotonic time at which the last request ended
    """

    waiting: int = 0
    is_full_read: bool = False
    last: float = 0.0


class Filler:
    """Downloads the rest of partially read images in the background.

    Such a download is called a fill. The image property ``geo_fill``
    determines which reads trigger one. Thread-safe.

    :param touched: called with (image ID, manifest) when a fill fails or ends
    :ivar default_mode: ``geo_fill`` value for images that do not set it
    :ivar is_filled_by_other_node: returns True if another node of this site
        has or is downloading a complete replica, so that this node can skip it
    :ivar attempts: the state of each unfinished fill
    """

    def __init__(
        self,
        site: str,
        records: RecordReader,
        fetcher: Fetcher,
        counts: ChunkCountCache,
        capacity: CapacityChecker,
        touched: Callable[[str, bytes], None],
    ):
        self._site = site
        self._records = records
        self._fetcher = fetcher
        self._counts = counts
        self._capacity = capacity
        self._touched = touched
        self._lock = threading.Lock()
        self._reads: dict[tuple[str, bytes], _Read] = {}
        # Manifest -> image ID, for the running fills.
        self._filled: dict[bytes, str] = {}
        self.default_mode = policy.DEFAULT_FILL
        self.is_filled_by_other_node: Callable[[ImageInfo, bytes], bool] = (
            lambda image_info, manifest: False
        )
        self.queue: WorkQueue[str, tuple[bytes, bool]] = WorkQueue(
            'filler',
            self._fill,
            _RETRY_SECONDS,
            _LONGEST_SECONDS,
            _CONCURRENCY,
        )
        self.attempts = PullAttempts(self.queue.next_retry)

    # -- change notifications ---------------------------------------------
    @contextlib.contextmanager
    def track_read(
        self, image: str, manifest: bytes, priority: Priority
    ) -> Iterator[None]:
        """Track the enclosed block as a client read that waits for chunks.

        After all reads of the image have ended, the rest of the image may be
        downloaded in the background. Requests with background priority are
        ignored.
        """
        # not a client read; a repair, for example
        if priority > Priority.READ:
            yield
            return
        with self._lock:
            read = self._reads.setdefault((image, manifest), _Read())
            read.waiting += 1
            read.is_full_read |= priority is Priority.READ
        try:
            yield
        finally:
            with self._lock:
                read.waiting -= 1
                read.last = time.monotonic()

    def record_progress(self, manifest: bytes) -> None:
        """Record that chunks arrived for an image's background download.

        The download's reported state becomes "pulling". Does nothing unless
        this object is downloading the image with this manifest.
        """
        image = self._filled.get(manifest)
        if image is not None:
            self.attempts.record_progress(image)

    def image_changed(self, image: str) -> None:
        """Re-evaluate a changed image's pending background download soon.

        Does nothing unless a download of the rest of the image is pending.
        """
        if self.attempts.report_fields(image) is not None:
            self.queue.retry_now(image)

    def schedule_fills(self) -> None:
        """Queue downloads of the rest of images whose reads have ended.

        An image is skipped if it is already complete, or if its ``geo_fill``
        setting does not ask for such a download.
        """
        while (finished := self._pop_finished_read()) is not None:
            name, manifest, is_full_read = finished
            image_info = find_by_manifest(
                self._records.images_of(name), manifest
            )
            fill = image_info and self._fill_mode(
                image_info, manifest, is_full_read
            )
            if (
                not image_info
                or not fill
                or self._counts.is_complete(image_info.names, manifest)
            ):
                continue
            if self.attempts.report_fields(image_info.image) is None:
                self.attempts.begin(
                    image_info.image, ReplicaState.WAITING, fill
                )
                self.queue.put(image_info.image, (manifest, is_full_read))
            else:
                self.queue.retry_now(image_info.image)

    def _pop_finished_read(self) -> tuple[str, bytes, bool] | None:
        """Remove and return one idle entry: (image ID, manifest, is full
        read).
        """
        before = time.monotonic() - _QUIET_SECONDS
        with self._lock:
            for key, read in self._reads.items():
                if not read.waiting and read.last < before:
                    del self._reads[key]
                    return *key, read.is_full_read
        return None

    # -- filling ----------------------------------------------------------
    def _fill_mode(
        self, image_info: ImageInfo, manifest: bytes, is_full_read: bool
    ) -> str | None:
        """Return the ``geo_fill`` mode that asks for this fill, or None to
        skip it.

        :param is_full_read: whether a client started to read the entire image
        """
        decision = decisions.decide(self._records, image_info, self._site)
        if not image_info.ready or not decision.allowed or decision.required:
            return None
        fill = policy.fill_trigger(
            image_info.properties, self.default_mode, is_full_read
        )
        if (
            fill is None
            or not self._counts.has_replica(
                image_info.names, manifest
            )  # evicted
            or self.is_filled_by_other_node(image_info, manifest)
        ):
            return None
        return fill

    def _load_target(
        self, image: str, manifest: bytes, is_full_read: bool
    ) -> tuple[ImageInfo, str] | None:
        """Return (current image, ``geo_fill`` mode), or None if no fill is
        needed.
        """
        record = self._records.get('image', image)
        image_info = None if record is None else read_image_info(record)
        if image_info is None or manifest not in image_info.manifests:
            return None
        fill = self._fill_mode(image_info, manifest, is_full_read)
        return None if fill is None else (image_info, fill)

    def _fill(self, image: str, job: tuple[bytes, bool]) -> bool:
        """Download the rest of one image; return False to retry later."""
        manifest, is_full_read = job
        target = self._load_target(image, manifest, is_full_read)
        if target is None or self._counts.is_complete(
            target[0].names, manifest
        ):
            self._end(image, manifest)
            return True
        image_info, fill = target
        self.attempts.begin(image, ReplicaState.PULLING, fill)
        self._filled[manifest] = image
        due, is_needed = time.monotonic() + _CHECK_SECONDS, True

        def stopped() -> bool:
            nonlocal due, is_needed
            if is_needed and time.monotonic() >= due:
                due = time.monotonic() + _CHECK_SECONDS
                self._capacity.check_free()
                is_needed = (
                    self._load_target(image, manifest, is_full_read)
                    is not None
                )
            return self.queue.stopping or not is_needed

        try:
            self._fetcher.pull(
                image_info.location_image_id,
                manifest,
                stopped,
                lambda: self._capacity.check_free(image_info, manifest),
                Priority.PREFETCH,
            )
            present, total, _ = self._counts.count(image_info.names, manifest)
        except Exception as error:
            self._failed(image, error)
            self._touched(image, manifest)
            return False
        finally:
            self._filled.pop(manifest, None)
        if self.queue.stopping:
            return False
        if total and present == total:
            LOG.info(
                'Image %s is complete on this node after a background fill '
                '(geo_fill=%s): %s',
                image,
                fill,
                self._fetcher.tracker.end(
                    image_info.location_image_id, Priority.PREFETCH
                )
                or 'no download was needed',
            )
        self._end(image, manifest)
        return True

    def _failed(self, image: str, error: Exception) -> None:
        INCIDENTS.failed(_task_name(image), error)
        self.attempts.fail(
            image,
            ReplicaState.DOES_NOT_FIT
            if isinstance(error, errors.StoreFull)
            else ReplicaState.FAILED,
            error,
        )

    def _end(self, image: str, manifest: bytes) -> None:
        """Stop tracking a fill that has completed or is no longer needed."""
        self.attempts.end(image)
        INCIDENTS.ended(_task_name(image))
        self._touched(image, manifest)


def _task_name(image: str) -> str:
    return f'Background fill of image {image}'
