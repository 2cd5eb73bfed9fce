# SPDX-License-Identifier: Apache-2.0
"""What the status page shows of an agent's status: pure functions."""

from collections.abc import Mapping
from typing import Any

from glance_geo.core import health

_ALARMS = 50
_STORE = ('used_bytes', 'free_bytes')
_LINK = ('gossip_peer', 'rtt_ms', 'estimated_rtt_ms', 'error', 'reached_by')
_ALL = ''

Status = Mapping[str, Any]


def of(status: Status, zones: Mapping[str, str]) -> dict[str, Any]:
    """Return the overview.

    :param zones: site -> its zone
    """
    found, transfers = health.find_problems(status), status['transfers']
    paused = {
        its['name'] for its in transfers['paused'] if its['kind'] == 'site'
    }
    return {
        'site': status['site'],
        'node': status['node'],
        'release': status['release'],
        'uptime_seconds': status['uptime_seconds'],
        'health': health.readiness(found),
        'alarm_count': len(found),
        'alarms': [
            {'level': its.level.name.lower(), 'text': its.text}
            for its in found[:_ALARMS]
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
            f'{way}_bytes': sum(transfers[way]['bytes'].get(site, {}).values())
            for way in ('received', 'sent')
        },
    }
