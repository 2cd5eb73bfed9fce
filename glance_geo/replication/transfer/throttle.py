# SPDX-License-Identifier: Apache-2.0
"""Enforce the bandwidth limits and pauses of transfers with other sites.

This module adds locking, blocking waits, time-of-day schedules and counters to
the token buckets in ``core.transfer.token_bucket``.
"""

import datetime
import threading
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import trash
from glance_geo.core.records.record import Record
from glance_geo.core.status import (
    TrafficStatus,
    TransferPause,
    TransfersStatus,
)
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.core.transfer.token_bucket import Ticket, TokenBuckets
from glance_geo.replication.cluster import membership
from glance_geo.replication.rpc.local_messages import (
    PauseRequest,
    ResumeRequest,
)
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.tasks import Signal
from glance_geo.replication.transfer.stats import TransferTracker

STATE_KEY = 'paused'
"""The key of the pauses in the local state. The value maps ``site`` or
``image`` to a name, and the name to ``since`` (microseconds since 1970) and
``names`` (for an image, the IDs by which block requests refer to it)."""
ALL = ''
"""The site name that stands for all sites."""
NODE = ''
"""The site name that stands for the limit on all sites together."""
# Limits apply to the link, where headers take about 5% of each packet.
_PAYLOAD = 0.95
# A link counts as saturated for this long after a transfer had to wait for it.
_SATURATED_SECONDS = 5.0
FAILURES: dict[type[errors.GeoError], str] = {
    errors.Unreachable: 'unreachable',
    errors.PeerRefused: 'refused',
    errors.PeerMisbehaved: 'invalid',
    errors.ChunkCorrupt: 'invalid',
}
# How often to check whether another time window of a limit applies.
_REFRESH_SECONDS = 5.0


class Pauses:
    """This node's view of the sites and images with paused transfers.

    Pauses are stored in the site's local state in the metadata backend. They
    therefore survive a restart of the agent, and apply to all nodes of the
    site. A pause ends when its image is deleted or its site is retired.
    Thread-safe.

    :ivar changed: emitted when a pause has started or ended
    """

    def __init__(self, clock: Clock, records: SiteRecords):
        self.changed = Signal()
        self._clock = clock
        self._records = records
        self._local_state = records.local_state
        self._lock = threading.Lock()
        self._sites: frozenset[str] = frozenset()
        self._images: frozenset[str] = frozenset()
        self._pauses: dict[str, dict[str, dict[str, Any]]] = {}

    def reload(self) -> None:
        """Read the pauses from the metadata backend.

        :raises BackendUnavailable: the metadata backend cannot be read; the
            previously loaded pauses remain in effect
        """
        self._load(lambda: self._local_state.get(STATE_KEY))

    def prune(self) -> None:
        """Reload the pauses, and remove those of deleted images and retired
        sites.
        """
        self.reload()
        for pause in self.state():
            if self.is_removed(pause.kind, pause.name):
                self.resume(pause.kind, pause.name)

    def is_removed(self, kind: str, name: str) -> bool:
        """Return True if a record shows that an image is deleted or that a
        site is retired. A missing or unreadable record proves nothing.
        """
        return name != ALL and any(
            record.is_marker
            or trash.is_deleted(record)
            or (kind == 'site' and membership.retired(record))
            for record in self._records.states([f'{kind}/{name}'])
            if isinstance(record, Record)
        )

    def has(self, kind: str, name: str) -> bool:
        """Return True if a site or an image is paused individually."""
        return name in self._pauses.get(kind, {})

    def _load(self, read: Callable[[], dict[str, Any]]) -> None:
        # The lock keeps an older result from replacing a newer one.
        with self._lock:
            previous = self._sites, self._images
            self._pauses = pauses = read()
            self._sites = frozenset(pauses.get('site', {}))
            self._images = frozenset(
                name
                for entry in pauses.get('image', {}).values()
                for name in entry['names']
            )
            has_changed = previous != (self._sites, self._images)
        if has_changed:
            self.changed.emit()

    def check(self, site: str, image: str) -> None:
        """Check that chunks of ``image`` may be transferred to or from
        ``site``.

        :raises TransferPaused: an operator has paused the site or the image
        """
        if not (self._sites or self._images):
            return
        if self._sites & {site, ALL}:
            raise errors.TransferPaused(
                f'transfers with site {site} are paused: run "glance-geo '
                'transfer resume" at the site that paused them'
            )
        if image in self._images:
            raise errors.TransferPaused(
                'transfers of this image are paused: run "glance-geo '
                'transfer resume" at the site that paused them'
            )

    def pause(self, kind: str, name: str, names: Sequence[str] = ()) -> None:
        """Pause the transfers of a site or image, including running ones.
        Idempotent.

        :param kind: ``site`` or ``image``
        :param name: identifies the site or image; an empty site name means all
            sites
        :param names: for an image, the IDs by which block requests refer to it
        """
        entry = {'since': self._clock.time_us(), 'names': list(names)}
        self._change(
            lambda pauses: {
                **pauses,
                kind: {name: entry, **pauses.get(kind, {})},
            }
        )

    def resume(self, kind: str, name: str) -> None:
        """Remove the pause of one site or image. Idempotent.

        :param kind: ``site`` or ``image``
        """
        self._change(
            lambda pauses: {
                **pauses,
                kind: {
                    other_name: entry
                    for other_name, entry in pauses.get(kind, {}).items()
                    if other_name != name
                },
            }
        )

    def resume_all(self) -> None:
        """Remove the pauses of all sites and images."""
        self._change(lambda pauses: {})

    def _change(self, change: Any) -> None:
        self._load(lambda: self._local_state.change(STATE_KEY, change))

    def state(self) -> list[TransferPause]:
        """List the pauses, ordered by kind and name."""
        return [
            TransferPause(kind=kind, name=name, since=entry['since'])
            for kind, entries in sorted(self._pauses.items())
            for name, entry in sorted(entries.items())
        ]


class RateLimiter:
    """Limits and counts a node's inter-site traffic in one direction.
    Thread-safe.

    :param rates: the limit for each site name; the key ``NODE`` limits the
        total
    :ivar pauses: the sites and images whose transfers are paused
    """

    def __init__(
        self, clock: Clock, pauses: Pauses, rates: Mapping[str, RateSchedule]
    ):
        self.pauses = pauses
        self._clock = clock
        self._lock = threading.Lock()
        self._buckets = TokenBuckets()
        self._rates = rates
        self._current_limits: dict[str, float] = {}
        self._next_refresh_at = float('-inf')
        self._stopped = threading.Event()
        # For each site, the last time that a transfer waited for its limit.
        self._saturated_at: dict[str, float] = {}
        # For each site, the image whose replica download waits for its limit,
        # and the last time that it waited.
        self._throttled_replicas: dict[str, tuple[str, float]] = {}
        self._transferred: Counter[tuple[str, Priority]] = Counter()
        self._waited = dict.fromkeys(Priority, 0.0)
        self._failures: Counter[tuple[str, str]] = Counter()

    def set_limits(self, rates: Mapping[str, RateSchedule]) -> None:
        """Replace the bandwidth limits, with immediate effect.

        :param rates: the limit for each site name; the key ``NODE`` limits the
            total
        """
        with self._lock:
            self._rates = rates
            self._next_refresh_at = float('-inf')
            self._refresh_limits(self._clock.monotonic())

    def _refresh_limits(self, now: float) -> None:
        if now < self._next_refresh_at:
            return
        self._next_refresh_at = now + _REFRESH_SECONDS
        local_time = datetime.datetime.fromtimestamp(self._clock.time())
        minute = local_time.hour * 60 + local_time.minute
        limits = {
            name: rate
            for name, schedule in self._rates.items()
            if (rate := schedule.at(minute)) is not None
        }
        if limits != self._current_limits:
            self._current_limits = limits
            self._buckets.set(
                {name: rate * _PAYLOAD for name, rate in limits.items()}, now
            )

    def current_limit(self, site: str) -> float | None:
        """Return the lowest limit for a site in bytes per second, or None."""
        with self._lock:
            self._refresh_limits(self._clock.monotonic())
            limits = map(self._current_limits.get, (NODE, site))
            return min(filter(None, limits), default=None)

    def create_ticket(
        self, site: str, priority: Priority, image: str = ''
    ) -> Ticket:
        """Create the ticket with which a transfer to or from a site requests
        bandwidth.

        Pass the ticket to ``release`` when the transfer ends.
        """
        return Ticket(priority, (NODE, site), image)

    def try_acquire(self, ticket: Ticket, nbytes: int) -> tuple[int, float]:
        """Request bandwidth for a transfer without blocking.

        :param ticket: identifies the transfer, its peer site and its priority
        :returns: (bytes granted, 0), or (0, seconds until the caller should
            retry)
        """
        with self._lock:
            now = self._clock.monotonic()
            self._refresh_limits(now)
            granted = self._buckets.try_acquire(ticket, nbytes, now)
            if granted:
                return granted, 0.0
            seconds, rate = self._buckets.retry_delay(ticket)
            self._saturated_at[rate] = now
            if (
                rate != NODE
                and ticket.priority is Priority.PLACEMENT
                and self._saturating_image(rate, now) in (None, ticket.image)
            ):
                self._throttled_replicas[rate] = ticket.image, now
        return 0, seconds

    def _saturating_image(self, site: str, now: float) -> str | None:
        image, last = self._throttled_replicas.get(site, ('', float('-inf')))
        return image if now - last < _SATURATED_SECONDS else None

    def is_saturated(self, site: str) -> bool:
        """Return True if a transfer waited for the site's bandwidth limit in
        the last 5 s.
        """
        with self._lock:
            last = self._saturated_at.get(site, float('-inf'))
            return self._clock.monotonic() - last < _SATURATED_SECONDS

    def saturating_images(self) -> dict[str, str]:
        """Return site name -> ID of the image whose replica download uses up
        the site's bandwidth limit.
        """
        with self._lock:
            now = self._clock.monotonic()
            return {
                site: image
                for site in self._throttled_replicas
                if (image := self._saturating_image(site, now)) is not None
            }

    def end_replica_download(self, image: str) -> None:
        """Record that an image's replica download has ended.

        Downloads that were deferred because it saturated a link can then
        start.
        """
        with self._lock:
            self._throttled_replicas = {
                site: entry
                for site, entry in self._throttled_replicas.items()
                if entry[0] != image
            }

    def acquire(
        self, ticket: Ticket, nbytes: int, check_cancelled: Callable[[], None]
    ) -> int:
        """Block until the rate limiter grants bandwidth.

        :param check_cancelled: called before each attempt; raises to abort the
            wait
        :returns: bytes granted, at most ``nbytes``
        :raises Unreachable: the agent is shutting down
        """
        while True:
            check_cancelled()
            granted, seconds = self.try_acquire(ticket, nbytes)
            if granted:
                return granted
            self.record_wait(ticket, seconds)
            if self._clock.wait(self._stopped, seconds):
                raise errors.Unreachable(
                    'the transfer was aborted because this agent is '
                    'shutting down'
                )

    def record_wait(self, ticket: Ticket, seconds: float) -> None:
        """Add to the statistics the seconds that a transfer waits for
        bandwidth.
        """
        with self._lock:
            self._waited[ticket.priority] += seconds

    def record_bytes(self, ticket: Ticket, size: int, granted: int) -> None:
        """Account for the bytes that a transfer actually sent or received.

        The bytes are added to the statistics. Bandwidth is granted in advance,
        so any excess is charged to the bandwidth limits, and any unused amount
        is refunded.

        :param ticket: identifies the transfer, its peer site and its priority
        :param size: bytes actually transferred
        :param granted: bytes that the limiter had granted for them
        """
        with self._lock:
            self._transferred[ticket.rates[-1], ticket.priority] += size
            self._buckets.adjust(ticket, size - granted)

    def record_failure(self, site: str, error: errors.GeoError) -> None:
        """Count a failed request to a site, by the type of error.

        Paused transfers and local errors are not counted.
        """
        reason = next(
            (
                text
                for kind, text in FAILURES.items()
                if isinstance(error, kind)
            ),
            None,
        )
        if reason is not None and not isinstance(error, errors.TransferPaused):
            with self._lock:
                self._failures[site, reason] += 1

    def release(self, ticket: Ticket) -> None:
        """Remove a finished transfer from the rate limiter.

        Bandwidth that was reserved for the transfer, but not yet taken by it,
        becomes available to other transfers.

        :param ticket: the handle with which the transfer requested bandwidth
        """
        with self._lock:
            self._buckets.release(ticket)

    def stop(self) -> None:
        """Abort all current and future waits for bandwidth, at shutdown."""
        self._stopped.set()

    def state(self, retired: Collection[str] = ()) -> TrafficStatus:
        """Return the current limits and the traffic counters for the status
        report.

        The limits are in bytes per second. The counters cover bytes and
        failures by site, and waiting transfers and waiting time by priority.

        :param retired: the sites to omit. Their bytes are listed under
            ``ALL``, so that the total does not shrink.
        """
        with self._lock:
            self._refresh_limits(self._clock.monotonic())
            waiting = Counter(
                ticket.priority.label for ticket in self._buckets.waiting
            )
            sizes = Counter[tuple[str, str]]()
            for (site, priority), size in self._transferred.items():
                sizes[ALL if site in retired else site, priority.label] += size
            return TrafficStatus(
                rate_limits={
                    site: rate
                    for site, rate in self._current_limits.items()
                    if site not in retired
                },
                bytes=_by_site(sizes, retired),
                failures=_by_site(self._failures, retired),
                waiting=dict(waiting),
                waited_seconds={
                    priority.label: round(seconds, 1)
                    for priority, seconds in self._waited.items()
                    if seconds
                },
            )


def _by_site(
    counts: Mapping[tuple[str, str], int], omitted: Collection[str]
) -> dict[str, dict[str, int]]:
    by_site: dict[str, dict[str, int]] = {}
    for (site, label), count in sorted(counts.items()):
        if site not in omitted:
            by_site.setdefault(site, {})[label] = count
    return by_site


class Traffic:
    """The bandwidth limits, paused transfers and traffic statistics of one
    node.

    Incoming and outgoing traffic have separate limiters, because links are
    full duplex. Traffic within a site is not limited.

    :param notify_nodes: asks the other nodes of the site to reload the pauses
    :param total_rate: the limit for all other sites together
    :param site_rates: the limit for each site, by name
    :ivar incoming: the rate limiter for received chunks
    :ivar outgoing: the rate limiter for sent chunks
    :ivar tracker: download statistics for each image
    :ivar retired: the retired sites, which the status omits
    """

    def __init__(
        self,
        clock: Clock,
        records: SiteRecords,
        notify_nodes: Callable[[], object],
        total_rate: RateSchedule,
        site_rates: Mapping[str, RateSchedule],
    ):
        self._notify_nodes = notify_nodes
        self.pauses = Pauses(clock, records)
        self.retired: frozenset[str] = frozenset()
        rates = {NODE: total_rate, **site_rates}
        self.incoming = RateLimiter(clock, self.pauses, rates)
        self.outgoing = RateLimiter(clock, self.pauses, rates)
        self.tracker = TransferTracker(clock)

    def set_limits(
        self, node: RateSchedule, sites: Mapping[str, RateSchedule]
    ) -> None:
        """Replace the bandwidth limits, which apply separately to each
        direction.

        :param node: the limit for all other sites together
        :param sites: the limit for each site, by name
        """
        for limiter in (self.incoming, self.outgoing):
            limiter.set_limits({NODE: node, **sites})

    def stop(self) -> None:
        """Abort the downloads that are waiting for bandwidth, at shutdown."""
        self.incoming.stop()

    # -- handlers for operator commands -----------------------------------
    def pause(self, request: PauseRequest) -> TransfersStatus:
        """Pause the transfers of an image or peer site on all local nodes.

        :param request: ``kind`` is ``site`` or ``image``, and ``name``
            identifies it (an empty site name means all sites). For an image,
            ``names`` lists the IDs by which block requests refer to it.
        :returns: the paused transfers, bandwidth limits and traffic counters
        """
        self.pauses.pause(request.kind, request.name, request.names)
        self._notify_nodes()
        return self.state()

    def resume(self, request: ResumeRequest) -> TransfersStatus:
        """Resume transfers on all nodes of the site, and return the new
        traffic state.

        :param request: the ``kind`` and ``name`` of one pause; empty to resume
            all
        :raises ConfigurationInvalid: the site or image is not paused
            individually, and has not been retired or deleted
        """
        kind, name = request.kind, request.name
        self.pauses.reload()
        if kind is None:
            self.pauses.resume_all()
        elif self.pauses.has(kind, name):
            self.pauses.resume(kind, name)
        elif not self.pauses.is_removed(kind, name):
            raise errors.ConfigurationInvalid(
                f'{kind} {name} is not paused individually: "glance-geo '
                'transfer list" shows what is paused'
            )
        self._notify_nodes()
        return self.state()

    def state(self) -> TransfersStatus:
        """Return the paused transfers, and the limits and counters of each
        direction.
        """
        return TransfersStatus(
            self.pauses.state(),
            self.incoming.state(self.retired),
            self.outgoing.state(self.retired),
        )
