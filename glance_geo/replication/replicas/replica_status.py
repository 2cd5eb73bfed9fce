# SPDX-License-Identifier: Apache-2.0
"""Shows which nodes have an image and how complete it is, from local
records.
"""

import dataclasses
import itertools
from collections.abc import Collection, Iterable, Iterator, Mapping

from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.replicas import lookup, progress
from glance_geo.core.replicas.model import (
    Replica,
    ReplicaState,
    representative,
)
from glance_geo.core.replicas.progress import Progress
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster import membership


@dataclasses.dataclass(frozen=True)
class ReplicaStatus:
    """The state of one image's data at one node, in one Glance store.

    :ivar node: None if the store does not belong to a single node
    :ivar is_one_of_several: whether the site has other nodes
    :ivar placement: ``required``, ``allowed`` or ``excluded`` by the placement
        policy, or ``site-local`` for a store that other sites cannot read
    :ivar reason: one sentence that explains the placement to operators
    :ivar report: the node's replica report, if any
    :ivar reported_at: time of the report, in microseconds since the Unix epoch
    """

    site: str
    store: str | None
    progress: Progress
    placement: str
    reason: str
    node: NodeName | None = None
    is_one_of_several: bool = False
    report: Replica | None = None
    reported_at: int | None = None

    @property
    def name(self) -> str:
        """The name to display: the node if its site has several, otherwise the
        site.
        """
        return (self.is_one_of_several and self.node) or self.site


def members(
    records: RecordReader, known: Iterable[str]
) -> dict[str, Collection[NodeName]]:
    """Return site name -> node names for all sites that are not retired.

    :param known: further sites to include, which may have no record yet
    """
    nodes: dict[str, Collection[NodeName]] = {
        site: membership.nodes_of(None, site) for site in known
    }
    site_records = list(records.list('site'))
    for record in site_records:
        nodes[record.id] = membership.nodes_of(record, record.id)
    for site in membership.retired_sites(site_records):
        nodes.pop(site, None)
    return nodes


def list_replicas(
    records: RecordReader,
    image_info: ImageInfo,
    nodes: Mapping[str, Collection[NodeName]],
    live: Iterable[Replica] = (),
) -> Iterator[ReplicaStatus]:
    """Yield the replica status of an image for each node and store.

    :param nodes: member site -> its nodes
    :param live: reports just polled from agents, which override the stored
        ones
    """
    placement = Placement(records, image_info, is_advisory=True)
    stored, unknown = lookup.read_available_reports(
        records, image_info, itertools.chain.from_iterable(nodes.values())
    )
    reports: dict[tuple[str, str | None], tuple[Replica, int | None]] = {
        (timed.report.node, timed.report.store_in(image_info)): (
            timed.report,
            timed.at,
        )
        for timed in stored
    }
    for report in sorted(
        live, key=lambda live_report: live_report.present_chunks
    ):
        key = report.node, report.store_in(image_info)
        reports[key] = report, reports.get(key, (None, None))[1]
    local_store_sites = {location.site for location in image_info.site_local}
    for location in image_info.site_local:
        if location.site in nodes:
            yield ReplicaStatus(
                location.site,
                location.store,
                Progress(
                    ReplicaState.COMPLETE,
                    image_info.size or 0,
                    image_info.size,
                ),
                'site-local',
                f'in a site-local store of site {location.site}, which other '
                'sites cannot read',
            )
    stores = sorted(
        {
            location.store
            for location in (*image_info.locations, *image_info.files)
        }
    )
    for site in sorted(nodes):
        for node, store in itertools.product(sorted(nodes[site]), stores):
            replica = _build_status(
                image_info,
                placement.at(site, nodes),
                site,
                store,
                *reports.get((node, store), ()),
            )
            if replica.report is None and node in unknown:
                replica = _with_unknown_state(replica)
            yield dataclasses.replace(
                replica, node=node, is_one_of_several=len(nodes[site]) > 1
            )
    if not stores:
        for site in sorted(nodes.keys() - local_store_sites):
            yield _build_status(
                image_info, placement.at(site, nodes), site, None
            )


def by_site(statuses: Iterable[ReplicaStatus]) -> list[ReplicaStatus]:
    """Reduce an image's replicas to the one that represents each site.

    A copy in a site-local store is always complete, but has no report.
    """
    sites: dict[str, list[ReplicaStatus]] = {}
    for status in statuses:
        sites.setdefault(status.site, []).append(status)
    return [
        representative(
            [status for status in group if status.placement == 'site-local']
            or group
        )
        for group in sites.values()
    ]


def _build_status(
    image_info: ImageInfo,
    decision: policy.Decision,
    site: str,
    store: str | None,
    report: Replica | None = None,
    reported_at: int | None = None,
) -> ReplicaStatus:
    # A reported fill is obsolete once placement requires the image there.
    fill = report.fill_mode if report and not decision.required else None
    return ReplicaStatus(
        site,
        store,
        progress.compute_progress(
            image_info.size,
            decision,
            image_info.ready and store is not None,
            report,
            reported_at,
        ),
        decision.verdict,
        policy.fill_reason(fill) if fill else decision.reason,
        report=report,
        reported_at=reported_at,
    )


def _with_unknown_state(replica: ReplicaStatus) -> ReplicaStatus:
    error = 'the state is unknown, because the replica report cannot be read'
    return dataclasses.replace(
        replica, progress=dataclasses.replace(replica.progress, error=error)
    )


def missing_at(
    records: RecordReader,
    image_info: ImageInfo,
    complete: Collection[str],
    sites: Collection[str],
    include_prefetch: bool = True,
) -> list[str]:
    """Return the sites that require an image but have no complete replica.

    :param complete: the sites that have a complete replica
    :param sites: names of all member sites
    :param include_prefetch: also count sites with a prefetch request as
        requiring it
    """
    if not image_info.ready or not (image_info.locations or image_info.files):
        return []
    placement = Placement(
        records, image_info, include_prefetch, is_advisory=True
    )
    return sorted(placement.required_at(sites) - set(complete))
