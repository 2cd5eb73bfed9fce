# SPDX-License-Identifier: Apache-2.0
"""Drains a site, so that it can be switched off without losing data.

For each local replica, another site must grant a lease: a durable commitment
to keep its own replica, as in ``replicas.leases``. A draining site grants no
leases itself. If no other site stores or requires an image, one of them
becomes the image's home site and therefore pulls it. A drain deletes nothing,
so a site still has all its data if the drain is cancelled.
"""

import contextlib
import itertools
import logging
import time
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Sequence,
    Set,
)
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.interfaces.chunks import ChunkCounts
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.rates import RateMeter
from glance_geo.core.records import validation
from glance_geo.core.records.record import Record
from glance_geo.core.replicas import progress
from glance_geo.core.replicas.lookup import read_reports
from glance_geo.core.replicas.model import Replica
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.placement.drain_progress import DrainProgress
from glance_geo.replication.placement.handoff import (
    HandoffBlocked,
    HandoffPending,
    ImageHandoff,
)
from glance_geo.replication.replicas.leases import DrainLeases, LeaseNeed
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.work_queue import backoff_delay
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

"""RPC path by which a site asks another site to retire it."""

# The delay between passes over the remaining images is at least this, or the
# duration of the last pass. It backs off while there is no progress.
_PAUSE_SECONDS = 1.0
_IDLE_SECONDS, _IDLE_PART = 10.0, 10
# Rescan all images periodically, because users may still upload and other
# sites may join or leave. Rescans use at most a tenth of the time.
_ALL_SECONDS = 30.0
_ALL_PART = 10
# Images per handoff batch, and the number of concurrent writers.
_BATCH_SIZE, _CONCURRENCY = 500, 8
# Number of nearest sites asked whether they have all local records, number of
# attempts, and delay between them. The last records may be in transit.
_SITES_QUERIED, _TRIES, _TRY_SECONDS = 4, 10, 0.5
# Window over which the transfer rate is averaged.
_RATE_SECONDS = 60.0
_REJECTED = (
    'other sites reject the image record as invalid: correct or delete the '
    'image'
)


class DrainController:
    """Copies this site's images to other sites before it is switched off.

    A background worker runs while the site is marked as draining, and reports
    when all image data and metadata are safe elsewhere.

    :param peers: the other sites, with their reachability
    :param nodes: clients for the individual nodes of multi-node sites
    :param on_write: called after this object has changed records
    :param on_retired: called after another site has retired this site
    :ivar progress: state of the drain; None if no drain is running
    """

    def __init__(
        self,
        site: str,
        records: SiteRecords,
        store: ChunkCounts,
        peers: PeerTable,
        nodes: NodeClients,
        leases: DrainLeases,
        on_write: Callable[[], None],
        on_retired: Callable[[], None],
    ):
        self._site = site
        self._records = records
        self._store = store
        self._peers = peers
        self._nodes = nodes
        self._on_write = on_write
        self._on_retired = on_retired
        self._handoff = ImageHandoff(site, records, store, peers, on_write)
        self._leases = leases
        self._meter = RateMeter(_RATE_SECONDS)
        self._all_due = 0.0
        self._idle_passes = 0
        # Incremented when a drain is started or cancelled, which invalidates
        # the result of a pass that is still running.
        self._generation = 0
        self.progress: DrainProgress | None = None
        self.worker = Worker('drain', self._run)

    def start(self) -> None:
        """Start the worker, which resumes a drain interrupted by a restart."""
        self.worker.start()

    # -- operator commands ------------------------------------------------
    def begin(self) -> None:
        """Mark the site as draining and start handing off its images.

        The drain survives agent restarts and continues until ``cancel``.

        :raises SiteRetired: this site has already been retired
        """
        since = membership.retired(self._records.get('site', self._site))
        if since is not None:
            raise errors.SiteRetired(
                membership.refusal(self._records, self._site, since)
            )
        if membership.set_leaving(self._records, self._site, True):
            self._on_write()
        # The caller expects current progress, not an earlier result.
        self._restart()

    def cancel(self) -> None:
        """Cancel the drain. Images already handed off remain at both sites."""
        if membership.set_leaving(self._records, self._site, False):
            self._on_write()
        self._restart()

    def _restart(self) -> None:
        """Discard the progress and the cached leases, and check again.

        Another node may have cancelled the drain in the meantime, and other
        sites may have evicted their replicas then.
        """
        self._generation += 1
        self.progress = None
        self._leases.clear()
        self.worker.wake()

    def leave(self) -> str:
        """Ask the nearest reachable site to retire this site from the cluster.

        Other sites are tried in order of distance if it refuses.

        :returns: the name of the site that accepted the request
        :raises PeerRefused: no site accepted; the message lists the reasons
        """
        local_vector = self._records.replication.vector()
        causes = []
        for target in self._handoff.nearest_targets():
            peer = target.client
            try:
                # already retired
                with contextlib.suppress(errors.SiteRetired):
                    peer.call(
                        messages.LEAVE, messages.LeaveRequest(local_vector)
                    )
                membership.learn(self._records, peer.get_site_status())
                self._on_retired()
                return peer.site
            except errors.GeoError as error:
                causes.append(str(error))
        raise errors.PeerRefused(
            f'cannot retire site {self._site}, because no other site '
            'accepted the request: '
            f'{"; ".join(causes) or "none can be reached"}'
        )

    # -- worker -----------------------------------------------------------
    def _run(self) -> float | None:
        record = self._records.get('site', self._site)
        if not membership.leaving(record):
            self.progress = None  # another node may have cancelled the drain
            self._leases.clear()
            return None
        if membership.retired(record):
            return None
        try:
            pause = self.run_once()
        except errors.GeoError as error:
            self.progress = DrainProgress(error=str(error))
            raise
        if self.progress is not None:
            self._meter.update_total(
                self.progress.transferred_bytes, time.monotonic()
            )
        return pause

    def run_once(self) -> float:
        """Advance the copying of this site's images to other sites.

        Makes one pass over the images, so that the site can eventually be
        switched off, and records the result in ``progress``. Safe to call
        repeatedly.

        :returns: seconds to wait before the next pass
        """
        began, generation, previous = (
            time.monotonic(),
            self._generation,
            self.progress,
        )
        sites = list(self._records.sites())
        if (
            previous
            and previous.scanned
            and previous.remaining
            and began < self._all_due
        ):
            before = len(previous.remaining), previous.transferred_bytes
            self._hand_off(
                list(self._remaining_images(previous)), previous, sites
            )
            if not previous.remaining:
                return 0.0  # confirm with a full rescan
            is_new = (
                len(previous.remaining),
                previous.transferred_bytes,
            ) != before
            self._idle_passes = 0 if is_new else self._idle_passes + 1
            took = time.monotonic() - began
            return backoff_delay(
                1 + self._idle_passes,
                max(_PAUSE_SECONDS, took),
                max(_IDLE_SECONDS, _IDLE_PART * took),
            )
        images = list(self._local_images(sites))
        state = DrainProgress.for_images(images)
        if previous is None or previous.error:
            self.progress = state
        self._hand_off(images, state, sites)
        if self.worker.stopping:
            return 0.0
        if not state.remaining:
            state.metadata_synced_to = self._wait_for_synced_site()
            state.safe = state.metadata_synced_to is not None
        state.scanned = True
        if state.safe and not (previous and previous.safe):
            LOG.info(
                'Site %s can be switched off: other sites have all of its '
                '%d images and its metadata',
                self._site,
                state.images,
            )
        if self._generation == generation:
            self.progress = state
        took = time.monotonic() - began
        self._all_due = time.monotonic() + max(_ALL_SECONDS, _ALL_PART * took)
        if state.safe:
            return _ALL_SECONDS
        return _PAUSE_SECONDS if state.remaining else max(_PAUSE_SECONDS, took)

    @property
    def is_draining(self) -> bool:
        """Whether this site is being drained before it is switched off.

        A drain copies the site's images to other sites. Any node of the site
        may have started it.
        """
        return membership.leaving(self._records.get('site', self._site))

    def status(self) -> dict[str, Any] | None:
        """Return the drain progress for the agent status, or None if not
        draining.
        """
        state = self.progress
        return (
            None
            if state is None
            else state.status(self._meter.rate(time.monotonic()))
        )

    # -- images -----------------------------------------------------------
    def _local_images(self, sites: Iterable[Record]) -> Iterator[ImageInfo]:
        """Yield the images that have their home or any data at this site."""
        local_nodes = membership.nodes_at(
            record for record in sites if record.id == self._site
        )
        stored_replicas = self._store.replicas()
        for record in self._records.list_strict('image'):
            image_info = read_image_info(record)
            if not image_info.deleted and (
                image_info.home == self._site
                or self._is_rejected(record)
                or any(
                    location.site == self._site
                    for location in image_info.site_local
                )
                or not stored_replicas.isdisjoint(
                    itertools.product(image_info.names, image_info.manifests)
                )
                or any(
                    report.total_chunks
                    for report in self._read_reports(image_info, local_nodes)
                )
            ):
                yield image_info

    def _is_rejected(self, record: Record | None) -> bool:
        """Return True if peers quarantine a record. Their version vectors
        pass such a record, although they lack its latest changes."""
        return (
            record is not None
            and not self._records.replicates
            and bool(validation.invalid_fields(record))
        )

    def _remaining_images(self, state: DrainProgress) -> Iterator[ImageInfo]:
        """Yield the current state of images that are not handed off yet."""
        for image in [*state.remaining]:
            record = self._records.get('image', image)
            image_info = None if record is None else read_image_info(record)
            if image_info is None or image_info.deleted:
                state.mark_done(image)
            else:
                yield image_info

    def _hand_off(
        self,
        images: Sequence[ImageInfo],
        state: DrainProgress,
        sites: Sequence[Record],
    ) -> None:
        """Hand off the images in batches and record the result in
        ``state``.
        """
        members = {*self._peers.members()}
        self._handoff.leaving = {
            record.id for record in sites if membership.leaving(record)
        }
        staying = members - {self._site, *self._handoff.leaving}
        for peer in self._peers.values():
            # A node that does not lead its site may never have called a peer.
            if peer.reachable is None:
                peer.schedule_probe()
        nodes = membership.nodes_at(
            record for record in sites if record.id in members
        )
        for start in range(0, len(images), _BATCH_SIZE):
            if self.worker.stopping:
                return
            batch = images[start : start + _BATCH_SIZE]
            self._hand_off_batch(batch, state, nodes, staying)

    def _hand_off_batch(
        self,
        images: Iterable[ImageInfo],
        state: DrainProgress,
        nodes: Sequence[NodeName],
        staying: Set[str],
    ) -> None:
        """Hand off one batch of images and request their leases together.

        :param nodes: the nodes of all member sites
        :param staying: the member sites that are not draining
        """
        lease_needs: dict[str, dict[LeaseNeed, frozenset[NodeName]]] = {}

        def hand_off(image_info: ImageInfo) -> None:
            if self.worker.stopping:
                return
            if self._is_rejected(self._records.get('image', image_info.image)):
                state.mark_stuck(image_info.image, _REJECTED)
                return
            reports = self._read_reports(image_info, nodes)
            try:
                lease_needs[image_info.image] = self._handoff.hand_off(
                    image_info, reports, staying
                )
            except HandoffBlocked as reason:
                state.mark_stuck(image_info.image, str(reason))
            except (HandoffPending, errors.GeoError) as reason:
                state.mark_pending(
                    image_info.image,
                    str(reason),
                    self._remaining_bytes(image_info, reports, staying),
                )

        # Concurrent writes share one flush to disk.
        with ThreadPoolExecutor(_CONCURRENCY, 'drain') as pool:
            for done in [
                pool.submit(hand_off, image_info) for image_info in images
            ]:
                done.result()
        refused = self._leases.acquire(
            {
                need: sources
                for needs in lease_needs.values()
                for need, sources in needs.items()
            },
            self._reachable_nodes(),
        )
        for image in lease_needs:
            if image in refused:
                state.mark_pending(image, refused[image], 0)
            else:
                state.mark_done(image)

    def _reachable_nodes(self) -> dict[NodeName, PeerClient]:
        """Return the nodes of reachable, non-draining sites, nearest first."""
        return {
            node: client
            for peer in self._handoff.nearest_targets()
            for node, client in self._nodes.for_site(peer.client).items()
        }

    def _read_reports(
        self, image_info: ImageInfo, nodes: Iterable[NodeName]
    ) -> list[Replica]:
        """Return the replica reports of the given nodes for an image.

        A report without data is included if it describes a pull.
        """
        return [
            timed.report
            for timed in read_reports(self._records, image_info, nodes)
            if timed.report.total_chunks or timed.report.pull
        ]

    def _remaining_bytes(
        self,
        image_info: ImageInfo,
        reports: Iterable[Replica],
        staying: Collection[str],
    ) -> int:
        """Return the bytes that the most complete non-draining site lacks."""
        size, placement = (
            image_info.size or 0,
            decisions.Placement(
                self._records, image_info, include_prefetch=False
            ),
        )
        return size - max(
            (
                progress.compute_progress(
                    size, placement.at(report.site), image_info.ready, report
                ).present_bytes
                for report in reports
                if report.site in staying and report.describes(image_info)
            ),
            default=0,
        )

    # -- records ----------------------------------------------------------
    def _wait_for_synced_site(self) -> str | None:
        """Wait briefly for a site that has all local writes; return it or
        None.
        """
        for _ in range(_TRIES):
            synced_site = self._find_synced_site()
            if synced_site is not None or self.worker.stopping:
                return synced_site
            self.worker.pause(_TRY_SECONDS)
        return None

    def _find_synced_site(self) -> str | None:
        """Return a nearby site that has applied all local writes, or None."""
        local_vector = self._records.replication.vector()
        for peer in self._handoff.nearest_targets()[:_SITES_QUERIED]:
            if self._records.replicates:
                return peer.site
            try:
                peer_vector = validation.parse_vector(
                    peer.client.digest({}).get('vector')
                )
            except errors.GeoError:
                continue
            if not retirement.incarnations_with_missing_writes(
                self._site, local_vector, peer_vector
            ):
                return peer.site
        return None
