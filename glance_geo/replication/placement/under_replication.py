# SPDX-License-Identifier: Apache-2.0
"""Which copies an image lacks, by what all sites told: only what a node says
that it has whole is a copy, and only while its site is there."""

import dataclasses
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from glance_geo.core import replicas, units
from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.progress import State
from glance_geo.core.images.replica_reports import (
    ReplicaReport,
    is_healthy,
    shorten,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.topology import NodeName

# Sites that a line names.
_NAMED = 5

Nodes = Mapping[str, Collection[NodeName]]
"""Site -> its nodes, of the sites that take part."""


@dataclasses.dataclass(frozen=True)
class Missing:
    """What an image lacks.

    :ivar copies: how many good ones there are
    :ivar wanted: how many there should be
    :ivar since: when the first of them was missing, in microseconds since
        1970, as far as is known
    :ivar why: in few words
    :ivar sites: of those that should have a copy, and could, and have no good
        one: site -> how many chunks are there
    """

    copies: int
    wanted: int
    since: int
    why: str
    sites: Mapping[str, int]

    def text(self) -> str:
        """Return all of it in a line."""
        return (
            f'{self.copies} of {self.wanted} copies are good, since '
            f'{units.moment(self.since)}: {self.why}'
        )

    def as_fields(self) -> dict[str, Any]:
        """Return what programs get."""
        return {
            'healthy_replicas': self.copies,
            'required_replicas': self.wanted,
            'since': units.moment(self.since),
            'reason': self.why,
        }


def missing(
    log: RecordReader,
    bits: ImageInfo,
    nodes: Nodes,
    absent: Mapping[str, float],
    now: int,
) -> Missing | None:
    """Return which copies an image lacks; None: none.

    :param absent: site -> for how many seconds it has been silent, of those
        whose copies do not count for that
    :param now: the time, in microseconds since 1970
    """
    # Who is to have it for some days alone stands in for none of the others.
    placement = Placement(log, bits, include_prefetch=False)
    wanted = placement.required_at(nodes.keys())
    told = _told(log, bits, nodes, wanted)
    good = _good(told, absent)
    chosen = placement.selected_replicas
    count = len(wanted)
    if bits.needs_replica_set and not (chosen and chosen.chunk_replicas):
        count = (
            policy.parse_replica_count(bits.properties.get('geo_replicas'))
            or count
        )
        if len(good) < count:
            # One that is elsewhere is as good, until there are enough.
            others = _told(log, bits, nodes, nodes.keys() - wanted)
            good |= {
                site
                for site in _good(others, absent)
                if placement.at(site).allowed
            }
    if len(good) >= count:
        return None
    lacking = sorted(wanted - good)
    why = [
        f'{site}: {_why(told.get(site), absent.get(site))}'
        for site in lacking[:_NAMED]
    ]
    if len(lacking) > _NAMED:
        why.append(f'and {len(lacking) - _NAMED} more sites')
    if chosen is None and not why:
        why.append('no site was chosen yet')
    elif chosen is not None and (chosen.shortfall or not why):
        why.append(chosen.reason)
    return Missing(
        len(good),
        count,
        min(
            (
                _since(told.get(site), absent.get(site), now)
                for site in lacking
            ),
            default=now,
        ),
        '; '.join(why),
        {
            site: told[site].report['here'] if site in told else 0
            for site in lacking
            if _pull(told.get(site)).get('state') != State.DOES_NOT_FIT
        },
    )


def _told(
    log: RecordReader, bits: ImageInfo, nodes: Nodes, sites: Iterable[str]
) -> dict[str, replicas.TimedReport]:
    """Return what sites told of an image: of several nodes, what that one did
    which has most."""
    found: dict[str, replicas.TimedReport] = {}
    for told in replicas.read_reports(
        log, bits, [node for site in sites for node in nodes[site]]
    ):
        site = told.report['site']
        if site not in found or _rank(found[site].report) < _rank(told.report):
            found[site] = told
    return found


def _rank(holding: ReplicaReport) -> tuple[bool, int]:
    return is_healthy(holding), holding['here']


def _good(
    told: Mapping[str, replicas.TimedReport], absent: Collection[str]
) -> set[str]:
    return {
        site
        for site, its in told.items()
        if is_healthy(its.report) and site not in absent
    }


def _pull(told: replicas.TimedReport | None) -> Mapping[str, Any]:
    """Return what a node told of how an image comes to it."""
    return (told and told.report.get('pull')) or {}


def _why(told: replicas.TimedReport | None, absent: float | None) -> str:
    """Return why a site has no good copy, in few words."""
    if absent is not None:
        return 'silent for long'
    pull = _pull(told)
    state = str(pull.get('state') or 'waiting')
    error = pull.get('error')
    return shorten(f'{state} ({error})' if error else state)


def _since(
    told: replicas.TimedReport | None, absent: float | None, now: int
) -> int:
    """Return since when a site has no good copy, in microseconds since
    1970."""
    if absent is not None:
        return now - int(absent * 1_000_000)
    since = _pull(told).get('since') or now
    # Its clock may say anything.
    return int(since) if 0 < since < now else now
