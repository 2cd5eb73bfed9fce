# SPDX-License-Identifier: Apache-2.0
"""Computes which replicas an image lacks, from the reports of all sites.

A replica counts only if its node reports it as healthy and its site is not
dead.
"""

import dataclasses
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from glance_geo.core import units
from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.replicas import lookup
from glance_geo.core.replicas.model import (
    PullStatus,
    ReplicaState,
    representative,
)
from glance_geo.core.topology import NodeName
from glance_geo.core.user_messages import shorten

# Maximum number of sites named in one reason.
_MAX_NAMED_SITES = 5

Nodes = Mapping[str, Collection[NodeName]]
"""Member site name -> names of its nodes."""


@dataclasses.dataclass(frozen=True)
class UnderReplication:
    """Describes an image that has fewer healthy replicas than required.

    :ivar healthy: number of healthy replicas
    :ivar required: number of replicas that the placement policy requires
    :ivar since: earliest known time at which a replica was missing, in
        microseconds since the Unix epoch
    :ivar reason: short explanation for operators
    :ivar sites: site -> number of chunks present, for required sites that have
        space but no healthy replica
    """

    healthy: int
    required: int
    since: int
    reason: str
    sites: Mapping[str, int]

    def text(self) -> str:
        """Return the replica counts, start time and reason as one line."""
        return (
            f'{self.healthy} of {self.required} replicas are healthy, since '
            f'{units.moment(self.since)}: {self.reason}'
        )

    def as_fields(self) -> dict[str, Any]:
        """Return the replica counts, start time and reason for JSON output."""
        return {
            'healthy_replicas': self.healthy,
            'required_replicas': self.required,
            'since': units.moment(self.since),
            'reason': self.reason,
        }


def find_under_replication(
    records: RecordReader,
    image_info: ImageInfo,
    nodes: Nodes,
    dead_sites: Mapping[str, float],
    now: int,
) -> UnderReplication | None:
    """Compare an image's healthy replicas with its placement policy.

    :param nodes: member site -> its nodes
    :param dead_sites: site -> seconds for which it has been unreachable, for
        sites whose replicas no longer count
    :param now: current time in microseconds since the Unix epoch
    :returns: the shortfall, or None if the image has enough replicas
    """
    # A temporary prefetched replica does not replace a required one.
    placement = Placement(records, image_info, include_prefetch=False)
    required = placement.required_at(nodes.keys())
    reports = _best_reports(records, image_info, nodes, required)
    healthy = _healthy_sites(reports, dead_sites)
    chosen = placement.selected_replicas
    count = len(required)
    if image_info.needs_replica_set and not (chosen and chosen.chunk_replicas):
        count = (
            policy.parse_replica_count(
                image_info.properties.get('geo_replicas')
            )
            or count
        )
        if len(healthy) < count:
            # Until there are enough, a replica at any allowed site counts.
            others = _best_reports(
                records, image_info, nodes, nodes.keys() - required
            )
            healthy |= {
                site
                for site in _healthy_sites(others, dead_sites)
                if placement.at(site).allowed
            }
    if len(healthy) >= count:
        return None
    lacking = sorted(required - healthy)
    reasons = [
        f'{site}: {_reason(reports.get(site), dead_sites.get(site))}'
        for site in lacking[:_MAX_NAMED_SITES]
    ]
    if len(lacking) > _MAX_NAMED_SITES:
        reasons.append(f'and {len(lacking) - _MAX_NAMED_SITES} more sites')
    if chosen is None and not reasons:
        reasons.append('no site has been chosen yet')
    elif chosen is not None and (chosen.shortfall or not reasons):
        reasons.append(chosen.reason)
    return UnderReplication(
        len(healthy),
        count,
        min(
            (
                _since(reports.get(site), dead_sites.get(site), now)
                for site in lacking
            ),
            default=now,
        ),
        '; '.join(reasons),
        {
            site: reports[site].report.present_chunks if site in reports else 0
            for site in lacking
            if _pull(reports.get(site)).state != ReplicaState.DOES_NOT_FIT
        },
    )


def _best_reports(
    records: RecordReader,
    image_info: ImageInfo,
    nodes: Nodes,
    sites: Iterable[str],
) -> dict[str, lookup.TimedReport]:
    """Return site -> the report of the node that represents the site."""
    by_site: dict[str, list[lookup.TimedReport]] = {}
    for timed in lookup.read_reports(
        records, image_info, [node for site in sites for node in nodes[site]]
    ):
        by_site.setdefault(timed.report.site, []).append(timed)
    return {site: representative(group) for site, group in by_site.items()}


def _healthy_sites(
    reports: Mapping[str, lookup.TimedReport], dead_sites: Collection[str]
) -> set[str]:
    return {
        site
        for site, timed in reports.items()
        if timed.report.is_healthy and site not in dead_sites
    }


def _pull(timed: lookup.TimedReport | None) -> PullStatus:
    """Return the download in a report; an unreported one is waiting."""
    return (timed and timed.report.pull) or PullStatus(ReplicaState.WAITING)


def _reason(
    timed: lookup.TimedReport | None, dead_seconds: float | None
) -> str:
    """Return a short reason why a site has no healthy replica."""
    if dead_seconds is not None:
        return 'site is dead'
    pull = _pull(timed)
    state = str(pull.state)
    error = pull.error
    return shorten(f'{state} ({error})' if error else state)


def _since(
    timed: lookup.TimedReport | None, dead_seconds: float | None, now: int
) -> int:
    """Return since when a site has lacked a healthy replica (Unix
    microseconds).
    """
    if dead_seconds is not None:
        return now - int(dead_seconds * 1_000_000)
    since = _pull(timed).since or now
    # The reporting node's clock may be wrong.
    return int(since) if 0 < since < now else now
