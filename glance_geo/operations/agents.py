# SPDX-License-Identifier: Apache-2.0
"""Status, health check, synchronization and audit of this node's agent."""

import dataclasses
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from glance_geo.core import errors, health
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.status import AgentStatus, to_document
from glance_geo.replication.rpc import local_messages
from glance_geo.replication.rpc.messages import Empty


def get_status(agent: AgentCalls) -> AgentStatus:
    """Return the status of this node's agent.

    :raises AgentUnavailable: the agent does not respond
    """
    return local_messages.STATUS.call(agent, Empty())


def status_fields(status: AgentStatus) -> dict[str, Any]:
    """Return the fields of ``glance-geo status -f json``.

    The added key ``unreachable`` lists the unreachable sites and their errors
    in one string, or is None.
    """
    unreachable = [
        f'{peer.site}: {peer.error}'
        for peer in status.active_peers
        if peer.reachable is False
    ]
    return {
        **to_document(status),
        'unreachable': ', '.join(unreachable) or None,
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
        status = get_status(agent)
        return health.summary(status, list(unmatched(status.member_zones)))
    except errors.GeoError as error:
        return health.Level.CRITICAL, str(error)


def sync(agent: AgentCalls) -> list[str]:
    """Make the agent synchronize metadata with every peer site now.

    :returns: the names of the peer sites
    """
    local_messages.SYNC.call(agent, Empty())
    return [peer.site for peer in get_status(agent).active_peers]


@dataclasses.dataclass(frozen=True)
class SiteAuditResult:
    """The result of comparing this site's metadata with that of another site.

    The counts are None if the audit failed before it produced them.

    :ivar compared: number of records compared
    :ivar merged: number of records that differed and were merged
    :ivar removed: number of local records removed because they were
        permanently deleted at other sites
    :ivar unreadable: number of records that cannot be read
    :ivar error: why the audit ended early, or which records still differ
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
    results = local_messages.AUDIT.call(agent, Empty())
    return [
        SiteAuditResult(
            site,
            result.compared,
            result.merged,
            result.dropped,
            result.unreadable,
            result.error,
        )
        for site, result in sorted(results.items())
    ]
