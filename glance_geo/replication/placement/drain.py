# SPDX-License-Identifier: Apache-2.0
"""Drains a site, so that it can be switched off without losing data.

A draining site is ineligible for placement, so the placement controllers
replace it in every replica set. This module covers the remaining images, and
decides when the drain is finished: for each local replica, another site must
have granted a lease, as described in ``replicas.leases``. A draining site
grants no leases itself.

If no other site stores or requires an image, the drain asks a nearby site to
keep it, with a prefetch request that never expires. The image's record does
not change, so no site gains a right. A drain deletes nothing, so a site still
has all its data if the drain is cancelled.
"""

import collections
import contextlib
import dataclasses
import itertools
import logging
import math
import zlib
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
    Set,
)
from typing import Any, NoReturn, Protocol

from glance_geo.core import decisions, errors
from glance_geo.core.decisions import Placement, read_shard_set
from glance_geo.core.images.image_info import (
    ImageInfo,
    has_active_user,
    read_stored_image,
)
from glance_geo.core.interfaces.chunks import ChunkCounts
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement import prefetch
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.rates import RateMeter
from glance_geo.core.records import validation
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.records.record import REMOVED, Record
from glance_geo.core.records.resolution import (
    UPLOADING_STATUSES,
    resolved_values,
)
from glance_geo.core.replicas import progress
from glance_geo.core.replicas.lookup import (
    is_complete,
    read_reports,
    replicas_of,
)
from glance_geo.core.replicas.model import Replica, ReplicaState
from glance_geo.core.status import DrainStatus
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.cluster.peers import Peer, PeerTable
from glance_geo.replication.placement import home
from glance_geo.replication.placement.controller import WriteNotifier
from glance_geo.replication.replicas.lease_relay import route_to
from glance_geo.replication.replicas.leases import (
    DrainLeases,
    Grantor,
    LeaseNeed,
)
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)

# The delay between passes over the remaining images is at least this, or the
# duration of the last pass. It backs off while there is no progress.
_PAUSE_SECONDS = 1.0
# The delay backs off to this value, unless passes are slow.
_IDLE_SECONDS = 10.0
# Slow passes back off to this multiple of their duration.
_IDLE_PART = 10
# Rescan all images periodically, because users may still upload and other
# sites may join or leave. Rescans use at most a tenth of the time.
_ALL_SECONDS = 30.0
_ALL_PART = 10
# Images per handoff batch.
_BATCH_SIZE = 500
# The number of handoffs that are written concurrently.
_CONCURRENCY = 8
# The number of nearest sites that are asked whether they have all records.
_SITES_QUERIED = 4
# How often they are asked, because the last records may be in transit.
_TRIES = 10
# The delay between those attempts.
_TRY_SECONDS = 0.5
# Window over which the transfer rate is averaged.
_RATE_SECONDS = 60.0
_REJECTED = (
    'other sites reject the image record as invalid: correct or delete the '
    'image'
)
# Interval for noticing a drain that another node of this site has started.
_POLL_SECONDS = 60.0
# How long a site is skipped as a target for an image that did not fit.
_FULL_SECONDS = 600.0
# Number of nearest sites among which the images are distributed.
_NEAREST = 4
# Glance does not notice that the process of an upload or an import has died.
# It uses the same period to break the lock of an import.
_ABANDONED_UPLOAD_SECONDS = 3600
_STUCK_IN_TRASH = (
    'the image is in the trash, and no other site can store it: free space at '
    'another site, restore the image and change its placement, or delete it '
    'permanently with "glance-geo trash purge"'
)
_PAUSED = ', but the transfer is paused: run "glance-geo transfer resume"'
_NO_REACHABLE_SITE = 'no other site can be reached'
_NO_REACHABLE_REPLICA = (
    'the other replicas are at nodes that do not respond: restore those '
    'nodes, or retire their site'
)
# Maximum number of images listed in the status.
_MAX_LISTED = 100
# Maximum number of reasons in the one-line summary.
_MAX_REASONS = 2


class RetirementMarker(Protocol):
    """Maintains the file that makes glance-api reject writes."""

    def mark(self) -> None:
        """Create the file if this site is retired, and remove it otherwise."""


@dataclasses.dataclass
class DrainProgress:
    """Progress of copying a site's images elsewhere before it is switched off.

    :ivar images: total number of images to hand off
    :ivar size: total size of those images in bytes
    :ivar remaining: image ID -> bytes that no other site has, for images that
        are not safe yet
    :ivar pending: image ID -> the event that its handoff is waiting for
    :ivar stuck: image ID -> why its handoff needs an operator's action
    :ivar metadata_synced_to: a site that has applied all local writes
    :ivar scanned: whether every image has been checked
    :ivar safe: whether the site can be switched off
    :ivar error: the error that prevents the whole drain, if any
    """

    images: int = 0
    size: int = 0
    remaining: dict[str, int] = dataclasses.field(default_factory=dict)
    pending: dict[str, str] = dataclasses.field(default_factory=dict)
    stuck: dict[str, str] = dataclasses.field(default_factory=dict)
    metadata_synced_to: str | None = None
    scanned: bool = False
    safe: bool = False
    error: str | None = None

    @classmethod
    def for_images(cls, images: Iterable[ImageInfo]) -> 'DrainProgress':
        """Return the initial progress of copying images to other sites.

        :param images: the images that must be safe elsewhere before this site
            is switched off; all of them start as not yet copied
        """
        remaining = {
            image_info.image: image_info.size or 0 for image_info in images
        }
        return cls(len(remaining), sum(remaining.values()), remaining)

    def mark_done(self, image: str) -> None:
        """Mark an image as done: it is safe at another site, or was
        deleted.
        """
        for mapping in (self.remaining, self.pending, self.stuck):
            mapping.pop(image, None)

    def mark_pending(self, image: str, reason: str, remaining: int) -> None:
        """Mark an image as still waiting to be handed off to another site.

        :param reason: what the handoff is waiting for, shown to operators
        :param remaining: bytes of the image that no other site has yet
        """
        self.remaining[image], self.pending[image] = remaining, reason
        self.stuck.pop(image, None)

    def mark_stuck(self, image: str, reason: str) -> None:
        """Record that an image cannot be handed off until an operator acts."""
        self.stuck[image] = reason
        self.pending.pop(image, None)

    @property
    def transferred_bytes(self) -> int:
        """The number of bytes of image data that other sites already have."""
        return self.size - sum([*self.remaining.values()])

    def blocked_reason(self) -> str | None:
        """Return one line on why the site cannot be switched off, or None if
        it can.
        """
        if self.safe:
            return None
        if self.error:
            return self.error
        if not self.scanned:
            return 'not all images have been checked yet'
        # List the reasons that need an operator's action first.
        reasons = [
            f'{_count(count, "image")}: {cause}'
            for by_image in (self.stuck, self.pending)
            for cause, count in collections.Counter(
                [*by_image.values()]
            ).most_common()
        ]
        if not reasons:
            return (
                'no other site has received all metadata written at this '
                'site yet'
            )
        more = len(reasons) - _MAX_REASONS
        return '; '.join(reasons[:_MAX_REASONS]) + (
            f'; and {_count(more, "other reason")}' if more > 0 else ''
        )

    def status(self, rate: int) -> DrainStatus:
        """Return the drain progress for the agent status.

        :param rate: bytes per second that reach other sites; 0 if idle or
            unknown
        """
        transferred = self.transferred_bytes
        active_rate = rate if rate and transferred < self.size else None
        return DrainStatus(
            images=self.images,
            done=self.images - len(self.remaining),
            bytes=self.size,
            bytes_done=transferred,
            bytes_per_second=active_rate,
            seconds_left=active_rate
            and round((self.size - transferred) / active_rate),
            pending=_first(self.pending),
            stuck=_first(self.stuck),
            waiting=len(self.pending),
            metadata_synced_to=self.metadata_synced_to,
            scanned=self.scanned,
            safe=self.safe,
            blocked_reason=self.blocked_reason(),
            error=self.error,
        )


class HandoffBlocked(Exception):
    """An image cannot be moved off a draining site until an operator acts."""


class HandoffPending(Exception):
    """An image of a draining site is not safe elsewhere yet; retry later."""


class ImageHandoff:
    """Moves images to other sites before this site is switched off.

    :param peers: the other sites, with their reachability
    """

    def __init__(
        self,
        clock: Clock,
        site: str,
        records: SiteRecords,
        store: ChunkCounts,
        peers: Mapping[str, Peer],
        notifier: WriteNotifier,
    ):
        self._clock = clock
        self._site = site
        self._records = records
        self._store = store
        self._peers = peers
        self._notifier = notifier
        # Image ID -> site -> monotonic time until which it is treated as full.
        self._full: dict[str, dict[str, float]] = {}

    def forget_expired(self) -> None:
        """Discard the expired reports of sites that had no space."""
        now = self._clock.monotonic()
        self._full = {
            image: sites
            for image, sites in self._full.items()
            if max(sites.values()) > now
        }

    def hand_off(
        self,
        image_info: ImageInfo,
        reports: Sequence[Replica],
        members: Set[str],
    ) -> dict[LeaseNeed, frozenset[NodeName]]:
        """Check that an image is stored at other sites, or start moving it
        there.

        Safe to call repeatedly.

        :param reports: the replica reports of all member sites for the image
        :param members: the other member sites that are not draining
        :returns: the leases after which the image is safe, each with the nodes
            that can grant it
        :raises HandoffPending: the image is not safe yet; retry later
        :raises HandoffBlocked: an operator must act; the message says how
        """
        if image_info.trashed:
            return self._hand_off_trash(image_info, reports, members)
        if not image_info.ready:
            self._transfer_home(image_info, members)
            return {}
        if image_info.has_http_location:
            return {}
        shard_set = read_shard_set(self._records, image_info)
        if shard_set is not None:
            return self._shard_leases(image_info, shard_set, reports)
        # A replica at a site that may not store the image does not count.
        placement = Placement(self._records, image_info)
        allowed = {site for site in members if not placement.denial(site)}
        others = [
            report
            for report in reports
            if report.site in allowed and report.describes(image_info)
        ]
        complete = [report for report in others if report.is_complete]
        lease_needs = {}
        for manifest in image_info.manifests:
            if not self._is_complete_locally(image_info, manifest, reports):
                continue
            nodes = frozenset(
                report.node
                for report in complete
                if report.manifest == manifest.hex()
            )
            if not nodes:
                self._assign_target(image_info, others, members)
            lease_needs[LeaseNeed(image_info.image, manifest)] = nodes
        if (
            complete
            and image_info.manifests
            or any(
                location.site in allowed for location in image_info.site_local
            )
        ):
            return lease_needs
        if not (image_info.locations or image_info.files):
            raise HandoffBlocked(
                'the image is only in a site-local store of site '
                f'{self._site}, which other sites cannot read: copy it into '
                'a store that all sites share'
            )
        if self._site not in (
            complete_sites := {
                report.site
                for report in reports
                if report.describes(image_info) and report.is_complete
            }
        ):
            if not complete_sites.isdisjoint(members):
                self._assign_target(image_info, others, members)
            if complete_sites:
                # That site is draining too, and hands the image off itself.
                return lease_needs
            raise HandoffBlocked(
                'the local replica is incomplete, and no other site has a '
                'complete one'
            )
        # IPFS pins have no leases, so they are only safe where they are
        # required for good. A temporary prefetch request is not enough.
        required = self._keepers(image_info, members)
        if not required.intersection(report.site for report in complete):
            self._assign_target(image_info, others, members)
        return lease_needs

    def _keepers(self, image_info: ImageInfo, members: Set[str]) -> set[str]:
        """Return the sites that placement or a drain requires an image at."""
        placement = Placement(self._records, image_info)
        by_policy = Placement(
            self._records, image_info, include_prefetch=False
        )
        return by_policy.required_at(members) | {
            site
            for site, request in placement.requests.items()
            if request.drained
            and site in members
            and not placement.denial(site)
        }

    def withdraw_requests(self) -> None:
        """Remove the prefetch requests that this site's drain has made."""
        for record in self._records.list('placement'):
            if self._removal_of_requests(record):
                self._records.update(
                    'placement',
                    record.id,
                    lambda present: self._removal_of_requests(present) or None,
                )
                self._notifier.written()

    def _removal_of_requests(self, placement: Record | None) -> dict[str, Any]:
        return {
            PREFETCHES.field(site): REMOVED
            for site, request in decisions.prefetch_requests(placement).items()
            if request.drained == self._site
        }

    def _hand_off_trash(
        self,
        image_info: ImageInfo,
        reports: Sequence[Replica],
        members: Set[str],
    ) -> dict[LeaseNeed, frozenset[NodeName]]:
        """Do the same as ``hand_off`` for an image in the trash.

        Its shards are not assigned again, so another site pulls all chunks.
        """
        placement = Placement(self._records, image_info)
        deleters = decisions.deleting_edge_sites(self._records, image_info)
        members = {s for s in members - deleters if not placement.denial(s)}
        others = [report for report in reports if report.site in members]
        stores = {own.site for own in image_info.site_local}
        if stores == {self._site} and not (
            image_info.locations or image_info.files
        ):
            raise HandoffBlocked(_STUCK_IN_TRASH)
        has_data = any(
            r.site == self._site and r.present_chunks for r in reports
        )
        is_needed = (
            has_data and is_complete(self._records, image_info, reports)
        ) or any(
            self._is_complete_locally(image_info, manifest, reports)
            for manifest in image_info.manifests
        )
        # A restored image is handed off like any other.
        if (
            not is_needed
            or image_info.has_http_location
            or has_active_user(self._records, image_info)
        ):
            return {}
        if complete := [report for report in others if report.is_complete]:
            return {
                LeaseNeed(image_info.image, manifest): nodes
                for manifest in image_info.manifests
                if (
                    nodes := frozenset(
                        r.node
                        for r in complete
                        if r.manifest == manifest.hex()
                    )
                )
            }
        try:
            self._assign_target(image_info, others, members)
        except HandoffBlocked as reason:
            raise HandoffBlocked(_STUCK_IN_TRASH) from reason

    def _shard_leases(
        self,
        image_info: ImageInfo,
        shard_set: ReplicaSet,
        reports: Sequence[Replica],
    ) -> dict[LeaseNeed, frozenset[NodeName]]:
        """Check that other sites store all shards; return the leases needed.

        :raises HandoffPending: shards are not assigned or replicated yet
        """
        if self._site in shard_set.sites:
            raise HandoffPending(
                'waiting for the shards to be assigned to other sites'
            )
        have = {report.site for report in reports if report.is_healthy}
        if receiving := sorted({*shard_set.sites} - have):
            raise HandoffPending(
                f'shards are being replicated to {", ".join(receiving)}'
            )
        # A report may describe the previous replica set, or data that is about
        # to be evicted, so leases are needed as well.
        nodes = frozenset(
            report.node for report in reports if report.is_healthy
        )
        return {
            LeaseNeed.for_shards(
                image_info.image, manifest, shard_set, self._site
            ): nodes
            for manifest in image_info.manifests
        }

    def _is_complete_locally(
        self,
        image_info: ImageInfo,
        manifest: bytes,
        reports: Iterable[Replica],
    ) -> bool:
        """Return True if any node of this site has a complete replica."""
        stored_id = self._store.find_image_id(image_info.names, manifest)
        if stored_id is not None:
            present, total, _ = (
                self._store.cached_count(stored_id, manifest)
                or self._store.view([stored_id], manifest).chunk_counts()
            )
            if present == total > 0:
                return True
        return any(
            report.site == self._site
            and report.manifest == manifest.hex()
            and report.is_complete
            for report in reports
        )

    def _transfer_home(self, image_info: ImageInfo, members: Set[str]) -> None:
        """Make a core site the home of an image that has no data yet."""
        record = self._records.get('image', image_info.image)
        values = {} if record is None else resolved_values(record)
        state = (values.get('data') or {}).get('status')
        if state == 'uploading':
            raise HandoffBlocked(
                'the image data is staged at this site and has not been '
                'imported: import the image or delete it'
            )
        if state in UPLOADING_STATUSES:
            age = self._clock.time() - (values.get('updated_at') or 0) / 1e6
            if age > _ABANDONED_UPLOAD_SECONDS:
                raise HandoffBlocked(
                    f'the image has been {state} for over an hour: delete '
                    'the image, or drain again when its upload has finished'
                )
            raise HandoffPending(
                'the upload at this site has not finished: the image is '
                f'{state}'
            )
        if state != 'queued' or values.get('home') != self._site:
            return
        cores = members & {*membership.core_sites(self._records.list('site'))}
        if not cores:
            return  # The last core site cannot leave, so it will be back.
        targets = _nearest(self._peers, cores)
        if not targets:
            raise HandoffPending('no core site can be reached')
        home.hand_over(
            self._records, self._site, image_info.image, targets[0].site
        )
        self._notifier.written()

    def _assign_target(
        self,
        image_info: ImageInfo,
        others: Sequence[Replica],
        members: Set[str],
    ) -> NoReturn:
        """Make another site pull an image that only this site has. Always
        raises.

        :param others: the replica reports of the other sites
        :raises HandoffPending: a target site is replicating the image, or none
            is reachable
        :raises HandoffBlocked: no site is allowed to store it, or has space
        """
        placement = Placement(
            self._records, image_info, include_prefetch=False
        )
        required = self._keepers(image_info, members)
        full = self._full_sites(image_info.image, others, required)
        near = [peer.site for peer in _nearest(self._peers, members)]
        relayed = [
            peer.site
            for peer in _relayed(self._peers, members)
            if peer.relay and not placement.denial(peer.relay)
        ]
        if receiving := sorted((required - full) & {*near, *relayed}):
            is_paused = any(
                report.pull_state == ReplicaState.PAUSED
                for report in others
                if report.site in receiving
            )
            raise HandoffPending(
                f'being replicated to site {", ".join(receiving)}'
                + (_PAUSED if is_paused else '')
            )
        allowed = {site for site in members if placement.at(site).allowed}
        if not members:
            raise HandoffBlocked(
                'the cluster has no other site that can take over the image'
            )
        if not allowed:
            raise HandoffBlocked(
                f'{placement.at("").reason}: give it another geo_policy, or '
                'name another site in geo_sites'
            )
        if full.issuperset(allowed):
            raise HandoffBlocked(
                'not enough free space for the image at site '
                f'{", ".join(sorted(full))}'
            )
        usable = allowed - full
        sites = relayed if usable.isdisjoint(near) else near
        targets = [site for site in sites if site in usable][:_NEAREST]
        if not targets:
            raise HandoffPending(_NO_REACHABLE_SITE)
        # Distribute the images among the nearest sites.
        target = targets[zlib.crc32(image_info.image.encode()) % len(targets)]
        request = prefetch.PrefetchRequest.for_drain(self._site)
        self._records.update(
            'placement',
            image_info.image,
            lambda present: {
                **self._removal_of_requests(present),
                PREFETCHES.field(target): prefetch.to_document(request),
            },
        )
        LOG.info(
            'Image %s: asked site %s to keep it for the drain',
            image_info.image,
            target,
        )
        self._notifier.written()
        raise HandoffPending(f'being replicated to site {target}')

    def _full_sites(
        self, image: str, others: Sequence[Replica], required: Set[str]
    ) -> set[str]:
        """Return the sites that have no space for an image.

        A site stops reporting on an image that it no longer requires, so its
        last report is remembered for a while.
        """
        now = self._clock.monotonic()
        reported_full = {
            report.site
            for report in others
            if report.pull_state == ReplicaState.DOES_NOT_FIT
            and not report.fill_mode  # a required pull could evict
        }
        until = self._full.get(image, {}) | dict.fromkeys(
            reported_full, now + _FULL_SECONDS
        )
        if until:
            self._full[image] = until
        return reported_full | {
            site
            for site, expires_at in until.items()
            if expires_at > now and site not in required
        }


class DrainController:
    """Copies this site's images to other sites before it is switched off.

    A background task runs while the site is marked as draining, and reports
    when all image data and metadata are safe elsewhere.

    :param peers: the other sites, with their reachability
    :param nodes: clients for the individual nodes of multi-node sites
    :param marker: updated after another site has retired this site
    :param probe: returns the names of the reachable nodes
    :ivar progress: state of the drain; None if no drain is running
    """

    def __init__(
        self,
        runtime: Runtime,
        records: SiteRecords,
        store: ChunkCounts,
        peers: PeerTable,
        nodes: NodeClients,
        leases: DrainLeases,
        notifier: WriteNotifier,
        marker: RetirementMarker,
        probe: Callable[[], Set[str]],
    ):
        self._runtime = runtime
        self._clock = runtime.clock
        self._site = peers.site
        self._records = records
        self._store = store
        self._peers = peers
        self._nodes = nodes
        self._notifier = notifier
        self._marker = marker
        self._probe = probe
        self._handoff = ImageHandoff(
            runtime.clock, peers.site, records, store, peers, notifier
        )
        self._leases = leases
        self._meter = RateMeter(_RATE_SECONDS)
        self._all_due = 0.0
        self._idle_passes = 0
        # Incremented when a drain is started or cancelled, which invalidates
        # the result of a pass that is still running.
        self._generation = 0
        self.progress: DrainProgress | None = None
        self.task = runtime.task('drain', self._run)

    def start(self) -> None:
        """Start the task, which resumes a drain interrupted by a restart."""
        self.task.start()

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
            self._notifier.written()
        # The caller expects current progress, not an earlier result.
        self._restart()

    def cancel(self) -> None:
        """Cancel the drain. Images already handed off remain at both sites,
        but the other sites may evict them again.
        """
        if membership.set_leaving(self._records, self._site, False):
            self._notifier.written()
        self._handoff.withdraw_requests()
        self._restart()

    def _restart(self) -> None:
        """Discard the progress and the cached leases, and check again.

        Another node may have cancelled the drain in the meantime, and other
        sites may have evicted their replicas then.
        """
        self._generation += 1
        self.progress = None
        self._leases.clear()
        self.task.wake()

    def leave(self) -> str:
        """Ask the nearest reachable core site to retire this site.

        Other core sites are tried in order of distance if it refuses. Safe to
        call again if the response was lost.

        :returns: the name of the site that accepted the request
        :raises PeerRefused: no site accepted; the message lists the reasons
        """
        # Peers reject a retired site, so none of them counts as reachable.
        since = membership.retired(self._records.get('site', self._site))
        if since is not None:
            self._marker.mark()
            return str(since['by'])
        local_vector = self._records.replication.vector()
        causes = []
        site_records = list(self._records.sites())
        cores = membership.core_sites(site_records)
        staying = self._staying_sites(site_records)
        for target in _nearest(self._peers, staying):
            if target.site not in cores:
                continue
            peer = target.client
            try:
                # already retired
                with contextlib.suppress(errors.SiteRetired):
                    peer.call(
                        messages.LEAVE, messages.LeaveRequest(local_vector)
                    )
                membership.learn(
                    self._records, peer.get_site_status(), peer.site
                )
                self._marker.mark()
                return peer.site
            except errors.GeoError as error:
                causes.append(str(error))
        raise errors.PeerRefused(
            f'cannot retire site {self._site}, because no core site '
            'accepted the request: '
            f'{"; ".join(causes) or "none can be reached"}'
        )

    # -- passes -----------------------------------------------------------
    def _run(self) -> float:
        record = self._records.get('site', self._site)
        if not membership.leaving(record):
            self.progress = None  # another node may have cancelled the drain
            self._leases.clear()
            self._handoff.forget_expired()
            return _POLL_SECONDS
        if since := membership.retired(record):
            if not (self.progress and self.progress.safe):
                # The drain cannot finish, so end the commands that wait.
                self.progress = DrainProgress(
                    error=membership.refusal(self._records, self._site, since)
                )
            return _POLL_SECONDS
        try:
            pause = self.run_once()
        except errors.GeoError as error:
            self.progress = DrainProgress(error=str(error))
            raise
        if self.progress is not None:
            self._meter.update_total(
                self.progress.transferred_bytes, self._clock.monotonic()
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
            self._clock.monotonic(),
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
            took = self._clock.monotonic() - began
            return Backoff(
                max(_PAUSE_SECONDS, took),
                max(_IDLE_SECONDS, _IDLE_PART * took),
            ).delay(1 + self._idle_passes)
        self._handoff.forget_expired()
        images = list(self._local_images(sites))
        state = DrainProgress.for_images(images)
        if previous is None or previous.error:
            self.progress = state
        self._hand_off(images, state, sites)
        if self.task.stopping:
            return 0.0
        if not state.remaining:
            state.metadata_synced_to = self._wait_for_synced_site(
                self._staying_sites(sites)
            )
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
        took = self._clock.monotonic() - began
        self._all_due = self._clock.monotonic() + max(
            _ALL_SECONDS, _ALL_PART * took
        )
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

    def status(self) -> DrainStatus | None:
        """Return the drain progress for the agent status, or None if not
        draining.
        """
        state = self.progress
        return (
            None
            if state is None
            else state.status(self._meter.rate(self._clock.monotonic()))
        )

    def _staying_sites(self, sites: Iterable[Record]) -> set[str]:
        """Return the other member sites that are not draining."""
        leaving = {record.id for record in sites if membership.leaving(record)}
        return {*self._peers.members()} - leaving - {self._site}

    # -- images -----------------------------------------------------------
    def _local_images(self, sites: Iterable[Record]) -> Iterator[ImageInfo]:
        """Yield the images that have their home or any data at this site."""
        local_nodes = membership.nodes_at(
            record for record in sites if record.id == self._site
        )
        stored_replicas = self._store.replicas()
        for record in self._records.list_strict('image'):
            image_info = read_stored_image(self._records, record)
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
            image_info = (
                None
                if record is None
                else read_stored_image(self._records, record)
            )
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
        staying = self._staying_sites(sites)
        for peer in self._peers.values():
            # A node that does not lead its site may never have called a peer.
            if peer.reachable is None:
                peer.schedule_probe()
        nodes = membership.nodes_at(
            record for record in sites if record.id in members
        )
        unleased: list[ImageInfo] = []
        for start in range(0, len(images), _BATCH_SIZE):
            if self.task.stopping:
                return
            batch = images[start : start + _BATCH_SIZE]
            unleased += self._hand_off_batch(batch, state, nodes, staying)
        if not unleased:
            return
        # No lease proves that the other replicas are reachable.
        removal = retirement.RemovalCheck(
            self._records, sites, self._site, self._probe()
        )
        for info in unleased:
            reports = self._read_reports(info, nodes)
            if removal.may_lose(replicas_of(self._records, info, reports)):
                state.mark_pending(info.image, _NO_REACHABLE_REPLICA, 0)
            else:
                state.mark_done(info.image)

    def _hand_off_batch(
        self,
        images: Sequence[ImageInfo],
        state: DrainProgress,
        nodes: Sequence[NodeName],
        staying: Set[str],
    ) -> list[ImageInfo]:
        """Hand off one batch of images and request their leases together.

        :param nodes: the nodes of all member sites
        :param staying: the member sites that are not draining
        :returns: the images that need no lease, such as IPFS pins and copies
            in site-local stores. They are not marked as done.
        """
        lease_needs: dict[str, dict[LeaseNeed, frozenset[NodeName]]] = {}

        def hand_off(image_info: ImageInfo) -> None:
            if self.task.stopping:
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
        self._runtime.map('drain', hand_off, images, _CONCURRENCY)
        refused = self._leases.acquire(
            {
                need: sources
                for needs in lease_needs.values()
                for need, sources in needs.items()
            },
            self._reachable_nodes(staying),
        )
        for image, needs in lease_needs.items():
            if image in refused:
                state.mark_pending(image, refused[image], 0)
            elif needs:
                state.mark_done(image)
        return [info for info in images if lease_needs.get(info.image) == {}]

    def _reachable_nodes(self, staying: Set[str]) -> dict[NodeName, Grantor]:
        """Return the nodes of reachable, non-draining sites, nearest first,
        and then those that a core site reaches.
        """
        return {
            node: route_to(client, self._peers)
            for peer in (
                *_nearest(self._peers, staying),
                *_relayed(self._peers, staying),
            )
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
            decisions.Placement(self._records, image_info),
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
    def _wait_for_synced_site(self, staying: Set[str]) -> str | None:
        """Wait briefly for a site that has all local writes; return it or
        None.
        """
        for _ in range(_TRIES):
            synced_site = self._find_synced_site(staying)
            if synced_site is not None or self.task.stopping:
                return synced_site
            self.task.pause(_TRY_SECONDS)
        return None

    def _find_synced_site(self, staying: Set[str]) -> str | None:
        """Return a nearby site that has applied all local writes, or None."""
        local_vector = self._records.replication.vector()
        for peer in _nearest(self._peers, staying)[:_SITES_QUERIED]:
            if self._records.replicates:
                return peer.site
            try:
                peer_vector = validation.parse_vector(
                    peer.client.digest(DigestRequest()).vector
                )
            except errors.GeoError:
                continue
            if not retirement.incarnations_with_missing_writes(
                self._site, local_vector, peer_vector
            ):
                return peer.site
        return None


def _nearest(peers: Mapping[str, Peer], sites: Collection[str]) -> list[Peer]:
    """Return the reachable peers among some sites, nearest first."""
    return sorted(
        (
            peer
            for site, peer in peers.items()
            if site in sites and peer.reachable and not peer.retired
        ),
        key=lambda peer: (peer.distance or math.inf, peer.site),
    )


def _relayed(peers: Mapping[str, Peer], sites: Collection[str]) -> list[Peer]:
    """Return the peers among some sites that only a core site reaches."""
    return [
        peer for site, peer in peers.items() if site in sites and peer.relay
    ]


def _first(reasons: Mapping[str, str]) -> dict[str, str]:
    return dict(itertools.islice([*reasons.items()], _MAX_LISTED))


def _count(number: int, noun: str) -> str:
    return f'{number} {noun}{"" if number == 1 else "s"}'
