# SPDX-License-Identifier: Apache-2.0
"""Decides how much data a node evicts under disk pressure, and which first.

Data that can be downloaded again is evicted first. The plan only orders the
attempts: each eviction still needs leases from other nodes, and the next
candidate is tried if they are refused.
"""

import dataclasses
import enum
from collections.abc import Container, Iterable

from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.placement import policy
from glance_geo.core.placement.capacity import Capacity
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import replicas_per_chunk

IN_USE_SECONDS = 86_400
"""A surplus replica that was read within this period ranks as a cached one."""


class EvictionKind(enum.IntEnum):
    """The kinds of data that may be evicted, in the order of eviction."""

    TRASHED = 1
    """A replica of an image in the trash that another node also has."""
    OUTSIDE_SHARD = 2
    """The chunks of a sharded image that are assigned to other sites."""
    UNFINISHED = 3
    """The partial replica of a required image that does not fit."""
    SURPLUS = 4
    """A replica of a multi-site image that is assigned to other sites."""
    CACHED = 5
    """A replica that was downloaded because the image was read here."""
    LAST_IN_TRASH = 6
    """The last replica of an image in the trash; only a purge frees it."""


@dataclasses.dataclass(frozen=True, slots=True)
class EvictionCandidate:
    """Local data that may be evicted.

    :ivar used: time of the last read or the deletion, in seconds since 1970
    """

    kind: EvictionKind
    image: str
    manifest: bytes
    used: float = 0


@dataclasses.dataclass(frozen=True)
class EvictionPlan:
    """The evictions to attempt until enough space is free.

    :ivar evictions: the candidates to evict, in order
    :ivar deferred: the candidates that stay because they are being read
    """

    evictions: list[EvictionCandidate]
    deferred: list[EvictionCandidate]


def classify_replica(
    image_info: ImageInfo, site: str, is_required: bool, is_unfit: bool
) -> EvictionKind | None:
    """Return the kind of a downloaded replica; None if the site must keep it.

    :param is_required: whether placement requires a replica at the site
    :param is_unfit: whether the store has no space for the rest of the image
    """
    if image_info.home == site:
        return None
    if is_required:
        return EvictionKind.UNFINISHED if is_unfit else None
    if image_info.properties.get('geo_policy') in policy.MULTI_SITE_POLICIES:
        return EvictionKind.SURPLUS
    return EvictionKind.CACHED


def rank_candidates(
    candidates: Iterable[EvictionCandidate], now: float
) -> list[EvictionCandidate]:
    """Sort candidates by their kind, and then least recently read first.

    :param now: seconds since 1970
    """

    def rank(candidate: EvictionCandidate) -> tuple[EvictionKind, float]:
        kind = candidate.kind
        if (
            kind is EvictionKind.SURPLUS
            and candidate.used >= now - IN_USE_SECONDS
        ):
            kind = EvictionKind.CACHED
        return kind, candidate.used

    return sorted(candidates, key=rank)


def plan_eviction(
    candidates: Iterable[EvictionCandidate],
    capacity: Capacity,
    being_read: Container[bytes],
    now: float,
) -> EvictionPlan:
    """Choose the data to evict from a store that is under disk pressure.

    A replica that is being read stays. Its eviction would free nothing until
    the read ends, and the reader would download trimmed chunks again.

    :param being_read: the manifests of the reads in progress
    :param now: seconds since 1970
    """
    # A partial replica is worth keeping while only waiting pulls, possibly its
    # own, cause the pressure.
    is_full = capacity.with_pending(0).is_under_pressure
    plan = EvictionPlan([], [])
    for candidate in rank_candidates(candidates, now):
        if candidate.kind is EvictionKind.UNFINISHED and not is_full:
            continue
        if candidate.manifest in being_read:
            plan.deferred.append(candidate)
        else:
            plan.evictions.append(candidate)
    return plan


def check_replica_count(image_info: ImageInfo, shard_set: ReplicaSet) -> None:
    """Check that an image split across sites has enough chunk replicas.

    Each chunk must be assigned to as many sites as the image requests. There
    can be fewer if the cluster has too few sites with free space. Sites must
    then also keep the chunks that are not assigned to them.

    :param shard_set: the sites that share the image's chunks, and the number
        of replicas per chunk
    :raises ImageDataUnavailable: each chunk is assigned to too few sites
    """
    requested = (
        policy.parse_replica_count(image_info.properties.get('geo_replicas'))
        or 1
    )
    named = {*policy.parse_list(image_info.properties.get('geo_sites'))}
    # Sharding across two named sites means one replica of each chunk.
    minimum = replicas_per_chunk(requested, len(named)) if named else requested
    if shard_set.chunk_replicas < minimum:
        raise errors.ImageDataUnavailable(
            f'each chunk of image {image_info.image} needs replicas at '
            f'{minimum} sites, but is assigned to only '
            f'{shard_set.chunk_replicas}: {shard_set.reason}'
        )
