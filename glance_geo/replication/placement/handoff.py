# SPDX-License-Identifier: Apache-2.0
"""Finds other sites to take over the images of a draining site.

If no other site has a complete replica of an image, a nearby site becomes the
image's home site, which makes that site pull the image.
"""

import logging
import math
import time
import zlib
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
    Set,
)
from typing import NoReturn

from glance_geo.core.decisions import Placement, read_shard_set
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.chunks import ChunkCounts
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records.resolution import (
    UPLOADING_STATUSES,
    resolved_values,
)
from glance_geo.core.replicas.model import Replica, ReplicaState
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster.peers import Peer
from glance_geo.replication.placement import home
from glance_geo.replication.replicas.leases import LeaseNeed

LOG = logging.getLogger(__name__)

# How long a site is skipped as a target for an image that did not fit.
_FULL_SECONDS = 600.0
# Number of nearest sites among which the images are distributed.
_NEAREST = 4
# Glance does not notice that the process of an upload or an import has died.
# It uses the same period to break the lock of an import.
_ABANDONED_UPLOAD_SECONDS = 3600
_NO_REACHABLE_SITE = 'no other site can be reached'


class HandoffBlocked(Exception):
    """An image cannot be moved off a draining site until an operator acts."""


class HandoffPending(Exception):
    """An image of a draining site is not safe elsewhere yet; retry later."""


class ImageHandoff:
    """Moves images to other sites before this site is switched off.

    :param peers: the other sites, with their reachability
    :param on_write: called after this object has changed records
    :ivar leaving: other sites that are about to be switched off, and so cannot
        be targets
    """

    def __init__(
        self,
        site: str,
        records: SiteRecords,
        store: ChunkCounts,
        peers: Mapping[str, Peer],
        on_write: Callable[[], None],
    ):
        self._site = site
        self._records = records
        self._store = store
        self._peers = peers
        self._on_write = on_write
        self.leaving: Collection[str] = ()
        # Image ID -> site -> monotonic time until which it is treated as full.
        self._full: dict[str, dict[str, float]] = {}

    def nearest_targets(self) -> list[Peer]:
        """Return the reachable sites that are not draining, nearest first."""
        leaving = self.leaving
        return sorted(
            (
                peer
                for site, peer in self._peers.items()
                if peer.reachable and not peer.retired and site not in leaving
            ),
            key=lambda peer: (peer.distance or math.inf, peer.site),
        )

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
        if not image_info.ready:
            self._transfer_home(image_info)
            return {}
        if image_info.has_http_location:
            return {}
        shard_set = read_shard_set(self._records, image_info)
        if shard_set is not None:
            return self._shard_leases(image_info, shard_set, reports)
        others = [
            report
            for report in reports
            if report.site in members and report.describes(image_info)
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
                location.site in members for location in image_info.site_local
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
            if complete_sites:
                # That site is draining too, and hands the image off itself.
                return lease_needs
            raise HandoffBlocked(
                'the local replica is incomplete, and no other site has a '
                'complete one'
            )
        # IPFS pins have no leases, so they are only safe where the placement
        # policy requires them. A temporary prefetch request is not enough.
        required = Placement(
            self._records, image_info, include_prefetch=False
        ).required_at(members)
        if not required.intersection(report.site for report in complete):
            self._assign_target(image_info, others, members)
        return lease_needs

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

    def _transfer_home(self, image_info: ImageInfo) -> None:
        """Make another site the home of an image that has no data yet."""
        record = self._records.get('image', image_info.image)
        values = {} if record is None else resolved_values(record)
        state = (values.get('data') or {}).get('status')
        if state == 'uploading':
            raise HandoffBlocked(
                'the image data is staged at this site and has not been '
                'imported: import the image or delete it'
            )
        if state in UPLOADING_STATUSES:
            age = time.time() - (values.get('updated_at') or 0) / 1e6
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
        targets = self.nearest_targets()
        if not targets:
            raise HandoffPending(_NO_REACHABLE_SITE)
        home.hand_over(
            self._records, self._site, image_info.image, targets[0].site
        )
        self._on_write()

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
        required = placement.required_at(members)
        full = self._full_sites(image_info.image, others, required)
        near = [peer.site for peer in self.nearest_targets()]
        if receiving := sorted((required - full).intersection(near)):
            raise HandoffPending(
                f'being replicated to site {", ".join(receiving)}'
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
        targets = [site for site in near if site in allowed - full][:_NEAREST]
        if not targets:
            raise HandoffPending(_NO_REACHABLE_SITE)
        # Distribute the images among the nearest sites.
        target = targets[zlib.crc32(image_info.image.encode()) % len(targets)]
        self._records.update(
            'image', image_info.image, lambda present: {'home': target}
        )
        LOG.info(
            'Image %s: changed its home site to %s for the drain',
            image_info.image,
            target,
        )
        self._on_write()
        raise HandoffPending(f'being replicated to site {target}')

    def _full_sites(
        self, image: str, others: Sequence[Replica], required: Set[str]
    ) -> set[str]:
        """Return the sites that have no space for an image.

        A site stops reporting on an image that it no longer requires, so its
        last report is remembered for a while.
        """
        now = time.monotonic()
        reported_full = {
            report.site
            for report in others
            if report.pull_state == ReplicaState.DOES_NOT_FIT
            and not report.fill_mode  # a required pull could evict
        }
        until = self._full.setdefault(image, {})
        until.update(dict.fromkeys(reported_full, now + _FULL_SECONDS))
        return reported_full | {
            site
            for site, expires_at in until.items()
            if expires_at > now and site not in required
        }
