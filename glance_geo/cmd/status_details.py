# SPDX-License-Identifier: Apache-2.0
"""The sections that ``glance-geo status --long`` prints below the summary.

The summary counts problems. These sections name the affected images, records
and sites, and give the reasons. An empty section is omitted.
"""

import textwrap
from collections.abc import Mapping

from glance_geo.cmd import cells
from glance_geo.cmd.console import printable
from glance_geo.core.status import AgentStatus, ScrubStatus

_WIDTH = 79

_Sections = dict[str, Mapping[str, str | None]]
"""Heading -> label -> text. A label without a text is omitted."""


def format_details(status: AgentStatus) -> str:
    """Return the sections of an agent's status that have any content."""
    lines = []
    for heading, items in (_problems(status) | _activity(status)).items():
        wrapped = [
            textwrap.fill(
                printable(f'{label}: {text}'),
                _WIDTH,
                initial_indent='  ',
                subsequent_indent='    ',
                break_on_hyphens=False,
            )
            for label, text in items.items()
            if text
        ]
        lines += ['', heading, *wrapped] if wrapped else []
    return ''.join(f'{line}\n' for line in lines)


def _problems(status: AgentStatus) -> _Sections:
    pins = status.ipfs.pins
    rejections = [
        *status.rejected_requests,
        *(r for server in status.servers.values() for r in server.rejected),
    ]
    return {
        'Failing tasks': {task.name: task.error for task in status.workers},
        'Peer errors': {peer.site: peer.error for peer in status.active_peers},
        'Rejected requests': {
            f'{entry.client} ({entry.reason})': str(entry.count)
            for entry in rejections
        },
        'Under-replicated images': {
            image: f'{entry.healthy_replicas} of {entry.required_replicas} '
            f'replicas are healthy, since {entry.since}: {entry.reason}'
            for image, entry in status.under_replicated.oldest.items()
        },
        'Damaged images': status.store.damaged,
        'Images not copied to a site-local store': status.not_materialized,
        'Deleted images still in a site-local store': status.not_freed,
        'Unfinished IPFS pins': pins.pinning if pins else {},
        'Unreadable records': status.unreadable,
        'Records that other sites reject': status.invalid_records,
        'Tombstones that wait for a site': {
            site: str(count)
            for site, count in status.tombstones.blocked_by.items()
        },
        'Search index': {
            'Repaired': ', '.join(status.index.missing_entries),
            'Lost records': ', '.join(status.index.lost_records),
            'Error': status.index.error,
        },
    }


def _activity(status: AgentStatus) -> _Sections:
    certificate, evicted = status.certificate, status.evicted
    scrub = status.store.scrub
    algorithms = {s.congestion_control for s in status.servers.values()}
    return {
        'Certificate': {
            'Expires': certificate.expires_at,
            'Signed by': certificate.signed_by,
            'Trusted CAs': ', '.join(certificate.trusted_cas),
        }
        if certificate
        else {},
        'Chunk store': {
            'Scrub': _format_scrub(scrub) if scrub else None,
            'Evicted replicas': f'{evicted.replicas} '
            f'({cells.size(evicted.bytes)}) since the agent started',
            'Eviction is blocked': evicted.blocked,
        },
        'Network': {
            'TCP congestion control': ', '.join(filter(None, algorithms))
        },
    }


def _format_scrub(scrub: ScrubStatus) -> str:
    return (
        f'{"finished" if scrub.finished else "running"}, '
        f'{cells.size(scrub.read_bytes)} verified since {scrub.started_at}, '
        f'{scrub.damaged_chunks} damaged chunks'
    )
