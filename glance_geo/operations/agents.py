# SPDX-License-Identifier: Apache-2.0
"""Status, health check, synchronization and audit of this node's agent."""

import dataclasses
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from glance_geo.core import errors, health
from glance_geo.core.interfaces.agent import AgentCalls


def status(agent: AgentCalls) -> dict[str, Any]:
    """Return the agent's status report.

    The added key ``unreachable`` lists the unreachable sites and their errors
    in one string, or is None.
    """
    report: dict[str, Any] = agent.call('/status', {})
    unreachable = [
        f'{peer["site"]}: {peer["error"]}'
        for peer in report['peers']
        if peer['reachable'] is False
    ]
    return {**report, 'unreachable': ', '.join(unreachable) or None}


def site_zones(status: Mapping[str, Any]) -> dict[str, str]:
    """Return site name -> zone for the sites that are not retired.

    A zone is a named group of sites. It is '' for a site that has no zone, or
    no metadata record yet.

    :param status: the agent's response to ``/status``
    """
    return {
        site: status.get('zones', {}).get(site, '')
        for site in status['sites']
        if site not in status['retired']
    }


def check(
    agent: AgentCalls,
    unmatched: Callable[[Mapping[str, str]], Iterable[str]] = lambda zones: (),
) -> tuple[health.Level, str]:
    """Return the health level of a node, and one line that explains it.

    The level is critical if the node's agent does not respond.

    :param unmatched: detects configuration mistakes. It receives a mapping
        from site name to zone (group of sites), and returns a warning for each
        name in the node's options that matches no site or zone.
    """
    try:
        status = agent.call('/status', {})
        return health.summary(status, list(unmatched(site_zones(status))))
    except errors.GeoError as error:
        return health.Level.CRITICAL, str(error)


def sync(agent: AgentCalls) -> list[str]:
    """Make the agent synchronize metadata with every peer site now.

    :returns: the names of the peer sites
    """
    agent.call('/sync', {})
    return [peer['site'] for peer in agent.call('/status', {})['peers']]


@dataclasses.dataclass(frozen=True)
class SiteAuditResult:
    """The result of comparing this site's metadata with that of another site.

    The counts are None if the audit failed before it produced them.

    :ivar compared: number of records compared
    :ivar merged: number of records that differed and were merged
    :ivar removed: number of local records removed because they were
        permanently deleted at other sites
    :ivar unreadable: number of records that cannot be read
    :ivar error: why the audit ended early; None if it completed
    """

    site: str
    compared: int | None
    merged: int | None
    removed: int | None
    unreadable: int | None
    error: str | None


def audit(agent: AgentCalls) -> list[SiteAuditResult]:
    """Compare this site's metadata with every peer's, and repair differences.

    :returns: one result per site, sorted by site name
    """
    results: Mapping[str, Mapping[str, Any]] = agent.call('/audit', {})
    return [
        SiteAuditResult(
            site,
            result.get('compared'),
            result.get('merged'),
            result.get('dropped'),
            result.get('unreadable'),
            result.get('error'),
        )
        for site, result in sorted(results.items())
    ]
