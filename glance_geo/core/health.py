# SPDX-License-Identifier: Apache-2.0
"""The health of a site, judged by its agent's status, for monitoring."""

from collections.abc import Iterator, Mapping, Sequence
from enum import IntEnum, StrEnum
from typing import Any, NamedTuple

from glance_geo.core import units
from glance_geo.core.images.progress import State

_LITTLE = 64 * 1024 * 1024

EXPIRY_DAYS = 30
"""A certificate that ends within so many days is reported."""


CLOCK_SECONDS = 60
"""Clocks that differ by more are reported: certificates, revocations and the
order of lists go by them."""


class Level(IntEnum):
    """The exit codes that monitoring systems know."""

    OK = 0
    WARNING = 1
    CRITICAL = 2


class Readiness(StrEnum):
    """Whether a node should get requests."""

    READY = 'ready'
    DEGRADED = 'degraded'
    """Something needs attention, and the node does its local work."""
    FAILING = 'failing'


class Finding(NamedTuple):
    """One thing that is not as it should be, in a few words.

    :ivar disables: it keeps the node from its local work. No cut link does
        (P3), and no damage to single images
    """

    level: Level
    text: str
    disables: bool = False


def findings(status: Mapping[str, Any]) -> list[Finding]:
    """Return the findings that an operator should know, the worst first.

    :param status: what the agent's ``/status`` answers
    """
    found = [
        *_metadata(status),
        *_nodes(status),
        *_links(status),
        *_certificates(status),
        *_copies(status),
        *_bits(status),
    ]
    return sorted(found, key=lambda each: (-each.level, not each.disables))


def readiness(found: Sequence[Finding]) -> Readiness:
    """Return what a node's findings mean to a load balancer."""
    if any(each.disables for each in found):
        return Readiness.FAILING
    return Readiness.DEGRADED if found else Readiness.READY


def summary(
    status: Mapping[str, Any], warnings: Sequence[str] = ()
) -> tuple[Level, str]:
    """Return the worst level, and one line that says all.

    :param warnings: findings that do not come from the agent's status
    """
    found = findings(status)
    found += (Finding(Level.WARNING, text) for text in warnings)
    if found:
        return found[0].level, '; '.join(each.text for each in found)
    peers = [peer for peer in status['peers'] if not peer['retired']]
    synced = [
        peer['last_sync_seconds_ago']
        for peer in peers
        if peer['last_sync_seconds_ago'] is not None
    ]
    text = f'site {status["site"]}, {len(peers)} peers reachable'
    return Level.OK, text + (
        f', all synced in the last {max(synced):.0f} s' if synced else ''
    )


def _metadata(status: Mapping[str, Any]) -> Iterator[Finding]:
    if status['stale_reason']:
        yield Finding(
            Level.CRITICAL,
            f'this site does not write: {status["stale_reason"]}',
            disables=True,
        )
    left = status.get('metadata_free_bytes')
    if left is not None and left < _LITTLE:
        yield Finding(
            Level.CRITICAL,
            f'the disk of the metadata has {units.size(left)} left',
            disables=True,
        )
    if status['site'] in status['retired']:
        yield Finding(Level.CRITICAL, 'this site is retired', disables=True)
    if status['unreadable']:
        yield Finding(
            Level.CRITICAL,
            f'{len(status["unreadable"])} records '
            f'can not be read ("glance-geo quarantine list")',
        )
    if invalid := status.get('invalid_records'):
        key, why = next(iter(invalid.items()))
        yield Finding(
            Level.WARNING,
            f'other sites reject {len(invalid)} records of this site, such as '
            f'{key} ({why}): correct or delete them',
        )
    if status['quarantined']:
        yield Finding(
            Level.WARNING,
            f'{len(status["quarantined"])} records '
            f'were set aside ("glance-geo quarantine list")',
        )


def _nodes(status: Mapping[str, Any]) -> Iterator[Finding]:
    for node, its in status.get('nodes', {}).items():
        if its['state'] == 'down':
            yield Finding(Level.WARNING, f'node {node} is down')
    for worker in status.get('workers', ()):
        if worker['name'] == 'nodes' and worker['error']:
            # Another agent runs under the name of this one, or of its site.
            yield Finding(Level.CRITICAL, worker['error'], disables=True)


def _links(status: Mapping[str, Any]) -> Iterator[Finding]:
    peers = [peer for peer in status['peers'] if not peer['retired']]
    away = [peer for peer in peers if peer['reachable'] is False]
    for peer in away:
        # Sites are made to work with some links cut, but not with all.
        by = peer.get('reached_by')
        yield Finding(
            Level.CRITICAL if len(away) == len(peers) > 1 else Level.WARNING,
            f'site {peer["site"]} is '
            + ('down' if peer.get('state') == 'down' else 'unreachable')
            + (f' from here, and site {by} reaches it' if by else ''),
        )
    paused = status.get('transfers', {}).get('paused')
    if paused:
        yield Finding(
            Level.WARNING,
            'transfers of images are paused ("glance-geo transfer list")',
        )
    for peer in peers:
        ahead = peer.get('clock_ahead_seconds') or 0
        if abs(ahead) > CLOCK_SECONDS:
            yield Finding(
                Level.WARNING,
                f'the clocks here and at site {peer["site"]} differ by '
                f'{abs(ahead)} s: it is {"ahead" if ahead > 0 else "behind"}',
            )
    # In a large cloud most sites are no partners, and may never be tried.
    waiting = [
        peer['site']
        for peer in peers
        if peer['reachable'] is None and peer.get('gossip_peer', True)
    ]
    if waiting:
        yield Finding(Level.WARNING, f'not tried yet: {", ".join(waiting)}')


def _certificates(status: Mapping[str, Any]) -> Iterator[Finding]:
    own = status['certificate']
    days = {
        status['site']: None if own is None else own['days_left'],
        **{
            peer['site']: peer['certificate_days_left']
            for peer in status['peers']
            if not peer['retired']
        },
    }
    for site, left in sorted(days.items()):
        if left is not None and left <= EXPIRY_DAYS:
            yield Finding(
                Level.CRITICAL if left < 0 else Level.WARNING,
                f'the certificate of site {site} '
                + ('has ended' if left < 0 else f'ends in {left} days')
                + f' ("glance-geo keys renew {site}")',
            )


def _copies(status: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield what lacks copies for so long that they are not just coming."""
    found = status.get('under_replicated', {})
    if not found.get('overdue'):
        return
    if found['unavailable']:
        yield Finding(
            Level.CRITICAL,
            f'{found["unavailable"]} images have no good copy at a site that '
            f'answers ("glance-geo status -f json")',
        )
    image, its = next(iter(found['oldest'].items()))
    yield Finding(
        Level.WARNING,
        f'{found["overdue"]} images have fewer good copies than they should, '
        f'as {image}: {its["healthy_replicas"]} of {its["required_replicas"]}, since '
        f'{its["since"]} ({its["reason"]})',
    )


def _bits(status: Mapping[str, Any]) -> Iterator[Finding]:
    if status['location_keys']['error']:
        yield Finding(Level.WARNING, status['location_keys']['error'])
    store = status['store']
    if store['error']:
        yield Finding(Level.CRITICAL, f'chunk store: {store["error"]}')
    if store['damaged']:
        yield Finding(
            Level.CRITICAL,
            f'{len(store["damaged"])} images have '
            f'damaged bits ("glance-geo store check --repair")',
        )
    for node, found in (status['ipfs'].get('nodes') or {}).items():
        if not found['reachable']:
            yield Finding(Level.CRITICAL, f'IPFS node {node} is unreachable')
    unfit = status.get('pulls', {}).get(State.DOES_NOT_FIT, 0)
    if unfit:
        yield Finding(
            Level.WARNING,
            f'{unfit} images that are wanted here do '
            f'not fit ("glance-geo status -f json")',
        )
    if status.get('pulls_failing'):
        yield Finding(
            Level.WARNING,
            f'{status["pulls_failing"]} images that are '
            f'wanted here can not be fetched ("glance-geo status -f json")',
        )
    if status.get('prefetches_late'):
        yield Finding(
            Level.WARNING,
            f'{status["prefetches_late"]} images will be here later than was asked for '
            f'("glance-geo prefetch list")',
        )
    if status['not_freed']:
        yield Finding(
            Level.WARNING,
            f'{len(status["not_freed"])} deleted '
            f'images could not be freed in their stores',
        )
    if status.get('not_materialized'):
        yield Finding(
            Level.WARNING,
            f'{len(status["not_materialized"])} images could not be copied '
            f"into this site's own stores",
        )
