# SPDX-License-Identifier: Apache-2.0
"""Evicts replicas that placement does not require, without losing an image.

A replica is evicted only under leases. Nodes with a complete replica, at as
many other sites as the image requires, each commit durably to keep their
replica until they obtain leases themselves. A node that is evicting a replica
grants no lease for it. So if several nodes evict concurrently, enough of them
keep the image. A disconnected node evicts nothing.
"""

import contextlib
import dataclasses
import logging
import threading
import time
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Any

from glance_geo import logs
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    find_by_manifest,
    read_image_info,
)
from glance_geo.core.interfaces.chunks import LocalChunks, StoredReplica
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.shards import (
    ShardManager,
    check_replica_count,
    read_shard_set,
)
from glance_geo.replication.replicas.verifier import (
    WAIT_SECONDS,
    ReplicaVerifier,
    wait_for_verification,
)
from glance_geo.replication.rpc.peer_client import PeerClient

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

# A surplus replica of a multi-site image is evicted before replicas of
# on-demand images, unless it was read within this period.
_IN_USE_SECONDS = 86_400


@dataclasses.dataclass
class EvictionStats:
    """Eviction totals since the agent started.

    :ivar replicas: number of replicas evicted
    :ivar bytes: stored bytes of those replicas
    :ivar blocked: why the latest eviction failed; None if it succeeded
    """

    replicas: int = 0
    bytes: int = 0
    blocked: str | None = None


def _task_name(image: str) -> str:
    return f'Eviction of image {image}'


class Evictor:
    """Evicts a node's replicas, and grants leases to other evicting nodes.

    A lease is a durable commitment to keep a replica, so that another node can
    safely delete its own.

    :param order: returns the peers to ask for a lease on (image ID, manifest),
        best first
    :ivar shards: handles eviction and leases for images whose chunks are split
        across sites
    :ivar on_evicted: called with the image ID of each evicted replica
    :ivar retained: image ID -> why the last run could not evict its replica
    :ivar sharded: IDs of the images of which this site must keep only a subset
        of the chunks
    """

    def __init__(
        self,
        site: str,
        records: RecordReader,
        store: LocalChunks,
        order: Callable[[str, bytes], Sequence[PeerClient]],
    ):
        self._site = site
        self._records = records
        self._store = store
        self._order = order
        self._lock = threading.Lock()
        self._eviction_lock = threading.Lock()
        self._verifier = ReplicaVerifier(store)
        self.shards = ShardManager(
            site, records, store, order, self._lock, self._verifier
        )
        self.stats = EvictionStats()
        self.retained: dict[str, str] = {}
        self.sharded: set[str] = set()
        self.on_evicted: Callable[[str], None] = lambda image: None

    def stop(self) -> None:
        """Stop the thread that verifies replicas for lease requests."""
        self._verifier.stop()

    def track_shard(self, image_info: ImageInfo) -> None:
        """Record whether this site must keep only part of an image's chunks.

        Placement can split an image across sites, assigning each a subset of
        the chunks (a shard). Chunks outside the shard are evicted first under
        disk pressure.
        """
        if (
            image_info.ready
            and image_info.properties.get('geo_policy') == policy.SPREAD
            and decisions.decide(self._records, image_info, self._site).shard
        ):
            self.sharded.add(image_info.image)
        else:
            self.sharded.discard(image_info.image)

    def evictable(
        self, images: Iterable[str] | None = None
    ) -> list[StoredReplica]:
        """Return the local replicas that may be evicted, in eviction order.

        Surplus replicas of multi-site images come first, then the least
        recently read.

        :param images: image IDs to consider; None considers all
        """
        before = time.time() - _IN_USE_SECONDS
        ranked = [
            (
                replica.used >= before
                or image_info.properties.get('geo_policy')
                not in policy.MULTI_SITE_POLICIES,
                replica.used,
                replica,
            )
            for image_id in ([None] if images is None else images)
            for replica in self._store.cached_replicas(image_id)
            if (image_info := self._evictable_image(replica)) is not None
        ]
        return [
            replica
            for *_, replica in sorted(ranked, key=lambda entry: entry[:2])
        ]

    def _evictable_image(
        self, replica: StoredReplica, required: bool = False
    ) -> ImageInfo | None:
        """Return the image of a replica if it may be evicted, otherwise None.

        :param required: select replicas that placement requires, instead of
            those that it does not
        """
        # Keep data without a known image, whose record may still arrive, and
        # data whose record is unreadable.
        try:
            image_info = find_by_manifest(
                self._records.images_of(replica.image), replica.manifest
            )
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return None
        if (
            image_info is None
            or image_info.home == self._site
            or decisions.decide(self._records, image_info, self._site).required
            is not required
        ):
            return None
        return image_info

    def _partial_replicas(
        self, images: Collection[str]
    ) -> list[StoredReplica]:
        """Return the partial replicas of required images that do not fit."""
        return [
            replica
            for image in list(images)
            for replica in self._store.cached_replicas(image)
            if self._evictable_image(replica, True) is not None
        ]

    def free_space(
        self, images: Iterable[str] | None = None, unfit: Collection[str] = ()
    ) -> None:
        """Evict replicas until the disk pressure ends or no more can be
        evicted.

        :param images: IDs of the images that may be evicted; None allows all
        :param unfit: IDs of images that cannot be completed for lack of space.
            Their partial replicas are evicted first if the store is full.
        """
        # Serialized, because concurrent runs would each free the full amount.
        with self._eviction_lock:
            self.retained = self._free_space(images, unfit)

    def _free_space(
        self, images: Iterable[str] | None, unfit: Collection[str]
    ) -> dict[str, str]:
        """Evict replicas; return image ID -> reason for each failed
        eviction.
        """
        retained: dict[str, str] = {}
        capacity = self._store.capacity()
        # Use live bytes, not pack sizes: compaction reclaims the dead bytes.
        excess = (
            self._store.live_bytes() - capacity.target_size
            if capacity.is_under_pressure
            else 0
        )
        if excess <= 0:
            return retained
        full = dataclasses.replace(capacity, pending=0).is_under_pressure
        for image in sorted(self.sharded):
            if excess <= 0:
                break
            with self._recording_failure(image, retained):
                excess -= self.shards.trim_to_shard(image)
        for replica in [
            *self._partial_replicas(unfit if full else ()),
            *self.evictable(images),
        ]:
            if excess <= 0:
                break
            with self._recording_failure(replica.image, retained):
                excess -= self.evict(replica)
        return retained

    @contextlib.contextmanager
    def _recording_failure(
        self, image: str, retained: dict[str, str]
    ) -> Iterator[None]:
        """Catch an eviction error, log it and record it in ``retained``."""
        try:
            yield
        except errors.GeoError as error:
            retained[image] = str(error)
            self.stats.blocked = f'image {image}: {error}'
            INCIDENTS.failed(_task_name(image), error)

    def evict_image(self, image: str) -> int:
        """Evict the local replica of an image at an operator's request.
        Idempotent.

        :returns: stored bytes of the replica; 0 if there was none
        :raises ReplicaRequired: this is the home site, placement requires the
            replica, or too few other sites granted a lease
        """
        prefix = f'cannot evict image {image} from site {self._site}'
        # If two evictions of one replica overlapped, the first to finish would
        # let this node grant a lease on data that the second is deleting.
        with self._eviction_lock:
            record = self._records.get('image', image)
            if record is None:
                return 0
            image_info = read_image_info(record)
            decision = decisions.decide(self._records, image_info, self._site)
            if image_info.home == self._site:
                raise errors.ReplicaRequired(
                    f'{prefix}: the home site always keeps a replica'
                )
            if decision.required:
                raise errors.ReplicaRequired(
                    f'{prefix}: the placement policy requires it at this site '
                    f'({decision.reason}). Change its placement first, or run '
                    '"glance-geo prefetch cancel" if it was prefetched'
                )
            try:
                return sum(
                    self.evict(replica)
                    for replica in self.evictable(image_info.names)
                    if replica.manifest in image_info.manifests
                )
            except errors.ImageDataUnavailable as error:
                raise errors.ReplicaRequired(
                    f'{prefix}: {error}. Try again when the other sites are '
                    'reachable and have complete replicas'
                ) from error

    def evict(self, replica: StoredReplica) -> int:
        """Delete a local replica after enough other sites commit to keep
        theirs.

        :returns: stored bytes of the replica
        :raises ImageDataUnavailable: too few sites granted a lease; the
            replica is kept
        """
        with self.shards.evicting((replica.image, replica.manifest)):
            view = self._store.view([replica.image], replica.manifest)
            present, total, size = view.chunk_counts()
            # A partial or damaged replica does not count towards the policy.
            is_complete = total > 0 and present == total
            grantors = self._acquire_leases(replica, is_complete)
            self._store.drop_replica(replica.image, replica.manifest)
        INCIDENTS.ended(_task_name(replica.image))
        LOG.info(
            'Image %s: evicted the local replica of %d bytes; site %s keeps '
            'a replica',
            replica.image,
            size,
            ', '.join(grantors),
        )
        self.stats.replicas += 1
        self.stats.bytes += size
        self.stats.blocked = None
        self.on_evicted(replica.image)
        return size

    def _acquire_leases(
        self, replica: StoredReplica, is_complete: bool
    ) -> list[str]:
        """Obtain the leases needed to evict a replica; return the granting
        sites.

        :raises ImageDataUnavailable: too few sites granted a lease
        """
        image_info = find_by_manifest(
            self._records.images_of(replica.image), replica.manifest
        )
        shard_set = (
            None
            if image_info is None
            else read_shard_set(self._records, image_info)
        )
        if image_info is not None and shard_set is not None:
            if self._site in shard_set.sites:
                # Leases on the other sites' shards do not cover this shard.
                raise errors.ImageDataUnavailable(
                    f'image {image_info.image} is split across sites, and '
                    'evicting it here would lose required data: site '
                    f'{self._site} must keep its shard (its assigned part of '
                    'the image)'
                )
            if decisions.decide(self._records, image_info, self._site).allowed:
                check_replica_count(image_info, shard_set)
            return self.shards.acquire_leases(
                image_info, replica.manifest, shard_set
            )
        if image_info is None or not is_complete:
            return self._request_leases(replica, 1)
        minimum = decisions.Placement(
            self._records, image_info
        ).required_other_replicas(
            self._site, membership.members(self._records, ())
        )
        return self._request_leases(replica, minimum)

    def _request_leases(
        self, replica: StoredReplica, minimum: int
    ) -> list[str]:
        """Obtain leases from ``minimum`` different sites and return their
        names.

        :raises ImageDataUnavailable: fewer sites granted a lease
        """
        causes, grantors = [], set[str]()
        for peer in self._order(replica.image, replica.manifest):
            if peer.site in grantors:
                continue  # another node of that site granted a lease
            try:
                peer.keep(replica.image, replica.manifest)
            except (
                errors.Unreachable,
                errors.PeerRefused,
                errors.PeerMisbehaved,
            ) as error:
                causes.append(str(error))
                continue
            grantors.add(peer.site)
            if len(grantors) >= minimum:
                return sorted(grantors)
        prefix = (
            f'{minimum} other sites must keep a replica, but only '
            f'{", ".join(sorted(grantors))} granted a lease: '
            if grantors
            else 'no other site granted a lease to keep a replica: '
        )
        raise errors.ImageDataUnavailable(
            prefix + ('; '.join(causes) or 'no other site is configured')
        )

    def _is_draining(self) -> bool:
        """Return True if this site is being drained, and grants no leases.

        The site's record is read for each request, because the drain may have
        been started at another node.
        """
        return membership.leaving(self._records.get('site', self._site))

    def grant_lease(self, site: str, image: str, manifest: bytes) -> None:
        """Commit durably to keep a local replica, so that ``site`` can evict
        its own.

        :raises PeerRefused: the replica is incomplete, is being evicted or is
            still being verified, or this site is draining
        """
        (answer,) = self.grant_leases(site, [(image, manifest)])
        if answer is not True:
            raise errors.PeerRefused(
                answer
                or f'site {self._site} is still verifying its replica of '
                f'image {image}: try again later'
            )

    def grant_shard_lease(
        self, site: str, request: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Commit durably to keep this site's share of an image's chunks.

        For an image that is split across sites, the requesting ``site`` needs
        this lease before it evicts chunks outside its own share (its shard).

        :param request: ``image``, ``manifest``, the ``sites`` that share the
            image, and the replicas per chunk in ``each``
        :returns: ``{'kept': True}``
        :raises PeerRefused: this site is draining, or cannot keep the shard
        :raises PeerMisbehaved: the request is malformed
        """
        if self._is_draining():
            raise errors.PeerRefused(
                f'site {self._site} cannot commit to keeping its part of the '
                'image, because the site is draining and grants no leases'
            )
        return self.shards.grant_lease(site, request)

    def grant_leases(
        self, site: str, replicas: Sequence[tuple[str, bytes]]
    ) -> list[bool | str]:
        """Commit durably to keep several local replicas, as ``site`` requests.

        Each replica is read and verified before its lease is granted.

        :param replicas: (image ID, manifest) pairs
        :returns: one result per replica: True if granted, False if
            verification is still running and the caller should retry, or the
            reason for a refusal
        """
        if self._is_draining():
            return [
                f'site {self._site} is draining and grants no leases'
            ] * len(replicas)
        deadline = time.monotonic() + WAIT_SECONDS
        stored_ids = [
            self._names(image, manifest) for image, manifest in replicas
        ]
        verifications = [
            self._verifier.begin(names, manifest)
            for names, (_, manifest) in zip(stored_ids, replicas, strict=True)
        ]
        verified = [
            wait_for_verification(verification, deadline)
            for verification in verifications
        ]
        answers: list[bool | str] = []
        granted = []
        # Hold the lock while writing the leases, so that an eviction that
        # starts later must first obtain its own leases.
        with self._lock:
            for is_verified, names, (image, manifest) in zip(
                verified, stored_ids, replicas, strict=True
            ):
                stored_id = self._store.find_image_id(names, manifest)
                if is_verified is None:
                    answers.append(False)
                elif (
                    stored_id is None
                    or not is_verified
                    or not self._is_complete(stored_id, manifest)
                ):
                    answers.append(
                        f'site {self._site} has no complete replica of image '
                        f'{image}'
                    )
                elif self.shards.is_evicting((stored_id, manifest)):
                    answers.append(
                        f'site {self._site} is evicting its own replica of '
                        f'image {image}'
                    )
                else:
                    answers.append(True)
                    granted.append((stored_id, manifest))
            if granted:
                self._store.lease(granted, site)
        return answers

    def _names(self, image: str, manifest: bytes) -> frozenset[str]:
        """Return the image IDs under which an image's data may be stored
        locally.
        """
        try:
            image_info = find_by_manifest(
                self._records.images_of(image), manifest
            )
        except (errors.RecordCorrupt, errors.RecordTooNew):
            image_info = (
                None  # data under the image's own ID can still be leased
            )
        return frozenset([image]) if image_info is None else image_info.names

    def _is_complete(self, stored_id: str, manifest: bytes) -> bool:
        if self._store.cached_count(stored_id, manifest):
            return True
        present, total, _ = self._store.view(
            [stored_id], manifest
        ).chunk_counts()
        return present == total > 0
