# SPDX-License-Identifier: Apache-2.0
"""Questions to this node's agent, and what it does when it is asked."""

import dataclasses
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from glance_geo.core import errors, health
from glance_geo.core.interfaces.agent import AgentCalls


def status(agent: AgentCalls) -> dict[str, Any]:
    """Return an agent's status; its ``unreachable`` names the sites that can't
    be reached, with the errors."""
    found: dict[str, Any] = agent.call('/status', {})
    away = [
        f'{peer["site"]}: {peer["error"]}'
        for peer in found['peers']
        if peer['reachable'] is False
    ]
    return {**found, 'unreachable': ', '.join(away) or None}


def site_zones(status: Mapping[str, Any]) -> dict[str, str]:
    """Return the zone of each active site in an agent's status.

    The zone is '' for a site that has no zone, or no record yet.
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
    """Return the health of a node, and one line that explains it. An agent
    that does not answer is critical.

    :param unmatched: receives site -> zone, and returns a warning for each
        name in the node's options that matches none of them
    """
    try:
        status = agent.call('/status', {})
        return health.summary(status, list(unmatched(site_zones(status))))
    except errors.GeoError as error:
        return health.Level.CRITICAL, str(error)


def sync(agent: AgentCalls) -> list[str]:
    """Make an agent exchange records with every peer now.

    :returns: the peers' sites
    """
    agent.call('/sync', {})
    return [peer['site'] for peer in agent.call('/status', {})['peers']]


@dataclasses.dataclass(frozen=True)
class Audited:
    """Result of an audit against one site; None: the audit ended before.

    :ivar compared: how many records were
    :ivar merged: how many of them were another there
    :ivar removed: how many were here that are deleted for good elsewhere
    :ivar unreadable: how many can't be read
    :ivar error: why it ended early
    """

    site: str
    compared: int | None
    merged: int | None
    removed: int | None
    unreadable: int | None
    error: str | None


def audit(agent: AgentCalls) -> list[Audited]:
    """Compare a site's metadata with every peer's, and heal it."""
    found: Mapping[str, Mapping[str, Any]] = agent.call('/audit', {})
    return [
        Audited(
            site,
            done.get('compared'),
            done.get('merged'),
            done.get('dropped'),
            done.get('unreadable'),
            done.get('error'),
        )
        for site, done in sorted(found.items())
    ]
