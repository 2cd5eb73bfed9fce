# SPDX-License-Identifier: Apache-2.0
"""Brings the rest of images of which some was read here, once nobody reads
them, where ``geo_fill`` wants it.

Nobody waits for that, so it takes no room from others: it comes as long as
there is some, and what came may be evicted like any copy that was read. What
is to come is not noted on disk: after a restart the next read begins it anew.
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
from glance_geo.core.images.progress import State
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.replicas.attempts import Attempts
from glance_geo.replication.replicas.capacity import Fitting
from glance_geo.replication.replicas.chunk_counts import HeldCounts
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.transfer.image_fetcher import ImageFetcher

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

# A read is over, or has broken off, when it asked for nothing for so long.
_QUIET_SECONDS = 10.0
_RETRY_SECONDS = 5.0
_LONGEST_SECONDS = 3600.0
# How many images come at a time.
_AT_ONCE = 2
# How often it is looked whether one is still to come.
_LOOK_SECONDS = 2.0


@dataclasses.dataclass
class _Read:
    """Reads of one image that lacked something here.

    :ivar asking: how many calls wait
    :ivar is_of_all: one of them began to read the whole image
    :ivar last: when one ended
    """

    asking: int = 0
    is_of_all: bool = False
    last: float = 0.0


class Filler:
    """Fills images up. Safe for several threads.

    :param touched: told (image, manifest) when that begins and ends
    :ivar usual: ``geo_fill`` of images that do not say it themselves
    :ivar comes_beside: says whether another node of this site has all of an
        image, or brings it: one copy is enough
    :ivar attempts: how it goes with each image
    """

    def __init__(
        self,
        site: str,
        log: RecordReader,
        fetcher: ImageFetcher,
        counts: HeldCounts,
        fitting: Fitting,
        touched: Callable[[str, bytes], None],
    ):
        self._site = site
        self._log = log
        self._fetcher = fetcher
        self._counts = counts
        self._fitting = fitting
        self._touched = touched
        self._lock = threading.Lock()
        self._reads: dict[tuple[str, bytes], _Read] = {}
        # Manifest -> image, of those that come now.
        self._filled: dict[bytes, str] = {}
        self.usual = policy.DEFAULT_FILL
        self.comes_beside: Callable[[ImageInfo, bytes], bool] = (
            lambda bits, manifest: False
        )
        self.queue: WorkQueue[str, tuple[bytes, bool]] = WorkQueue(
            'filler', self._fill, _RETRY_SECONDS, _LONGEST_SECONDS, _AT_ONCE
        )
        self.attempts = Attempts(self.queue.next_retry)

    # -- news -------------------------------------------------------------
    @contextlib.contextmanager
    def reading(
        self, image: str, manifest: bytes, priority: Priority
    ) -> Iterator[None]:
        """Note that somebody reads an image, of which something was not here;
        while he waits for that."""
        if priority > Priority.READ:  # a repair, say
            yield
            return
        with self._lock:
            read = self._reads.setdefault((image, manifest), _Read())
            read.asking += 1
            read.is_of_all |= priority is Priority.READ
        try:
            yield
        finally:
            with self._lock:
                read.asking -= 1
                read.last = time.monotonic()

    def came(self, manifest: bytes) -> None:
        """Chunks of an image came, whoever asked for them."""
        image = self._filled.get(manifest)
        if image is not None:
            self.attempts.came(image)

    def image_changed(self, image: str) -> None:
        """Look soon whether the rest of an image is still to come."""
        if self.attempts.pull(image) is not None:
            self.queue.retry_now(image)

    def look(self) -> None:
        """Begin with the images that nobody reads any more."""
        while (over := self._next_over()) is not None:
            name, manifest, is_of_all = over
            bits = find_by_manifest(self._log.images_of(name), manifest)
            fill = bits and self._wanted(bits, manifest, is_of_all)
            if (
                not bits
                or not fill
                or self._counts.is_whole(bits.names, manifest)
            ):
                continue
            if self.attempts.pull(bits.image) is None:
                self.attempts.begin(bits.image, State.WAITING, fill)
                self.queue.put(bits.image, (manifest, is_of_all))
            else:
                self.queue.retry_now(bits.image)

    def _next_over(self) -> tuple[str, bytes, bool] | None:
        """Forget reads of one image that are over; return the image, and
        whether one was of all of it."""
        before = time.monotonic() - _QUIET_SECONDS
        with self._lock:
            for key, read in self._reads.items():
                if not read.asking and read.last < before:
                    del self._reads[key]
                    return *key, read.is_of_all
        return None

    # -- the rest ---------------------------------------------------------
    def _wanted(
        self, bits: ImageInfo, manifest: bytes, is_of_all: bool
    ) -> str | None:
        """Return the ``geo_fill`` by which all of an image is to come here;
        None: it is not.

        :param is_of_all: somebody began to read all of it
        """
        decision = decisions.decide(self._log, bits, self._site)
        if not bits.ready or not decision.allowed or decision.required:
            return None
        fill = policy.fill_trigger(bits.properties, self.usual, is_of_all)
        if (
            fill is None
            or not self._counts.is_here(bits.names, manifest)  # evicted, say
            or self.comes_beside(bits, manifest)
        ):
            return None
        return fill

    def _look(
        self, image: str, manifest: bytes, is_of_all: bool
    ) -> tuple[ImageInfo, str] | None:
        """Return an image as it is now, and by which ``geo_fill`` it is to
        come; None: it is not any more."""
        record = self._log.get('image', image)
        bits = None if record is None else read_image_info(record)
        if bits is None or manifest not in bits.manifests:
            return None
        fill = self._wanted(bits, manifest, is_of_all)
        return None if fill is None else (bits, fill)

    def _fill(self, image: str, wanted: tuple[bytes, bool]) -> bool:
        """Bring the rest of one image; False asks for another try later."""
        manifest, is_of_all = wanted
        found = self._look(image, manifest, is_of_all)
        if found is None or self._counts.is_whole(found[0].names, manifest):
            self._end(image, manifest)
            return True
        bits, fill = found
        self.attempts.begin(image, State.PULLING, fill)
        self._filled[manifest] = image
        due, is_wanted = time.monotonic() + _LOOK_SECONDS, True

        def stopped() -> bool:
            nonlocal due, is_wanted
            if is_wanted and time.monotonic() >= due:
                due = time.monotonic() + _LOOK_SECONDS
                self._fitting.check_free()
                is_wanted = self._look(image, manifest, is_of_all) is not None
            return self.queue.stopping or not is_wanted

        try:
            self._fetcher.pull(
                bits.location_image_id,
                manifest,
                stopped,
                lambda: self._fitting.check_free(bits, manifest),
                Priority.PREFETCH,
            )
            here, total, _ = self._counts.count(bits.names, manifest)
        except Exception as error:
            self._failed(image, error)
            self._touched(image, manifest)
            return False
        finally:
            self._filled.pop(manifest, None)
        if self.queue.stopping:
            return False
        if total and here == total:
            LOG.info(
                'Image %s is whole at this node, as geo_fill=%s wants it: %s',
                image,
                fill,
                self._fetcher.tracker.end(
                    bits.location_image_id, Priority.PREFETCH
                )
                or 'the rest was here',
            )
        self._end(image, manifest)
        return True

    def _failed(self, image: str, error: Exception) -> None:
        INCIDENTS.failed(_work(image), error)
        self.attempts.fail(
            image,
            State.DOES_NOT_FIT
            if isinstance(error, errors.StoreFull)
            else State.FAILED,
            error,
        )

    def _end(self, image: str, manifest: bytes) -> None:
        """An image is whole, or its rest not wanted any more."""
        self.attempts.end(image)
        INCIDENTS.ended(_work(image))
        self._touched(image, manifest)


def _work(image: str) -> str:
    return f'Rest of image {image}'
