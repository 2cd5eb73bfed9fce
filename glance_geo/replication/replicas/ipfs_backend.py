# SPDX-License-Identifier: Apache-2.0
"""Manages the image data of an ``ipfs`` store.

The store keeps each image as one IPFS file, which ``PinBackend`` pins where
placement requires it.

All state is derived from the records and the IPFS node, and is rebuilt after a
restart.
"""

import contextlib
import dataclasses
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    read_images_under_id,
    read_stored_image,
    users_of,
)
from glance_geo.core.images.location import IPFSLocation
from glance_geo.core.images.unreferenced import COPY, obsolete_references
from glance_geo.core.interfaces.pins import FilePins, PinReference
from glance_geo.core.interfaces.records import RecordWriter
from glance_geo.core.records.record import Record
from glance_geo.core.records.replica_index import IPFS_SUFFIX
from glance_geo.core.replicas.lookup import read_reports
from glance_geo.core.replicas.model import Replica
from glance_geo.core.replicas.plan import LocalReplica, StartFetch
from glance_geo.core.status import IPFSNodeStatus, IPFSStatus, PinsStatus
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.controller import (
    ReplicaBackend,
    ReplicaController,
)
from glance_geo.replication.replicas.fetch_queue import FetchStatus
from glance_geo.replication.replicas.release import has_only_deletion_marker
from glance_geo.replication.replicas.reporter import ReplicaReporter
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask

LOG = logging.getLogger(__name__)

_PROBE_SECONDS = 10.0
_PIN_BACKOFF = Backoff(5.0)
# Interval for publishing the replica reports that the rate limit deferred.
_FLUSH_SECONDS = 2.0
# Maximum age of the cached list of pins.
_RELOAD_SECONDS = 1.0
# Replica reports count a file in blocks of this size instead of chunks.
_BLOCK_BYTES = 1024 * 1024


@dataclasses.dataclass(frozen=True)
class IPFSStore:
    """The site's ``ipfs`` store, and the access to its IPFS node.

    :ivar name: the store's name in ``enabled_backends``
    :ivar probe: returns the status of the IPFS node, and raises an error if
        the node is unreachable
    """

    name: str
    pins: FilePins
    probe: Callable[[], dict[str, Any]]


@dataclasses.dataclass(frozen=True)
class _PinListing:
    """The pin references and unpin requests of an IPFS node, by image ID.

    :ivar loaded_at: monotonic time at which the listing was requested
    :ivar version: the backend's ``_version`` at that time
    """

    references: Mapping[str, set[PinReference]]
    unpin_requests: Mapping[str, set[PinReference]]
    loaded_at: float = 0.0
    version: object = None

    def references_to(self, location: IPFSLocation) -> set[PinReference]:
        """Return the references that keep a location's file pinned."""
        return {
            reference
            for reference in self.references.get(location.image, ())
            if reference.cid == location.cid
        }


def _by_image(
    references: Iterable[PinReference],
) -> dict[str, set[PinReference]]:
    grouped: dict[str, set[PinReference]] = {}
    for reference in references:
        grouped.setdefault(reference.image, set()).add(reference)
    return grouped


class PinBackend(ReplicaBackend):
    """Pins the image files of one ``ipfs`` store as placement requires.

    A file stays pinned while any image at this site refers to it.

    :ivar sweeper: runs ``sweep`` at the start, and whenever it is woken
    :ivar tasks: all background tasks of the backend
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        node: str,
        records: RecordWriter,
        store: str,
        pins: FilePins,
    ):
        self._clock = runtime.clock
        self._site = site
        self._node = NodeName(node)
        self._records = records
        self._store = store
        self._pins = pins
        self._listing = _PinListing({}, {})
        # Replaced after each change of the pins. This also invalidates a
        # listing that another task is loading at that moment.
        self._version = object()
        # The files that are referenced but were not found in the last sweep.
        self._lost: set[str] = set()
        # Image ID -> bytes that its unfinished pin has received.
        self._received: dict[str, int] = {}
        self._reporter = ReplicaReporter(
            runtime.clock, records, node, IPFS_SUFFIX
        )
        self.controller = ReplicaController(
            runtime, 'pinner', site, records, self, _PIN_BACKOFF, 1
        )
        self.sweeper = runtime.task('pinner-sweep', self.sweep)
        self.tasks = [
            *self.controller.tasks,
            self.sweeper,
            runtime.task('pinner-reports', self._flush_reports),
        ]

    def image_changed(self, image_info: ImageInfo) -> None:
        """Queue an image, unless it has no file in this store."""
        if (
            self._in_this_store(image_info.files | image_info.removed)
            or image_info.image in self.controller.fetches
        ):
            self.controller.fetches.retry(image_info.image)
            self.controller.enqueue(image_info.image)

    def _in_this_store(
        self, locations: Iterable[IPFSLocation]
    ) -> list[IPFSLocation]:
        """Return the locations that belong to this store, sorted by URI."""
        return sorted(
            (file for file in locations if file.store == self._store),
            key=lambda file: file.uri,
        )

    def _list_pins(self, max_age: float = _RELOAD_SECONDS) -> _PinListing:
        """Return the IPFS node's pins, from the cache if it is recent.

        :param max_age: maximum age of the cache in seconds
        """
        listing, version = self._listing, self._version
        now = self._clock.monotonic()
        if listing.version is not version or (
            now - listing.loaded_at >= max_age
        ):
            listing = self._listing = _PinListing(
                _by_image(self._pins.all()),
                _by_image(self._pins.unpin_requests()),
                now,
                version,
            )
        return listing

    # -- pins -------------------------------------------------------------
    def observe(self, image_info: ImageInfo) -> LocalReplica:
        files = self._in_this_store(image_info.files)
        listing = self._listing
        if files and not all(map(listing.references_to, files)):
            listing = self._list_pins(0.0)  # an upload may have just finished
        elif files:
            listing = self._list_pins()
        return LocalReplica(
            tuple(
                file.cid for file in files if not listing.references_to(file)
            )
        )

    def fetch(
        self,
        image_info: ImageInfo,
        request: StartFetch,
        is_cancelled: Callable[[], bool],
    ) -> None:
        image, began = image_info.image, self._clock.monotonic()

        def on_progress(received: int) -> None:
            self._received[image] = received
            self.controller.fetches.record_progress(request.data)
            # Reconciling the image instead would list all pins each time.
            if report := self._progress_report(image_info):
                self._reporter.publish(report)

        self._pins.check_space(request.size)
        try:
            for file in self._in_this_store(image_info.files):
                if file.cid == request.data and (
                    not self._listing.references_to(file)
                ):
                    self._pins.pin(
                        PinReference(file.image, file.cid, COPY),
                        is_cancelled,
                        on_progress,
                    )
        finally:
            self._version = object()
        LOG.info(
            "Image %s is pinned on this site's IPFS node, as the placement "
            'policy requires: %d bytes in %.1f s',
            image,
            request.size,
            self._clock.monotonic() - began,
        )

    def forget(self, image: str) -> None:
        self._received.pop(image, None)

    # -- releasing pins ---------------------------------------------------
    def release(self, image_info: ImageInfo) -> None:
        files = self._in_this_store(image_info.files)
        removed = self._in_this_store(image_info.removed)
        listing = self._list_pins()
        for name in {
            image_info.image,
            *(file.image for file in files + removed),
        }:
            self._release_obsolete(name, listing)
        downloaded = {
            reference
            for file in files
            for reference in listing.references_to(file)
            if reference.nonce == COPY
        }
        # Pins have no leases, so all pins of an image in the trash stay.
        if downloaded and not (
            image_info.trashed
            or decisions.decide(self._records, image_info, self._site).required
        ):
            for reference in downloaded:
                users = users_of(self._records, reference.image, reference.cid)
                if self._is_complete_at_home(
                    image_info, reference.cid
                ) and not any(
                    decisions.must_keep(self._records, user, self._site)
                    for user in users
                ):
                    self._unpin(reference)

    def _release_obsolete(self, name: str, listing: _PinListing) -> None:
        """Remove the pins under an image ID that no record lists."""
        pinned = listing.references.get(name, set())
        unpin_requests = listing.unpin_requests.get(name, set())
        if not pinned and not unpin_requests:
            return
        images, deleted = read_images_under_id(
            self._records.images_of(name), self._records.trash_since_us
        )
        deleted |= not images and has_only_deletion_marker(self._records, name)
        listed = {
            (file.cid, file.nonce)
            for image_info in images
            for file in self._in_this_store(image_info.files)
        }
        removed = {
            (file.cid, file.nonce)
            for image_info in images
            for file in self._in_this_store(image_info.removed)
        }
        obsolete = obsolete_references(
            [(reference.cid, reference.nonce) for reference in pinned],
            listed,
            removed | {(asked.cid, asked.nonce) for asked in unpin_requests},
            deleted,
        )
        for cid, nonce in obsolete:
            self._unpin(PinReference(name, cid, nonce))
        for asked in unpin_requests:
            if deleted or (images and (asked.cid, asked.nonce) not in listed):
                self._pins.clear_unpin_request(asked)
                self._version = object()

    def _is_complete_at_home(self, image_info: ImageInfo, cid: str) -> bool:
        """Return True if the home site, which never evicts, has a file.

        The report of an edge home counts only for the images that it created.
        A drained home may have been switched off since its report.
        """
        if not image_info.home or image_info.home == self._site:
            return False
        if image_info.home != image_info.origin and not decisions.is_core_site(
            self._records, image_info.home
        ):
            return False
        home = self._records.get('site', image_info.home)
        nodes = membership.nodes_of(home, image_info.home)
        return not membership.leaving(home) and any(
            timed.report.cid == cid and timed.report.is_complete
            for timed in read_reports(self._records, image_info, nodes)
        )

    def _unpin(self, reference: PinReference) -> None:
        LOG.info(
            'Image %s: releasing its IPFS pin on %s',
            reference.image,
            reference.cid,
        )
        try:
            self._pins.unpin(reference)
        finally:
            self._version = object()
        self._enqueue_images_of(reference.image)

    def _enqueue_images_of(self, name: str) -> None:
        """Queue the images whose files are pinned under an image ID."""
        for record in self._records.images_of(name):
            self.controller.enqueue(record.id)

    def sweep(self) -> None:
        """Remove all obsolete pins, and restore the missing ones.

        This finds the changes that no record announces: an expired trash
        period, a purged record, and a pin that was removed by hand.
        """
        listing = self._list_pins(0.0)
        for name in listing.references.keys() | listing.unpin_requests.keys():
            # An unreadable record may still list the file, so keep the pin.
            with contextlib.suppress(*errors.UNREADABLE_RECORD):
                self._release_obsolete(name, listing)
        lost = set(self._pins.repair())
        changed, self._lost = lost ^ self._lost, lost
        for name, references in self._list_pins().references.items():
            if any(reference.cid in changed for reference in references):
                self._enqueue_images_of(name)

    # -- replica reports --------------------------------------------------
    def report(self, image_info: ImageInfo, is_batched: bool) -> None:
        listing = self._list_pins()
        complete = [
            file
            for file in self._in_this_store(image_info.files)
            if listing.references_to(file) and file.cid not in self._lost
        ]
        if complete:
            self._reporter.publish(
                self._complete_report(image_info, complete[-1])
            )
        elif report := self._progress_report(image_info):
            self._reporter.publish(report)
        else:
            self._reporter.withdraw(image_info.image)

    def _flush_reports(self) -> float:
        for image in self._reporter.flush():
            if image not in self.controller.fetches:
                # The pin has ended, so the deferred report may be outdated.
                self.controller.enqueue(image)
        return _FLUSH_SECONDS

    def _complete_report(
        self, image_info: ImageInfo, file: IPFSLocation
    ) -> Replica:
        size = image_info.size or 0
        blocks = max(1, -(-size // _BLOCK_BYTES))
        return Replica(
            image_info.image,
            self._site,
            self._node,
            manifest='',
            present_chunks=blocks,
            total_chunks=blocks,
            stored_bytes=size,
            cid=file.cid,
            store=self._store,
        )

    def _progress_report(self, image_info: ImageInfo) -> Replica | None:
        """Return the report of an unfinished pin, or None if there is none."""
        pull = self.controller.fetches.pull_status(image_info.image)
        files = self._in_this_store(image_info.files)
        if pull is None or not files:
            return None
        complete = self._complete_report(image_info, files[0])
        received = self._received.get(image_info.image, 0)
        return dataclasses.replace(
            complete,
            present_chunks=min(
                received // _BLOCK_BYTES, complete.total_chunks - 1
            ),
            stored_bytes=received,
            present_bytes=received,
            pull=pull,
        )

    def current_reports(self, image: str) -> list[Replica]:
        """Return the live report of an image's unfinished pin, if any."""
        if image not in self.controller.fetches:
            return []
        record = self._records.get('image', image)
        report = record and self._progress_report(
            read_stored_image(self._records, record)
        )
        return [report] if report else []

    def attempts(self) -> dict[str, FetchStatus]:
        """Return image ID -> state of its unfinished pin, once attempted."""
        return {
            fetch.image: status
            for fetch, status in self.controller.fetches.snapshot()
            if status
        }

    def status(self) -> PinsStatus:
        """Return the numbers of pins, and the state of each unfinished one."""
        listing = self._listing
        return PinsStatus(
            store=self._store,
            pinned=sum(map(len, listing.references.values())),
            unpin_requested=sum(map(len, listing.unpin_requests.values())),
            pinning={
                image: status.error or str(status.state)
                for image, status in self.attempts().items()
            },
        )


class IPFSBackend(ImageController):
    """Runs the pin backend, and probes the health of the IPFS node.

    :param store: None if the site has no ``ipfs`` store; the backend then does
        nothing
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        node: str,
        records: RecordWriter,
        store: IPFSStore | None,
    ):
        self._clock = runtime.clock
        self._incidents = logs.Incidents(LOG, runtime.clock.monotonic)
        self._nodes: dict[str, IPFSNodeStatus] = {}
        self._tasks: list[PeriodicTask] = []
        self._pins: PinBackend | None = None
        if store is not None:
            self._pins = PinBackend(
                runtime, site, node, records, store.name, store.pins
            )
            self._tasks = [
                runtime.task('ipfs', lambda: self._check_health(store)),
                *self._pins.tasks,
            ]

    @property
    def workers(self) -> Sequence[PeriodicTask]:
        return self._tasks

    def stop(self) -> None:
        """Abort a running pin, and wait for it."""
        if self._pins is not None:
            self._pins.controller.stop()

    # -- change notifications ---------------------------------------------
    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        if self._pins is not None:
            self._pins.image_changed(image_info)

    def retry_now(self) -> None:
        """Retry failed pins soon, as after a reconnect."""
        if self._pins is not None:
            self._pins.controller.retry_now()

    def reconcile_soon(self) -> None:
        """Schedule a check of all pins."""
        if self._pins is not None:
            self._pins.sweeper.wake()

    def reconcile(self) -> None:
        """Check all pins now.

        :raises Unreachable: the IPFS node does not respond
        """
        if self._pins is not None:
            self._pins.sweep()

    # -- status -----------------------------------------------------------
    def _check_health(self, store: IPFSStore) -> float:
        before, after = self._nodes.get(store.name), self._probe(store)
        self._nodes = {store.name: after}
        if before and not before.reachable and after.reachable:
            self.retry_now()
        return _PROBE_SECONDS

    def _probe(self, store: IPFSStore) -> IPFSNodeStatus:
        operation = f'Health check of the IPFS node of store {store.name}'
        try:
            node_status = IPFSNodeStatus(True, **store.probe())
        except Exception as error:
            # An unexpected response also counts as a failed probe.
            self._incidents.failed(operation, error)
            return IPFSNodeStatus(False, str(error) or type(error).__name__)
        self._incidents.succeeded(operation)
        return dataclasses.replace(node_status, probed=int(self._clock.time()))

    def attempts(self) -> dict[str, FetchStatus]:
        """Return image ID -> state of its unfinished pin."""
        return {} if self._pins is None else self._pins.attempts()

    def current_reports(self, image: str) -> list[Replica]:
        """Return the live report of an image's unfinished pin, if any."""
        return [] if self._pins is None else self._pins.current_reports(image)

    def status(self) -> IPFSStatus:
        """Return the IPFS section of the agent status."""
        if self._pins is None:
            return IPFSStatus()
        return IPFSStatus('unmetered', self._nodes, self._pins.status())
