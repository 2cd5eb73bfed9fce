# SPDX-License-Identifier: Apache-2.0
"""Decides whether some nodes can supply all data of an image.

``find_sources`` is the only function that answers this question. A replica
report outlives its node, so a caller that removes data, or declares an image
safe, must pass only nodes that have just responded to a probe.
"""

import dataclasses
from collections.abc import Sequence, Set
from typing import NamedTuple

from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.placement import shards
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.replicas.model import Replica
from glance_geo.core.topology import site_of


@dataclasses.dataclass(frozen=True)
class ImageReplicas:
    """The reported replicas of one image.

    :ivar complete: names of the nodes that report a complete replica
    :ivar partial: the reports of shards and other incomplete replicas
    :ivar shard_sets: the assignments of shards that apply to the image
    """

    image_info: ImageInfo
    complete: Set[str]
    partial: Sequence[Replica]
    shard_sets: Sequence[ReplicaSet]


class Sources(NamedTuple):
    """The data of an image that some nodes can supply.

    :ivar nodes: the nodes with a complete replica, or else those that together
        have all shards; empty if the replicas do not prove either
    :ivar copies: the number of sites that store every chunk, including sites
        that have the image in a site-local store
    :ivar is_safe: a copy exists, or an HTTP server provides the data
    """

    nodes: frozenset[str]
    copies: int
    is_safe: bool


def find_sources(replicas: ImageReplicas, nodes: Set[str]) -> Sources:
    """Return the data of an image that remains if only some nodes count.

    :param nodes: names of the nodes that count. A site-local store counts if
        any node of its site does.
    """
    image_info = replicas.image_info
    sources = frozenset(replicas.complete & nodes)
    sites = set(map(site_of, sources))
    partial = [report for report in replicas.partial if report.node in nodes]
    shard_copies = max(
        (
            _count_shard_copies(image_info, shard_set, sites, partial)
            for shard_set in replicas.shard_sets
        ),
        default=0,
    )
    if shard_copies > 0 and not sources:
        sources = frozenset(r.node for r in partial if r.shard_layout)
    if stores := {location.site for location in image_info.site_local}:
        sites |= stores.intersection(map(site_of, nodes))
    copies = max(len(sites), shard_copies)
    return Sources(sources, copies, copies > 0 or image_info.has_http_location)


def _count_shard_copies(
    image_info: ImageInfo,
    shard_set: ReplicaSet,
    complete_sites: Set[str],
    partial: Sequence[Replica],
) -> int:
    """Return how many sites store each chunk at least. Every site that lacks
    its shard may take away one copy.
    """
    layout = shards.layout_id(shard_set.sites, shard_set.chunk_replicas)
    lacking = (
        {*shard_set.sites}
        - {*complete_sites}
        - {
            report.site
            for report in partial
            if (report.manifest, report.shard_layout)
            == (manifest.hex(), layout)
        }
        for manifest in image_info.manifests
    )
    return min(
        (shard_set.chunk_replicas - len(sites) for sites in lacking), default=0
    )


def are_shards_moving(
    image_info: ImageInfo, reports: Sequence[Replica]
) -> bool:
    """Return True if it is unknown whether some nodes have all data.

    While the shards of a spread image move to a new replica set, the reports
    prove nothing. The data then counts as neither safe nor lost, until a
    download is stuck.
    """
    return (
        image_info.may_have_shards
        and any(report.pull for report in reports)
        and not any(report.is_stuck for report in reports)
        and sum(report.present_chunks for report in reports)
        >= max(1, *(report.total_chunks for report in reports))
    )


def depends_on(
    replicas: ImageReplicas,
    leaving: Set[str],
    others: Set[str],
    reachable: Set[str],
) -> bool:
    """Return True if removing some nodes may lose an image.

    That is the case if the reachable remaining nodes cannot supply the image,
    and the leaving nodes have its data, or may have it.

    :param leaving: names of the nodes to remove
    :param others: the other nodes that may store the image
    :param reachable: the nodes that respond, and are not about to leave
    """
    if find_sources(replicas, others & reachable).is_safe:
        return False
    image_info = replicas.image_info
    partial = [report for report in replicas.partial if report.node in leaving]
    has_shard = any(report.shard_layout for report in partial)
    has_data = has_shard or find_sources(replicas, leaving).is_safe
    if image_info.trashed:
        # A purge may have begun, and an incomplete image cannot be restored.
        return has_data and find_sources(replicas, leaving | others).is_safe
    if has_data:
        return True
    # The nodes may have more than they reported, because glance-api accepts
    # uploads while the agent is down. Assume so if no other node has the data.
    is_home = image_info.home in set(map(site_of, leaving))
    may_have_upload = is_home and (image_info.locations or image_info.files)
    return (
        bool(partial or may_have_upload)
        and not find_sources(replicas, others).is_safe
    )
