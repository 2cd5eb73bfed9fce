# SPDX-License-Identifier: Apache-2.0
"""Keeps the pins of the site's IPFS node consistent with image metadata.

For each changed image, the backend pins the files that placement requires,
unpins those that no record lists, and reports the replica. A file stays pinned
while any image at this site refers to it. All state is derived from the
records and the IPFS node, and is rebuilt after a restart.
"""

import dataclasses
import logging
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    read_image_info,
    read_images_under_id,
    report_id,
)
from glance_geo.core.images.location import IPFSLocation
from glance_geo.core.images.unreferenced import COPY, obsolete_references
from glance_geo.core.interfaces.pins import FilePins, PinReference
from glance_geo.core.interfaces.records import RecordWriter
from glance_geo.core.records.record import Record
from glance_geo.core.records.replica_index import IPFS_SUFFIX
from glance_geo.core.replicas.lookup import read_reports
from glance_geo.core.replicas.model import Replica, ReplicaState
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.attempts import PullAttempts
from glance_geo.replication.replicas.release import has_only_deletion_marker
from glance_geo.replication.replicas.reporter import ReplicaReporter
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

_RETRY_SECONDS = 5.0
_RELOAD_SECONDS = 1.0
_BUSY_SECONDS = 20.0
_BLOCK = 1024 * 1024


@dataclasses.dataclass
class PinState:
    """Counters of a site's IPFS pins, shown in the agent status.

    :ivar pinned: number of references from images to pinned files
    :ivar unpin_requested: number of pending requests to remove such a
        reference
    """

    pinned: int = 0
    unpin_requested: int = 0


class PinBackend(ImageController):
    """Pins and unpins the image files of one ``ipfs`` store as placement
    requires.

    :param trash_days: days for which the data of an image in the trash is kept
    :ivar attempts: the state of each unfinished pin
    """

    def __init__(
        self,
        site: str,
        node: str,
        store: str,
        records: RecordWriter,
        pins: FilePins,
        trash_days: float,
    ):
        self.store = store
        self._site = site
        self._node = node
        self._records = records
        self._pins = pins
        self._trash_us = int(trash_days * 86_400 * 1_000_000)
        self._busy = threading.Lock()
        self._loaded = 0.0
        self._refs: dict[str, set[PinReference]] = {}
        self._unpin_requests: dict[str, set[PinReference]] = {}
        self._queue: WorkQueue[str, None] = WorkQueue(
            'pinner', self._work, _RETRY_SECONDS
        )
        self.attempts = PullAttempts(self._queue.next_retry)
        self._reporter = ReplicaReporter(
            SystemClock(), records, node, IPFS_SUFFIX
        )
        self._received: tuple[str, int] = '', 0
        self._failed: dict[str, tuple[str, int]] = {}
        self.state = PinState()

    def begin(self) -> None:
        self.reconcile_soon()

    @property
    def workers(self) -> Sequence[Worker]:
        return self._queue.workers

    def due(self) -> Iterable[tuple[str, Callable[[], Any]]]:
        return [('Reporting IPFS pins', self.flush_reports)]

    # -- change notifications ---------------------------------------------
    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        # Other images have no file in this store.
        if self._in_this_store(image_info.files | image_info.removed):
            self._queue.put(image_info.image, None)

    def _in_this_store(
        self, locations: Iterable[IPFSLocation]
    ) -> set[IPFSLocation]:
        """Return the locations that belong to this store."""
        return {
            location for location in locations if location.store == self.store
        }

    def _work(self, image: str, _: None) -> bool:
        with self._busy:
            if not image:
                self._reconcile()
                return True
            return self._image(image)

    def _image(self, image: str) -> bool:
        self._load(_RELOAD_SECONDS)
        record = self._records.get('image', image)
        if record is None:
            self.attempts.end(image)
            return True
        image_info = read_image_info(record)
        for name in {
            image,
            *(
                location.image
                for location in self._in_this_store(
                    image_info.files | image_info.removed
                )
            ),
        }:
            self._release_obsolete(name)
        self._apply_placement(image_info)
        return True

    def _load(self, older_than: float = 0.0) -> None:
        """Reload the pins and unpin requests from the IPFS node.

        :param older_than: reuse data loaded within this many seconds
        """
        if time.monotonic() - self._loaded < older_than:
            return
        self._loaded = time.monotonic()
        self._refs = _by_image(self._pins.all())
        self._unpin_requests = _by_image(self._pins.unpin_requests())
        self.state.pinned = sum(map(len, self._refs.values()))
        self.state.unpin_requested = sum(
            map(len, self._unpin_requests.values())
        )

    def _release_obsolete(self, name: str) -> None:
        """Remove the pins under an image ID that the metadata no longer
        lists.
        """
        pinned = self._refs.get(name, set())
        unpin_requests = self._unpin_requests.get(name, set())
        if not pinned and not unpin_requests:
            return
        images, deleted = read_images_under_id(
            self._records.images_of(name),
            time.time_ns() // 1000 - self._trash_us,
        )
        deleted |= not images and has_only_deletion_marker(self._records, name)
        listed = {
            (location.cid, location.nonce)
            for image_info in images
            for location in self._in_this_store(image_info.files)
        }
        removed = {
            (location.cid, location.nonce)
            for image_info in images
            for location in self._in_this_store(image_info.removed)
        }
        obsolete = obsolete_references(
            [(ref.cid, ref.nonce) for ref in pinned],
            listed,
            removed | {(ref.cid, ref.nonce) for ref in unpin_requests},
            deleted,
        )
        for cid, nonce in obsolete:
            self._unpin(PinReference(name, cid, nonce))
        for ref in unpin_requests:
            if deleted or (images and (ref.cid, ref.nonce) not in listed):
                self._pins.clear_unpin_request(ref)

    def _unpin(self, ref: PinReference) -> None:
        LOG.info('Image %s: releasing its IPFS pin on %s', ref.image, ref.cid)
        self._pins.unpin(ref)
        self._refs.get(ref.image, set()).discard(ref)
        for record in self._records.images_of(ref.image):
            self._report(record.id, ref.cid, None)

    def _apply_placement(self, image_info: ImageInfo) -> None:
        """Pin or unpin an image as placement requires, and report the
        replica.
        """
        decision = decisions.decide(self._records, image_info, self._site)
        is_pinned = False
        for location in sorted(
            self._in_this_store(image_info.files),
            key=lambda candidate: candidate.uri,
        ):
            refs = self._references(location)
            if not refs:
                self._load()  # the pin may have just been added
                refs = self._references(location)
            if not refs and image_info.ready and decision.required:
                refs = {PinReference(location.image, location.cid, COPY)}
                self._pin(image_info, *refs)
            elif not decision.required and self._is_complete_at_home(
                image_info, location.cid
            ):
                for ref in {ref for ref in refs if ref.nonce == COPY}:
                    self._unpin(ref)
                    refs.discard(ref)
            if refs:
                is_pinned = True
                self._report(
                    image_info.image, location.cid, image_info.size or 0
                )
        if is_pinned or not (image_info.ready and decision.required):
            self.attempts.end(image_info.image)
        # An image in the trash keeps its pin, and a restore needs the report.
        is_in_trash = image_info.deleted and any(
            map(self._references, image_info.removed)
        )
        if not is_pinned and not is_in_trash:
            self._reporter.withdraw(image_info.image)

    def _references(self, location: IPFSLocation) -> set[PinReference]:
        return {
            ref
            for ref in self._refs.get(location.image, ())
            if ref.cid == location.cid
        }

    def _pin(self, image_info: ImageInfo, ref: PinReference) -> None:
        size, began = image_info.size or 0, time.monotonic()
        self.attempts.begin(image_info.image)

        def on_progress(count: int) -> None:
            self._received = ref.cid, count
            self.attempts.record_progress(image_info.image)
            self._report(image_info.image, ref.cid, size, complete=False)

        try:
            self._report(image_info.image, ref.cid, size, complete=False)
            self._pins.check_space(size)
            self._pins.pin(ref, lambda: self._queue.stopping, on_progress)
        except errors.GeoError as error:
            self.attempts.fail(
                image_info.image,
                (
                    ReplicaState.DOES_NOT_FIT
                    if isinstance(error, errors.StoreFull)
                    else ReplicaState.FAILED
                ),
                error,
            )
            self._failed[image_info.image] = ref.cid, size
            raise
        LOG.info(
            "Image %s is pinned on this site's IPFS node, as the placement "
            'policy requires: %d bytes in %.1f s',
            image_info.image,
            size,
            time.monotonic() - began,
        )
        self._refs.setdefault(ref.image, set()).add(ref)

    # -- replica reports --------------------------------------------------
    def _is_complete_at_home(self, image_info: ImageInfo, cid: str) -> bool:
        """Return True if the home site, which never evicts, has the complete
        file.
        """
        if not image_info.home or image_info.home == self._site:
            return False
        nodes = membership.nodes_of(
            self._records.get('site', image_info.home), image_info.home
        )
        return any(
            timed.report.cid == cid and timed.report.is_complete
            for timed in read_reports(self._records, image_info, nodes)
        )

    def _report(
        self, image: str, cid: str, size: int | None, complete: bool = True
    ) -> None:
        """Publish this node's replica report for an image, if it changed.

        :param size: image size in bytes; None reports that there is no replica
        :param complete: False while the file is still being downloaded
        """
        blocks = 0 if size is None else max(1, -(-size // _BLOCK))
        report = Replica(
            image,
            self._site,
            NodeName(self._node),
            manifest='',
            present_chunks=blocks,
            total_chunks=blocks,
            stored_bytes=size or 0,
            cid=cid,
            store=self.store,
        )
        if not complete:
            current_cid, received = self._received
            received = received if current_cid == cid else 0
            report = dataclasses.replace(
                report,
                present_chunks=min(received // _BLOCK, blocks - 1),
                stored_bytes=received,
                present_bytes=received,
                pull=self.attempts.report_fields(image),
            )
        self._reporter.publish(report)

    def current_reports(self, image: str) -> list[Replica]:
        """Describe the progress of pinning an image in IPFS at this site.

        :returns: a list with one report of the replica's state and the pin
            attempt; empty if the image has no unfinished pin
        """
        record = self._records.get(
            'holding', report_id(image, self._node) + IPFS_SUFFIX
        )
        stored_report = Replica.from_record(record)
        pull = self.attempts.report_fields(image)
        return (
            [dataclasses.replace(stored_report, pull=pull)]
            if stored_report and pull
            else []
        )

    # -- maintenance ------------------------------------------------------
    def reconcile(self) -> None:
        """Remove obsolete IPFS pins and restore missing ones.

        If another pin operation does not finish within 20 seconds, the work is
        scheduled in the background instead.
        """
        if self._busy.acquire(timeout=_BUSY_SECONDS):
            try:
                self._reconcile()
            finally:
                self._busy.release()
        else:
            self.reconcile_soon()

    def _reconcile(self) -> None:
        self._load()
        for name in self._refs.keys() | self._unpin_requests.keys():
            self._release_obsolete(name)
        lost = set(self._pins.repair())
        for image, refs in self._refs.items():
            for ref in refs:
                if ref.cid in lost:
                    for record in self._records.images_of(image):
                        self._report(record.id, ref.cid, None)

    def flush_reports(self) -> None:
        """Publish the deferred reports on this site's IPFS replicas.

        Reports are deferred by a rate limit. The report of a failed pin is
        also deferred until its next retry time is known.
        """
        for image, (cid, size) in list(self._failed.items()):
            if self._queue.next_retry(image) is not None:
                del self._failed[image]
                self._report(image, cid, size, complete=False)
        self._reporter.flush()

    def retry_now(self) -> None:
        """Retry failed pin operations soon, without waiting for their
        backoff.
        """
        self._queue.retry_now()

    def reconcile_soon(self) -> None:
        """Schedule a background check of IPFS pins against image metadata.

        The check removes obsolete pins and restores missing ones.
        """
        self._queue.put('', None)


def _by_image(refs: Iterable[PinReference]) -> dict[str, set[PinReference]]:
    grouped: dict[str, set[PinReference]] = {}
    for ref in refs:
        grouped.setdefault(ref.image, set()).add(ref)
    return grouped
