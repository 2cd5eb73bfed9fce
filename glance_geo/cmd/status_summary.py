# SPDX-License-Identifier: Apache-2.0
"""The one-screen summary that ``glance-geo status`` prints.

The agent's status has hundreds of values. The summary shows the health first,
then a few key figures, and then the peers. Problems and peers that do not fit
are counted, so the height of the summary does not depend on the cloud's size.
"""

import textwrap
from collections.abc import Iterator, Sequence

from glance_geo.cmd import cells
from glance_geo.cmd.console import printable
from glance_geo.cmd.output import format_count
from glance_geo.core import health
from glance_geo.core.status import (
    AgentStatus,
    CertificateStatus,
    PeerStatus,
    StoreStatus,
)

MAX_LINES = 22
"""The height of the summary. A hint and the prompt take the rest of 24 lines.
"""

_WIDTH = 79
_MAX_PROBLEM_LINES = 7
_MAX_LINES_PER_PROBLEM = 3
_PEER_HEADINGS = ('Peer', 'State', 'RTT', 'Last sync')


def format_summary(
    status: AgentStatus, problems: Sequence[health.HealthFinding]
) -> str:
    """Return the summary of an agent's status, in at most 22 lines.

    :param problems: the node's health problems, the most severe first
    """
    lines = [
        *_format_health(problems),
        '',
        *(f'{label:<13}{text}' for label, text in _format_figures(status)),
        '',
    ]
    lines += _format_peers(status, MAX_LINES - len(lines))
    return ''.join(f'{printable(line)}\n' for line in lines)


def _format_health(problems: Sequence[health.HealthFinding]) -> list[str]:
    if not problems:
        return ['Health: OK']
    lines: list[str] = []
    for index, problem in enumerate(problems):
        wrapped = textwrap.wrap(
            f'{problem.level.name}: {problem.text}',
            _WIDTH,
            initial_indent='  ',
            subsequent_indent='    ',
            break_on_hyphens=False,
            max_lines=_MAX_LINES_PER_PROBLEM,
            placeholder=' ...',
        )
        if len(lines) + len(wrapped) > _MAX_PROBLEM_LINES:
            lines.append(
                f'  ... and {len(problems) - index} more: run "glance-geo '
                f'check"'
            )
            break
        lines += wrapped
    count = format_count(len(problems), 'problem')
    return [f'Health: {problems[0].level.name} ({count})', *lines]


def _format_figures(status: AgentStatus) -> Iterator[tuple[str, str]]:
    """Yield the label and the text of each line of key figures."""
    uptime = cells.duration(status.uptime_seconds)
    yield 'Node', f'{status.node}, release {status.release}, up {uptime}'
    yield 'Role', status.roles.get(status.site, '-')
    yield 'Chunk store', _format_store(status.store)
    yield 'Downloads', _format_pulls(status)
    yield 'Replicas', _format_replicas(status)
    conflicts = format_count(status.conflicts, 'conflict')
    quarantined = format_count(len(status.quarantined), 'quarantined record')
    yield 'Metadata', f'{conflicts}, {quarantined}'
    yield 'Certificate', _format_certificate(status.certificate)


def _format_store(store: StoreStatus) -> str:
    """Return the disk usage, or ``-`` for a node without a chunk store."""
    figures = [
        f'{cells.size(size)} {label}'
        for size, label in (
            (store.used_bytes, 'used'),
            (store.free_bytes, 'free'),
        )
        if size is not None
    ]
    if store.limit_bytes:
        figures.append(f'limit {cells.size(store.limit_bytes)}')
    return ', '.join(figures) or cells.EMPTY


def _format_pulls(status: AgentStatus) -> str:
    counts = [
        f'{count} {state}' for state, count in status.pulls.items() if count
    ]
    return ', '.join(counts) or 'none in progress'


def _format_replicas(status: AgentStatus) -> str:
    count = status.under_replicated.images
    text = format_count(count, 'under-replicated image')
    if unavailable := status.under_replicated.unavailable:
        text += f', {unavailable} unavailable'
    return f'{text}; this site is being drained' if status.drain else text


def _format_certificate(certificate: CertificateStatus | None) -> str:
    if certificate is None:
        return cells.EMPTY
    days = certificate.days_left
    return 'expired' if days < 0 else f'expires in {format_count(days, "day")}'


def _format_peers(status: AgentStatus, max_lines: int) -> list[str]:
    """Return a table of the active peers, the unreachable ones first."""
    peers = sorted(
        status.active_peers,
        key=lambda peer: (peer.reachable is not False, peer.site),
    )
    if not peers:
        return ['This site has no peers.']
    # The headings take one line, and so does the count of the omitted peers.
    listed = peers if len(peers) < max_lines else peers[: max_lines - 2]
    rows = [_PEER_HEADINGS, *map(_format_peer, listed)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ['  '.join(map(str.ljust, row, widths)).rstrip() for row in rows]
    if omitted := len(peers) - len(listed):
        lines.append(f'... and {omitted} more: run "glance-geo site list"')
    return lines


def _format_peer(peer: PeerStatus) -> tuple[str, str, str, str]:
    return (
        peer.site,
        cells.Cell(peer.state).human_readable(),
        cells.Cell(peer.rtt_ms, cells.milliseconds).human_readable(),
        cells.Cell(peer.last_sync_seconds_ago, cells.age).human_readable(),
    )
