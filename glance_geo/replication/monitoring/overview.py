# SPDX-License-Identifier: Apache-2.0
"""Builds the overview section of the status page from the agent's status."""

from collections.abc import Mapping
from typing import Any

from glance_geo.core import health
from glance_geo.core.status import AgentStatus, PeerStatus, to_document

_ALARMS = 50
_ALL = ''


def build_overview(
    status: AgentStatus, zones: Mapping[str, str]
) -> dict[str, Any]:
    """Summarize an agent's health, storage and links for the status page.

    :param zones: maps each site name to its zone
    """
    problems, transfers = health.find_problems(status), status.transfers
    paused = {entry.name for entry in transfers.paused if entry.kind == 'site'}
    return {
        'site': status.site,
        'node': status.node,
        'release': status.release,
        'uptime_seconds': status.uptime_seconds,
        'health': health.readiness(problems),
        'alarm_count': len(problems),
        'alarms': [
            {'level': entry.level.name.lower(), 'text': entry.text}
            for entry in problems[:_ALARMS]
        ],
        'rate_limit': transfers.received.rate_limits.get(_ALL),
        'store': {
            'used_bytes': status.store.used_bytes,
            'free_bytes': status.store.free_bytes,
        },
        'under_replicated': status.under_replicated.images,
        'conflict_count': status.conflicts,
        'workers': to_document(status.workers),
        'links': [
            {
                **_link(status, peer),
                'zone': zones.get(peer.site, ''),
                'paused': not paused.isdisjoint((_ALL, peer.site)),
            }
            for peer in status.active_peers
        ],
    }


def _link(status: AgentStatus, peer: PeerStatus) -> dict[str, Any]:
    site, transfers = peer.site, status.transfers
    return {
        'site': site,
        'state': peer.state or 'unknown',
        'leaving': site in status.leaving,
        'last_sync_seconds_ago': peer.last_sync_seconds_ago,
        'rate_limit': transfers.received.rate_limits.get(site),
        'gossip_peer': peer.gossip_peer,
        'rtt_ms': peer.rtt_ms,
        'estimated_rtt_ms': peer.estimated_rtt_ms,
        'error': peer.error,
        'reached_by': peer.reached_by,
        'received_bytes': transfers.received.total_bytes(site),
        'sent_bytes': transfers.sent.total_bytes(site),
    }
