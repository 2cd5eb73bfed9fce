# SPDX-License-Identifier: Apache-2.0
"""Reports the latency and the replication backlog between sites.

The functions are read-only, and do not contact other sites.
"""

import collections
import dataclasses
from collections.abc import Iterable, Mapping

from glance_geo.core import coordinates, decisions
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records.record import Record
from glance_geo.operations.images import ImageSummary
from glance_geo.replication.cluster import distances, membership
from glance_geo.replication.rpc import local_messages


@dataclasses.dataclass(frozen=True)
class SiteLink:
    """The state of the connection from this node to another site.

    A value of None means unknown.

    :ivar state: ``alive``, ``suspect``, ``down`` or ``unknown``
    :ivar writes_to_send: local metadata writes that the site is not known to
        have
    :ivar writes_to_receive: writes that the site has reported and this site is
        missing
    """

    site: str
    state: str
    address: str
    rtt_ms: float | None
    bytes_per_s: int | None
    synced_seconds_ago: float | None
    writes_to_send: int | None
    writes_to_receive: int | None
    error: str | None


def list_links(agent: AgentCalls, backlog: bool = True) -> list[SiteLink]:
    """Return the last known state of the link to each site that is not
    retired.

    :param backlog: also count the metadata writes that remain to be replicated
    :raises AgentUnavailable: the agent is not running
    """
    response = local_messages.LINKS.call(
        agent, local_messages.LinksRequest(backlog)
    )
    return [
        SiteLink(
            peer.site,
            peer.state or 'unknown',
            peer.address,
            peer.rtt_ms,
            peer.bytes_per_s,
            peer.last_sync_seconds_ago,
            peer.writes_to_send,
            peer.writes_to_receive,
            peer.error,
        )
        for peer in response.peers
        if not peer.retired
    ]


def count_pending(
    images: Iterable[ImageSummary],
) -> tuple[collections.Counter[str], collections.Counter[str]]:
    """Count the required replicas that each site is still missing.

    :returns: site -> number of images, and site -> their total size in bytes
    """
    counts, sizes = collections.Counter[str](), collections.Counter[str]()
    for image in images:
        counts.update(image.missing_at)
        sizes.update(dict.fromkeys(image.missing_at, image.size or 0))
    return counts, sizes


@dataclasses.dataclass(frozen=True)
class SiteSummary:
    """The information about a site that is visible to all users.

    :ivar local: True for this site
    :ivar state: ``alive``, ``suspect``, ``down``, ``unknown``, ``leaving`` or
        ``retired``
    :ivar rtt_ms: round-trip time to the site; None if unknown
    :ivar measured: ``rtt_ms`` was measured, not estimated
    """

    name: str
    zone: str | None
    local: bool
    state: str
    rtt_ms: float | None
    measured: bool


def list_sites(
    records: RecordReader,
    peer_links: Iterable[SiteLink],
    site: str,
    configured_sites: Iterable[str],
    origin: str,
) -> list[SiteSummary]:
    """Return a summary of every site, sorted by name.

    :param peer_links: this node's links to other sites
    :param site: name of this site
    :param configured_sites: sites to include even if they have no record yet
    :param origin: the site from which round-trip times are given
    """
    site_records = {record.id: record for record in records.list('site')}
    by_site = {link.site: link for link in peer_links}
    states = {name: link.state for name, link in by_site.items()}
    states[site] = 'alive'

    def summary(name: str) -> SiteSummary:
        record, rtt = (
            site_records.get(name),
            _measured_rtt(by_site, site, {origin, name}),
        )
        return SiteSummary(
            name,
            decisions.zone_of(record) or None,
            name == site,
            _state(record, states.get(name, 'unknown')),
            _estimate_rtt(site_records.get(origin), record)
            if rtt is None
            else rtt,
            rtt is not None,
        )

    return [
        summary(name)
        for name in sorted({*site_records, *states, *configured_sites})
    ]


def _state(record: Record | None, link_state: str) -> str:
    if membership.retired(record):
        return 'retired'
    is_leaving = link_state == 'alive' and membership.leaving(record)
    return 'leaving' if is_leaving else link_state


def _measured_rtt(
    links_by_site: Mapping[str, SiteLink], site: str, endpoints: set[str]
) -> float | None:
    """Return the measured RTT in ms between two sites, if one is this site."""
    if len(endpoints) == 1:
        return 0.0
    link = (
        links_by_site.get(min(endpoints - {site}))
        if site in endpoints
        else None
    )
    return None if link is None else link.rtt_ms


def _estimate_rtt(
    origin: Record | None, target: Record | None
) -> float | None:
    origin_position, target_position = (
        distances.position(origin),
        distances.position(target),
    )
    if origin_position is None or target_position is None:
        return None
    return round(
        coordinates.distance(origin_position, target_position) * 1000, 1
    )
