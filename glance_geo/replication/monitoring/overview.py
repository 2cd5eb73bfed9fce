# SPDX-License-Identifier: Apache-2.0
"""Builds the overview section of the status page from the agent's status."""

from collections.abc import Mapping
from typing import Any

from glance_geo.core import health

_ALARMS = 50
_STORE = ('used_bytes', 'free_bytes')
_LINK = ('gossip_peer', 'rtt_ms', 'estimated_rtt_ms', 'error', 'reached_by')
_ALL = ''

Status = Mapping[str, Any]


def build_overview(status: Status, zones: Mapping[str, str]) -> dict[str, Any]:
    """Summarize an agent's health, storage and links for the status page.

    :param zones: maps each site name to its zone
    """
    problems, transfers = health.find_problems(status), status['transfers']
    paused = {
        entry['name']
        for entry in transfers['paused']
        if entry['kind'] == 'site'
    }
    return {
        'site': status['site'],
        'node': status['node'],
        'release': status['release'],
        'uptime_seconds': status['uptime_seconds'],
        'health': health.readiness(problems),
        'alarm_count': len(problems),
        'alarms': [
            {'level': entry.level.name.lower(), 'text': entry.text}
            for entry in problems[:_ALARMS]
        ],
        'rate_limit': transfers['received']['rate_limits'].get(_ALL),
        'store': {name: status['store'][name] for name in _STORE},
        'under_replicated': status['under_replicated']['images'],
        'conflict_count': status['conflicts'],
        'workers': status['workers'],
        'links': [
            {
                **_link(status, peer),
                'zone': zones.get(peer['site'], ''),
                'paused': not paused.isdisjoint((_ALL, peer['site'])),
            }
            for peer in status['peers']
            if not peer['retired']
        ],
    }


def _link(status: Status, peer: Status) -> dict[str, Any]:
    site, transfers = peer['site'], status['transfers']
    return {
        'site': site,
        'state': peer['state'] or 'unknown',
        'leaving': site in status['leaving'],
        'last_sync_seconds_ago': peer['last_sync_seconds_ago'],
        'rate_limit': transfers['received']['rate_limits'].get(site),
        **{name: peer[name] for name in _LINK},
        **{
            f'{direction}_bytes': sum(
                transfers[direction]['bytes'].get(site, {}).values()
            )
            for direction in ('received', 'sent')
        },
    }
