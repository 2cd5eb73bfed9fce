# SPDX-License-Identifier: Apache-2.0
"""Health checks for monitoring systems and load balancers.

The functions examine the status of a node's agent, and report each
problem with a severity and a short message. The service works if four
questions have good answers (``Question``). The remaining checks report
problems that need attention before they affect the service.
"""

import itertools
from collections.abc import Collection, Iterator, Sequence
from enum import IntEnum, StrEnum
from typing import NamedTuple

from glance_geo.core import units
from glance_geo.core.placement.capacity import Capacity
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.core.status import CHUNK_STORE, AgentStatus, PeerStatus

_MIN_FREE_BYTES = 64 * 1024 * 1024
# The tasks without which a node neither downloads nor reports replicas.
_REPLICA_TASKS = ('watcher', 'replicas', 'replicas-poll', 'placement')

EXPIRY_DAYS = 30
"""Certificates that expire within this many days are reported."""


CLOCK_SECONDS = 60
"""Clock differences above this many seconds are reported, because certificate
validity, revocations and the order of listings depend on the clock.
"""


class Level(IntEnum):
    """The severity of a problem. The values are the exit codes of
    Nagios-compatible checks.
    """

    OK = 0
    WARNING = 1
    CRITICAL = 2


class Readiness(StrEnum):
    """Whether a load balancer should send requests to a node."""

    READY = 'ready'
    DEGRADED = 'degraded'
    """The node serves local requests, but a problem needs attention."""
    FAILING = 'failing'


class Question(StrEnum):
    """The questions that define whether a node provides its service.

    The fourth, "Is this the right disk?", needs no member. A node with the
    wrong disk refuses to start, and a disk that changes later fails the test
    writes.
    """

    WRITABLE = 'Can this node write?'
    READABLE = 'Can every active image be read?'
    REPLICATING = 'Do writes leave this site, and arrive?'


class HealthFinding(NamedTuple):
    """One problem that a health check has found.

    :ivar text: a short description for operators
    :ivar disables: the problem prevents the node from serving local requests;
        this is never true for a failed link or for damage to individual images
    """

    level: Level
    text: str
    disables: bool = False


def answer_questions(
    status: AgentStatus,
) -> dict[Question, list[HealthFinding]]:
    """Return the problems that make each answer bad; none if it is good."""
    return {
        Question.WRITABLE: [*_check_writes(status), *_check_metadata(status)],
        Question.READABLE: [*_check_availability(status)],
        Question.REPLICATING: [
            *_check_backlogs(status),
            *_check_links(status),
        ],
    }


def find_problems(status: AgentStatus) -> list[HealthFinding]:
    """Return the problems in an agent's status, the most severe first."""
    problems = [
        *itertools.chain.from_iterable(answer_questions(status).values()),
        *_check_records(status),
        *_check_nodes(status),
        *_check_transfers(status),
        *_check_clocks(status),
        *_check_certificates(status),
        *_check_replicas(status),
        *_check_deletions(status),
        *_check_image_data(status),
    ]
    return sorted(
        problems, key=lambda problem: (-problem.level, not problem.disables)
    )


def readiness(problems: Sequence[HealthFinding]) -> Readiness:
    """Return a node's readiness for a load balancer, given the problems that
    the health checks found.
    """
    if any(problem.disables for problem in problems):
        return Readiness.FAILING
    return Readiness.DEGRADED if problems else Readiness.READY


def summary(
    status: AgentStatus, warnings: Sequence[str] = ()
) -> tuple[Level, str]:
    """Return the highest severity and a one-line summary of a site's health.

    :param warnings: additional warnings from other sources
    """
    problems = find_problems(status)
    problems += (HealthFinding(Level.WARNING, text) for text in warnings)
    if problems:
        return problems[0].level, '; '.join(
            problem.text for problem in problems
        )
    peers = [peer for peer in status.active_peers if not peer.relayed]
    synced = [
        peer.last_sync_seconds_ago
        for peer in peers
        if peer.last_sync_seconds_ago is not None
    ]
    text = f'site {status.site}, {len(peers)} peers reachable'
    if synced:
        text += f', all synced in the last {max(synced):.0f} s'
    relayed = [peer for peer in status.active_peers if peer.relayed]
    if relayed:
        text += f'; {_describe_unreachable(relayed[0])}'
    if len(relayed) > 1:
        text += f'; {len(relayed)} sites are reached through core sites'
    return Level.OK, text


def _check_writes(status: AgentStatus) -> Iterator[HealthFinding]:
    for store, reason in status.write_errors.items():
        yield HealthFinding(
            Level.CRITICAL,
            f'this node cannot write to its {store}: {reason}',
            disables=True,
        )
    store_status = status.store
    limit, used = store_status.limit_bytes, store_status.used_bytes
    if limit and used and used > limit:
        yield HealthFinding(
            Level.WARNING,
            'the chunk store has reached geo_store_size_limit: delete images '
            'or raise the limit',
        )


def _check_metadata(status: AgentStatus) -> Iterator[HealthFinding]:
    if status.stale_reason:
        yield HealthFinding(
            Level.CRITICAL,
            f'this site is rejecting metadata writes: {status.stale_reason}',
            disables=True,
        )
    free_bytes = status.metadata_free_bytes
    if free_bytes is not None and free_bytes < _MIN_FREE_BYTES:
        yield HealthFinding(
            Level.CRITICAL,
            f'the metadata disk has only {units.size(free_bytes)} of '
            'free space',
            disables=True,
        )
    if status.site in status.retired:
        yield HealthFinding(
            Level.CRITICAL, 'this site is retired', disables=True
        )


def _check_records(status: AgentStatus) -> Iterator[HealthFinding]:
    if status.unreadable:
        yield HealthFinding(
            Level.CRITICAL,
            f'{len(status.unreadable)} metadata records cannot be read '
            '(see "glance-geo quarantine list")',
        )
    if invalid := status.invalid_records:
        key, reason = next(iter(invalid.items()))
        yield HealthFinding(
            Level.WARNING,
            f'other sites reject {len(invalid)} records of this site as '
            f'invalid, such as {key} ({reason}): correct or '
            'delete them',
        )
    if status.quarantined:
        yield HealthFinding(
            Level.WARNING,
            f'{len(status.quarantined)} metadata records are quarantined '
            '(see "glance-geo quarantine list")',
        )


def _check_nodes(status: AgentStatus) -> Iterator[HealthFinding]:
    for node, node_status in status.nodes.items():
        if node_status.state == 'down':
            yield HealthFinding(Level.WARNING, f'node {node} is down')
    for worker in status.workers:
        if worker.name == 'nodes' and worker.error:
            # Another agent is running under this node's or this site's name.
            yield HealthFinding(Level.CRITICAL, worker.error, disables=True)
        if worker.name in _REPLICA_TASKS and worker.error:
            yield HealthFinding(
                Level.WARNING,
                'the agent cannot keep its replicas up to date: '
                f'{worker.error}',
            )


def _check_availability(status: AgentStatus) -> Iterator[HealthFinding]:
    if count := status.under_replicated.unavailable:
        yield HealthFinding(
            Level.CRITICAL,
            f'{count} images have no healthy replica at '
            'any reachable site (see "glance-geo image list --unavailable")',
        )


def _check_backlogs(status: AgentStatus) -> Iterator[HealthFinding]:
    outgoing = status.stalled_writes.outgoing
    if outgoing:
        # Writes that no other site has would be lost with this site.
        has_left = any(
            peer.gossip_peer and peer.reachable and peer.site not in outgoing
            for peer in status.active_peers
        )
        yield HealthFinding(
            Level.WARNING if has_left else Level.CRITICAL,
            f'{max(outgoing.values())} metadata writes of this site are not '
            f'reaching {_name_sites(outgoing)}: check that other sites can '
            'connect to this site (see "glance-geo link list")',
        )
    if incoming := status.stalled_writes.incoming:
        yield HealthFinding(
            Level.WARNING,
            f'{max(incoming.values())} metadata writes are not arriving from '
            f'{_name_sites(incoming)}: check that this site can connect to '
            'other sites (see "glance-geo link list")',
        )


def _name_sites(sites: Collection[str]) -> str:
    others = f' and {len(sites) - 1} more' if len(sites) > 1 else ''
    return f'site {min(sites)}{others}'


def _describe_unreachable(peer: PeerStatus) -> str:
    state = 'down' if peer.state == 'down' else 'unreachable'
    return f'site {peer.site} is {state}' + (
        f' from this site, but reachable from site {peer.reached_by}'
        if peer.reached_by
        else ''
    )


def _check_links(status: AgentStatus) -> Iterator[HealthFinding]:
    # A core site passes on both metadata and image data, so a site that it
    # reaches needs no direct link.
    peers = [peer for peer in status.active_peers if not peer.relayed]
    unreachable = [peer for peer in peers if peer.reachable is False]
    for peer in unreachable:
        # A site is designed to tolerate some failed links, but not the failure
        # of all.
        yield HealthFinding(
            Level.CRITICAL
            if len(unreachable) == len(peers) > 1
            else Level.WARNING,
            _describe_unreachable(peer),
        )
    # In a large cluster, most sites are not gossip peers and may never be
    # contacted.
    uncontacted = [
        peer.site
        for peer in peers
        if peer.reachable is None and peer.gossip_peer
    ]
    if uncontacted:
        yield HealthFinding(
            Level.WARNING, f'sites not contacted yet: {", ".join(uncontacted)}'
        )
    # An untrusted site has no link that could fail, but tombstones still wait
    # for it.
    if status.untrusted_sites:
        yield HealthFinding(
            Level.WARNING,
            f'this site does not trust {_name_sites(status.untrusted_sites)}: '
            'list each site in [glance_geo] peers at a core site, or retire '
            'it (see "glance-geo site list")',
        )


def _check_transfers(status: AgentStatus) -> Iterator[HealthFinding]:
    if status.transfers.paused:
        yield HealthFinding(
            Level.WARNING,
            'image transfers are paused (see "glance-geo transfer list")',
        )


def _check_clocks(status: AgentStatus) -> Iterator[HealthFinding]:
    for peer in status.active_peers:
        ahead = peer.clock_ahead_seconds or 0
        if abs(ahead) > CLOCK_SECONDS:
            yield HealthFinding(
                Level.WARNING,
                f'the clock of site {peer.site} is {abs(ahead)} s '
                f'{"ahead of" if ahead > 0 else "behind"} the local clock',
            )


def _check_certificates(status: AgentStatus) -> Iterator[HealthFinding]:
    certificate = status.certificate
    if certificate and certificate.ca_needs_backup:
        yield HealthFinding(
            Level.WARNING,
            'the certificate authority (CA) on this host has never been '
            'backed up (run "glance-geo ca backup")',
        )
    days = {
        status.site: None if certificate is None else certificate.days_left,
        **{
            peer.site: peer.certificate_days_left
            for peer in status.active_peers
        },
    }
    for site, days_left in sorted(days.items()):
        if days_left is not None and days_left <= EXPIRY_DAYS:
            yield HealthFinding(
                Level.CRITICAL if days_left < 0 else Level.WARNING,
                f'the certificate of site {site} '
                + (
                    'has expired'
                    if days_left < 0
                    else f'expires in {days_left} days'
                )
                + f' (run "glance-geo keys renew {site}")',
            )


def _check_replicas(status: AgentStatus) -> Iterator[HealthFinding]:
    """Report images that have been under-replicated for longer than a normal
    repair takes.
    """
    under_replicated = status.under_replicated
    if not under_replicated.overdue:
        return
    image, oldest = next(iter(under_replicated.oldest.items()))
    yield HealthFinding(
        Level.WARNING,
        f'{under_replicated.overdue} images are under-replicated, for '
        'example '
        f'{image}: {oldest.healthy_replicas} of '
        f'{oldest.required_replicas} '
        f'replicas, since {oldest.since} ({oldest.reason})',
    )


def _check_deletions(status: AgentStatus) -> Iterator[HealthFinding]:
    store = status.store
    used, free = store.used_bytes or 0, store.free_bytes or 0
    if (
        status.trash.stored_bytes
        and Capacity(
            used, used + free, store.reserve_bytes or 0
        ).is_under_pressure
        and (status.evicted.blocked or not store.evictable_bytes)
    ):
        yield HealthFinding(
            Level.WARNING,
            'the chunk store is nearly full and no replica can be evicted, so '
            'an upload may purge deleted images early (see "glance-geo trash '
            'list")',
        )
    for site, count in status.trash.mass_deletions.items():
        yield HealthFinding(
            Level.WARNING,
            f'site {site} deleted {count} images in the last hour (see '
            '"glance-geo trash list")',
        )


def _check_image_data(status: AgentStatus) -> Iterator[HealthFinding]:
    if status.location_keys.error:
        yield HealthFinding(Level.WARNING, status.location_keys.error)
    store = status.store
    if store.error and CHUNK_STORE not in status.write_errors:
        yield HealthFinding(Level.CRITICAL, f'chunk store: {store.error}')
    if store.damaged:
        yield HealthFinding(
            Level.CRITICAL,
            f'{len(store.damaged)} images have damaged data (run '
            '"glance-geo store check --repair")',
        )
    for node, node_status in (status.ipfs.nodes or {}).items():
        if not node_status.reachable:
            yield HealthFinding(
                Level.CRITICAL, f'IPFS node {node} is unreachable'
            )
    too_large = status.pulls.get(ReplicaState.DOES_NOT_FIT, 0)
    if too_large:
        yield HealthFinding(
            Level.WARNING,
            f'{too_large} images that are required at this site do not fit '
            'in the free space (see "glance-geo transfer list --failed")',
        )
    if status.pulls_failing:
        yield HealthFinding(
            Level.WARNING,
            f'{status.pulls_failing} images that are required at this '
            'site cannot be downloaded (see "glance-geo transfer list '
            '--failed")',
        )
    if status.prefetches_late:
        yield HealthFinding(
            Level.WARNING,
            f'{status.prefetches_late} images will miss their prefetch '
            'deadline (see "glance-geo prefetch list")',
        )
    if status.not_freed:
        yield HealthFinding(
            Level.WARNING,
            f'the data of {len(status.not_freed)} deleted images could '
            'not be removed from their stores (see "glance-geo status '
            '--long")',
        )
    if status.not_materialized:
        yield HealthFinding(
            Level.WARNING,
            f'{len(status.not_materialized)} images could not be copied '
            'into a site-local store (see "glance-geo status --long")',
        )
