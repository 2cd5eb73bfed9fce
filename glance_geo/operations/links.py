# SPDX-License-Identifier: Apache-2.0
"""How far other sites are: in time, in writes, and in images.

Nothing here calls another site, and all of it may be repeated.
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


@dataclasses.dataclass(frozen=True)
class Link:
    """The way from this node to another site; None: not known.

    :ivar state: ``alive``, ``suspect``, ``down`` or ``unknown``
    :ivar writes_to_send: of metadata, that are here and that the site is not
        known to have
    :ivar writes_to_receive: that it said it has, and that are not here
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


def links(agent: AgentCalls, backlog: bool = True) -> list[Link]:
    """Return this node's links, as its agent found them last.

    :param backlog: whether writes are counted, too
    :raises AgentAbsent: no agent answers
    """
    return [
        Link(
            peer['site'],
            peer['state'] or 'unknown',
            str(peer['address']),
            peer['rtt_ms'],
            peer['bytes_per_s'],
            peer['last_sync_seconds_ago'],
            peer.get('writes_to_send'),
            peer.get('writes_to_receive'),
            peer['error'],
        )
        for peer in agent.call('/links', {'backlog': backlog})['peers']
        if not peer['retired']
    ]


def pending(
    images: Iterable[ImageSummary],
) -> tuple[collections.Counter[str], collections.Counter[str]]:
    """Return site -> how many images it wants and lacks; and site -> the sum
    of their sizes, in bytes."""
    counts, sizes = collections.Counter[str](), collections.Counter[str]()
    for image in images:
        counts.update(image.missing_at)
        sizes.update(dict.fromkeys(image.missing_at, image.size or 0))
    return counts, sizes


@dataclasses.dataclass(frozen=True)
class SiteSummary:
    """What every user may know of a site.

    :ivar local: it is this one
    :ivar state: as a link's, or ``leaving``, or ``retired``
    :ivar measured: ``rtt_ms`` is no estimate
    """

    name: str
    zone: str | None
    local: bool
    state: str
    rtt_ms: float | None
    measured: bool


def sites(
    records: RecordReader,
    reached: Iterable[Link],
    site: str,
    known: Iterable[str],
    origin: str,
) -> list[SiteSummary]:
    """Return all sites, by name.

    :param site: this one
    :param known: sites that may have no record yet
    :param origin: the site from which round trips count
    """
    found = {record.id: record for record in records.list('site')}
    by_site = {link.site: link for link in reached}
    states = {name: link.state for name, link in by_site.items()}
    states[site] = 'alive'

    def summary(name: str) -> SiteSummary:
        record, rtt = found.get(name), _measured(by_site, site, {origin, name})
        return SiteSummary(
            name,
            decisions.zone_of(record) or None,
            name == site,
            _state(record, states.get(name, 'unknown')),
            _estimated(found.get(origin), record) if rtt is None else rtt,
            rtt is not None,
        )

    return [summary(name) for name in sorted({*found, *states, *known})]


def _state(record: Record | None, reached: str) -> str:
    if membership.retired(record):
        return 'retired'
    leaves = reached == 'alive' and membership.leaving(record)
    return 'leaving' if leaves else reached


def _measured(
    reached: Mapping[str, Link], site: str, ends: set[str]
) -> float | None:
    """Return the milliseconds between two sites, if this one is either."""
    if len(ends) == 1:
        return 0.0
    link = reached.get(min(ends - {site})) if site in ends else None
    return None if link is None else link.rtt_ms


def _estimated(one: Record | None, other: Record | None) -> float | None:
    here, there = distances.position(one), distances.position(other)
    if here is None or there is None:
        return None
    return round(coordinates.distance(here, there) * 1000, 1)
