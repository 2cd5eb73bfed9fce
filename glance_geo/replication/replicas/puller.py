# SPDX-License-Identifier: Apache-2.0
"""Downloads the images that the placement policy requires on this node.

Large images are pulled one at a time. Small images, whose time is mostly
network latency, are pulled concurrently with them.
"""

import logging
import threading
from collections.abc import Callable

from glance_geo import logs
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement.policy import Decision
from glance_geo.core.placement.shards import Shard
from glance_geo.core.replicas.model import Replica, ReplicaState
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.replicas.attempts import PullAttempts
from glance_geo.replication.replicas.capacity import CapacityChecker
from glance_geo.replication.replicas.inventory import ChunkCountCache
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.transfer.fetcher import Fetcher

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_RETRY_SECONDS = 5.0
# Number of concurrent pulls, and the size above which an image is large.
_CONCURRENCY = 4
_LARGE_BYTES = 32 * 1024 * 1024
# Number of deferred pulls retried when a link becomes free. Each one checks
# for itself whether it may proceed.
_NEXT = 8
# Maximum backoff. A node that obtains an image normally reports it, which
# triggers a retry sooner.
_LONGEST_SECONDS = 3600.0


def _task_name(image: str) -> str:
    return f'Pull of image {image}'


def _is_finished(report: Replica) -> bool:
    """Return True if a report shows a complete replica or a failed
    download.
    """
    return report.is_complete or report.is_stuck


class Puller:
    """Downloads required images from other nodes into the local chunk store.

    :param check_sources: raises ImageDataUnavailable if no node that has the
        image is reachable; must not use the network
    :param touched: called with (image ID, manifest) when a download (pull)
        starts or ends
    :param on_store_full: called when an image does not fit
    :ivar has_complete_shard: returns True if this site needs only a subset of
        the image's chunks and has all of them
    :ivar is_throttled: returns True if an image's pull is waiting for a link's
        bandwidth limit
    :ivar has_prefetch_request: returns False if an image certainly has no
        prefetch request, which saves reading a record
    :ivar ended: called with the image ID when its transfer stops
    :ivar attempts: the state of each unfinished pull
    :ivar capacity: tracks the images that do not fit
    """

    def __init__(
        self,
        site: str,
        node: str,
        records: RecordReader,
        fetcher: Fetcher,
        counts: ChunkCountCache,
        capacity: CapacityChecker,
        check_sources: Callable[[ImageInfo, bytes], None],
        touched: Callable[[str, bytes], None],
        on_store_full: Callable[[], None],
    ):
        self._site = site
        self._node = node
        self._records = records
        self._fetcher = fetcher
        self._counts = counts
        self.capacity = capacity
        self._check_sources = check_sources
        self._touched = touched
        self._on_store_full = on_store_full
        self.queue: WorkQueue[str, bytes] = WorkQueue(
            'puller',
            self._pull,
            _RETRY_SECONDS,
            _LONGEST_SECONDS,
            _CONCURRENCY,
            lambda image: (
                image in self._large and not self.is_throttled(image)
            ),
        )
        self.is_throttled: Callable[[str], bool] = lambda image: False
        self.has_complete_shard: Callable[[ImageInfo, bytes], bool] = (
            lambda image_info, manifest: False
        )
        self.has_prefetch_request: Callable[[str], bool] = lambda image: True
        self.ended: Callable[[str], object] = lambda image: None
        self._large: set[str] = set()
        # Manifest -> image ID, for the running pulls.
        self._pulled: dict[bytes, str] = {}
        # Images that another node of this site fetches first.
        self._fetched_by_other_node: set[str] = set()
        # Images deferred until another image has finished on the same link.
        self._deferred: dict[str, None] = {}
        # Makes freeing a link and waking the deferred pulls one atomic step.
        self._turns = threading.RLock()
        self.attempts = PullAttempts(self.queue.next_retry)

    @property
    def queued(self) -> int:
        """The number of queued images whose download has not been attempted
        yet.
        """
        return max(0, len(self.queue) - len(self.attempts.states()))

    @property
    def pulled(self) -> list[bytes]:
        """The manifests of the images that are being pulled."""
        return list(self._pulled)

    # -- required images --------------------------------------------------
    def is_required(self, image_info: ImageInfo) -> bool:
        """Return True if the image has data and placement requires it at this
        site.
        """
        return image_info.ready and self._decision(image_info).required

    def _decision(self, image_info: ImageInfo) -> Decision:
        return decisions.decide(
            self._records,
            image_info,
            self._site,
            self.has_prefetch_request(image_info.image),
        )

    def enqueue(
        self, image_info: ImageInfo, manifest: bytes, is_news: bool = True
    ) -> None:
        """Queue the download of the image data that a manifest describes.

        :param is_news: True resets the retry backoff of an earlier failed
            download of the image; False keeps it
        """
        if (image_info.size or 0) > _LARGE_BYTES:
            self._large.add(image_info.image)
        (self.queue.put if is_news else self.queue.put_if_absent)(
            image_info.image, manifest
        )

    def dismiss(self, image: str) -> None:
        """Cancel and forget an image download that is no longer needed.

        Call this when the image is complete, or no longer required at this
        site.
        """
        for manifest, pulled in list(self._pulled.items()):
            if pulled == image:
                self._pulled.pop(manifest, None)
        self._large.discard(image)
        self.attempts.end(image)
        self.capacity.discard(image)
        INCIDENTS.ended(_task_name(image))

    # -- change notifications ---------------------------------------------
    def record_progress(self, manifest: bytes) -> None:
        """Set an image download's state to "pulling" when chunks arrive.

        Does nothing unless the image is being downloaded.

        :param manifest: hash of the image's manifest
        """
        image = self._pulled.get(manifest)
        if image is not None:
            self.attempts.record_progress(image)

    def report_changed(self, report: Replica | None) -> None:
        """Retry an image download when another node may now supply the data.

        A failed download is retried if the other node has chunks of the image.
        A download that waits for another node of this site is retried once the
        reporting node has finished.

        :param report: a node's new or changed statement of how much of an
            image it stores; None (a removed report) is ignored
        """
        if report is None:
            return
        image = report.image
        if report.node != self._node and (
            report.present_chunks
            and self.attempts.has_failed(image)
            or image in self._fetched_by_other_node
            and _is_finished(report)
        ):
            self.queue.retry_now(image)

    def retry_fitting(self) -> None:
        """Retry the pulls that lacked space and now fit into the store."""
        for image in self.capacity.find_fitting():
            self.queue.retry_now(image)

    def add_slots_for_throttled(self) -> None:
        """Add threads so that throttled downloads do not delay the others.

        One extra concurrent download is allowed for each one that is waiting
        for a bandwidth limit.
        """
        pulled = list(self._pulled.values())
        self.queue.add_threads_for_blocked(sum(map(self.is_throttled, pulled)))

    # -- pulls ------------------------------------------------------------
    def _pull(self, image: str, manifest: bytes) -> bool:
        """Pull one image; return False to retry later."""
        record = self._records.get('image', image)
        image_info = None if record is None else read_image_info(record)
        if (
            image_info is None
            or manifest not in image_info.manifests
            or not self.is_required(image_info)
            or self._counts.is_complete(image_info.names, manifest)
            or self.has_complete_shard(image_info, manifest)
        ):
            self.dismiss(image)
            return True
        self._fetched_by_other_node.discard(image)
        self.attempts.begin(image)
        self._touched(image, manifest)
        self._pulled[manifest] = image
        try:
            shard = self._decision(image_info).shard
            summary = self._fetch(image_info, manifest, shard)
            self._counts.count(image_info.names, manifest)
            is_required = manifest in self._pulled
        except Exception as error:
            self._failed(image, error)
            self._touched(image, manifest)
            return False
        finally:
            self._pulled.pop(manifest, None)
        if self.queue.stopping:
            return False
        if is_required:
            LOG.info(
                'Image %s is %s on this node, as the placement policy '
                'requires: %s',
                image,
                'stored as a shard' if shard else 'complete',
                summary or 'no download was needed',
            )
        self.dismiss(image)
        self._touched(image, manifest)
        return True

    def _check_turn(self, image_info: ImageInfo, manifest: bytes) -> None:
        """Raise an error unless the image may be fetched now.

        :raises FetchDeferred: the pull is retried when a link becomes free
        :raises ImageDataUnavailable: no source is reachable
        """
        with self._turns:
            try:
                self._check_sources(image_info, manifest)
                if first := self.queue.blocked_by(image_info.image):
                    raise errors.FetchDeferred(
                        f'the pull of image {image_info.image} is deferred: '
                        f'image {first} has an earlier deadline',
                        f'waiting for image {first}',
                    )
            except errors.FetchDeferred:
                self._deferred[image_info.image] = None
                raise

    def _retry_deferred(self) -> None:
        """Retry some deferred pulls after a link became free.

        The pull with the earliest prefetch deadline is retried immediately.
        """
        with self._turns:
            due = [
                image_id
                for image_id in self.queue.priority_keys()
                if image_id in self._deferred
            ]
            for image in list(dict.fromkeys([*due, *self._deferred]))[:_NEXT]:
                del self._deferred[image]
                self.queue.retry_now(image, immediately=image in due[:1])

    def _fetch(
        self, image_info: ImageInfo, manifest: bytes, shard: Shard | None
    ) -> str:
        """Fetch an image if it fits. Errors of ``Fetcher.pull``
        propagate.

        :returns: a summary of the transfer, for the log
        :raises InsufficientSpace: the image does not fit
        """

        def check() -> None:
            self.capacity.check(
                image_info, manifest, shard.fraction if shard else 1.0
            )

        check()
        self._check_turn(image_info, manifest)
        try:
            self._fetcher.pull(
                image_info.location_image_id,
                manifest,
                lambda: self.queue.stopping or manifest not in self._pulled,
                check,
                keeps=shard.has if shard else all_chunks,
            )
        except errors.InsufficientSpace:
            raise
        except errors.StoreFull:
            check()  # other data used the space in the meantime
            raise
        finally:
            with self._turns:
                self.ended(image_info.location_image_id)
                self._retry_deferred()
        return self._fetcher.tracker.end(
            image_info.location_image_id, Priority.PLACEMENT
        )

    def _failed(self, image: str, error: Exception) -> None:
        if isinstance(error, errors.FetchedByOtherNode):
            self._fetched_by_other_node.add(image)
            self.attempts.fail(image, ReplicaState.WAITING, error)
            return
        if isinstance(error, errors.FetchDeferred):
            self.attempts.fail(image, ReplicaState.WAITING, error)
            return
        self._retry_deferred()
        INCIDENTS.failed(_task_name(image), error)
        state = ReplicaState.FAILED
        if isinstance(error, errors.StoreFull):
            state = (
                ReplicaState.WAITING
                if self.capacity.may_fit(image)
                else ReplicaState.DOES_NOT_FIT
            )
            self._on_store_full()
        self.attempts.fail(image, state, error)
