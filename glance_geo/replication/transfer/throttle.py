# SPDX-License-Identifier: Apache-2.0
"""Enforce the bandwidth limits and pauses of transfers with other sites.

This module adds locking, blocking waits, time-of-day schedules and counters to
the token buckets in ``core.transfer.token_bucket``.
"""

import contextlib
import dataclasses
import datetime
import math
import threading
from collections import Counter
from collections.abc import (
    Callable,
    Generator,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, TypeVar

from glance_geo.core import errors
from glance_geo.core.images.chunker import AVERAGE
from glance_geo.core.images.compression import Payload
from glance_geo.core.interfaces.records import LocalState
from glance_geo.core.interfaces.sources import (
    Batches,
    ChunkProvider,
    batches_of,
)
from glance_geo.core.status import (
    TrafficStatus,
    TransferPause,
    TransfersStatus,
)
from glance_geo.core.transfer.encoding import (
    EncodingMode,
    EncodingName,
    LinkPolicy,
)
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.core.transfer.requests import (
    Comparison,
    ComparisonRequest,
    FirstRequest,
    PositionedNames,
)
from glance_geo.core.transfer.token_bucket import Ticket, TokenBuckets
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
``names`` (for an image, the IDs by which chunk requests refer to it)."""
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
}
# How often to check whether another time window of a limit applies.
_REFRESH_SECONDS = 5.0
# Maximum wait for bandwidth when the caller can switch to another provider or
# to other chunks.
_ACQUIRE_TIMEOUT_SECONDS = 2.0


class Pauses:
    """This node's view of the sites and images with paused transfers.

    Pauses are stored in the site's local state in the metadata backend. They
    therefore survive a restart of the agent, and apply to all nodes of the
    site. Thread-safe.

    :ivar changed: emitted when a pause has started or ended
    """

    def __init__(self, clock: Clock, local_state: LocalState):
        self.changed = Signal()
        self._clock = clock
        self._local_state = local_state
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
        :param names: for an image, the IDs by which chunk requests refer to it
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
        self,
        ticket: Ticket,
        nbytes: int,
        check_cancelled: Callable[[], None],
        timeout: float = float('inf'),
    ) -> int:
        """Block until the rate limiter grants bandwidth.

        :param check_cancelled: called before each attempt; raises to abort the
            wait
        :param timeout: maximum wait in seconds
        :returns: bytes granted, at most ``nbytes``; 0 after a timeout
        :raises Unreachable: the agent is shutting down
        """
        deadline = self._clock.monotonic() + timeout
        while True:
            check_cancelled()
            granted, seconds = self.try_acquire(ticket, nbytes)
            if granted or self._clock.monotonic() >= deadline:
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

    def state(self) -> TrafficStatus:
        """Return the current limits and the traffic counters for the status
        report.

        The limits are in bytes per second. The counters cover bytes and
        failures by site, and waiting transfers and waiting time by priority.
        """
        with self._lock:
            self._refresh_limits(self._clock.monotonic())
            waiting = Counter(
                ticket.priority.label for ticket in self._buckets.waiting
            )
            return TrafficStatus(
                rate_limits=dict(self._current_limits),
                bytes=_by_site(
                    {
                        (site, priority.label): size
                        for (site, priority), size in self._transferred.items()
                    }
                ),
                failures=_by_site(self._failures),
                waiting=dict(waiting),
                waited_seconds={
                    priority.label: round(seconds, 1)
                    for priority, seconds in self._waited.items()
                    if seconds
                },
            )


def _by_site(
    counts: Mapping[tuple[str, str], int],
) -> dict[str, dict[str, int]]:
    by_site: dict[str, dict[str, int]] = {}
    for (site, label), count in sorted(counts.items()):
        by_site.setdefault(site, {})[label] = count
    return by_site


_Frame = TypeVar('_Frame', bound=Payload)


class _MeteredBatches(Batches[_Frame]):
    def __init__(self, batches: Iterator[Sequence[_Frame]]):
        self._batches = batches

    def batches(self) -> Iterator[Sequence[_Frame]]:
        return self._batches


class _Exchange(NamedTuple):
    """One call to a ``MeteredProvider``.

    :ivar ticket: None if no bandwidth limit applies
    """

    image: str
    manifest: bytes
    priority: Priority
    ticket: Ticket | None


class MeteredProvider:
    """Wraps a chunk provider to count its traffic, and to enforce bandwidth
    limits and pauses.

    Each request asks only for as many chunks as the rate limiter has granted.
    A transfer that waits for bandwidth therefore holds no connection, and no
    thread on the other node. If a response is larger than the grant, it is
    read more slowly, and TCP flow control throttles the sender.

    :param site: the provider's site, which selects the bandwidth limit; None
        if the provider is exempt from limits and pauses
    :param mode: the operator's choice of encoding
    """

    def __init__(
        self,
        provider: ChunkProvider,
        site: str | None,
        limiter: RateLimiter,
        tracker: TransferTracker,
        mode: EncodingMode = EncodingMode.AUTO,
    ):
        self._mode = mode
        self._provider = provider
        self._site = site
        self._limiter = limiter
        self._tracker = tracker

    @property
    def label(self) -> str:
        return self._provider.label

    @contextlib.contextmanager
    def chunks(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        priority: Priority = Priority.READ,
    ) -> Iterator[Iterable[Payload]]:
        """Download chunks from the provider within the bandwidth limits.

        :param names: hashes of the chunks
        :returns: a context manager that yields the chunks' contents in the
            order of ``names``, with b'' for a chunk that was not sent
        :raises TransferPaused: an operator has paused this image or site
        """
        with self._open(image, manifest, priority) as exchange:
            batches = (
                self._scheduled_frames(exchange, names)
                if isinstance(names, PositionedNames)
                else self._all_frames(exchange, names)
            )
            with contextlib.closing(batches):
                yield _MeteredBatches(batches)

    @contextlib.contextmanager
    def first_request(
        self, request: FirstRequest
    ) -> Iterator[Iterable[bytes]]:
        """Start reading an image in one round trip, within bandwidth limits.

        :param request: identifies the image and the byte range to read
        :returns: a context manager that yields the pieces of the manifest that
            the read needs first, followed by the first chunks
        """
        with self._open(
            request.image, request.manifest, request.priority
        ) as exchange:
            granted = self._acquire(exchange, (request.limit + 2) * AVERAGE)
            with self._receive(
                exchange, self._provider.first_request(request), granted
            ) as batches:
                yield _MeteredBatches(batches)

    def compare(self, request: ComparisonRequest) -> Comparison:
        """Ask for delta bases, and charge the response to the limits."""
        with self._open(
            request.image, request.manifest, request.priority
        ) as exchange:
            self._check_paused(exchange)
            comparison = self._provider.compare(request)
            if exchange.ticket is not None:
                self._limiter.record_bytes(exchange.ticket, comparison.size, 0)
            return comparison

    @contextlib.contextmanager
    def _open(
        self, image: str, manifest: bytes, priority: Priority
    ) -> Iterator[_Exchange]:
        """Hold a ticket of the rate limiter, and count a failure of the
        enclosed block.
        """
        if self._site is None:
            yield _Exchange(image, manifest, priority, None)
            return
        ticket = self._limiter.create_ticket(self._site, priority, image)
        try:
            yield _Exchange(image, manifest, priority, ticket)
        except errors.GeoError as error:
            # Includes errors of the caller, which verifies the chunks.
            self._limiter.record_failure(self._site, error)
            raise
        finally:
            self._limiter.release(ticket)

    def _scheduled_frames(
        self, exchange: _Exchange, names: PositionedNames
    ) -> Generator[Sequence[Payload], None, None]:
        """Yield only the chunks that the bandwidth limit allows now.

        The scheduler requests the rest again, possibly from another provider.
        Returning early frees the thread for other requests.
        """
        self._check_paused(exchange)
        # A poll for new chunks names none, and needs almost no bandwidth.
        granted = nbytes = min(names.limit, len(names)) * AVERAGE
        if exchange.ticket is not None and nbytes:
            granted, _ = self._limiter.try_acquire(exchange.ticket, nbytes)
        if granted < nbytes:
            names.on_throttled()
            granted = granted or self._acquire(
                exchange, nbytes, _ACQUIRE_TIMEOUT_SECONDS
            )
            if not granted:
                return
        limit = min(names.limit, max(1, granted // AVERAGE))
        request: Sequence[bytes] = (
            names[:limit]
            if names.is_by_name
            else dataclasses.replace(names, limit=limit, policy=self._policy())
        )
        received = 0
        # Empty frames are held back until a chunk follows: those after the
        # limit do not mean that the provider lacks the chunks.
        held: list[Payload] = []
        with self._request(exchange, request, granted) as batches:
            for batch in batches:
                sent = [at for at, data in enumerate(batch, len(held)) if data]
                held += batch
                if sent:
                    received += len(sent)
                    yield held[: sent[-1] + 1]
                    del held[: sent[-1] + 1]
            # Do this inside the block: the end of the response refers the
            # caller to other nodes for some of the skipped chunks.
            if held and received < limit:
                yield held

    def _policy(self) -> LinkPolicy:
        if self._site is None:
            return LinkPolicy()
        return LinkPolicy(self._mode, self._limiter.current_limit(self._site))

    def _all_frames(
        self, exchange: _Exchange, names: Sequence[bytes]
    ) -> Generator[Sequence[Payload], None, None]:
        """Yield all chunks, in as many requests as the limit requires."""
        while names:
            granted = self._acquire(exchange, len(names) * AVERAGE)
            batch = names[: max(1, granted // AVERAGE)]
            received = 0
            with self._request(exchange, batch, granted) as batches:
                for chunks in batches:
                    received += len(chunks)
                    yield chunks
            if received < len(batch):
                return
            names = names[len(batch) :]

    def _request(
        self, exchange: _Exchange, names: Sequence[bytes], granted: int
    ) -> AbstractContextManager[Iterator[Sequence[Payload]]]:
        response = self._provider.chunks(
            exchange.image, exchange.manifest, names, exchange.priority
        )
        return self._receive(exchange, response, granted)

    @contextlib.contextmanager
    def _receive(
        self,
        exchange: _Exchange,
        response: AbstractContextManager[Iterable[_Frame]],
        granted: int,
    ) -> Iterator[Iterator[Sequence[_Frame]]]:
        """Open a response, for which ``granted`` bytes are already granted."""
        source = self.label.removeprefix('site ').removeprefix('node ')
        with (
            self._tracker.track_request(
                exchange.image, exchange.manifest, source, exchange.priority
            ) as on_received,
            response as frames,
            contextlib.closing(
                self._meter(exchange, frames, granted, on_received)
            ) as metered,
        ):
            yield metered

    def _meter(
        self,
        exchange: _Exchange,
        frames: Iterable[_Frame],
        granted: int,
        on_received: Callable[[int, int, EncodingName | None], None],
    ) -> Generator[Sequence[_Frame], None, None]:
        """Count and yield the frames, waiting for more bandwidth when they
        exceed the grant.
        """
        size = 0

        def count(data_bytes: int) -> None:
            nonlocal size
            # Count the compressed size, if the provider reports it.
            added = getattr(frames, 'received', size + data_bytes) - size
            size += added
            on_received(added, data_bytes, getattr(frames, 'encoding', None))
            # A response can outlast the window in which monitoring computes
            # rates, so the link's counter cannot wait for its end.
            if exchange.ticket is not None:
                self._limiter.record_bytes(exchange.ticket, added, added)

        try:
            for batch in batches_of(frames):
                count(sum(map(len, batch)))
                self._check_paused(exchange)
                while size > granted:
                    granted += self._acquire(exchange, size - granted)
                yield batch
            count(0)
        finally:
            if exchange.ticket is not None:
                # Refund the unused part of the grant, or charge the excess.
                self._limiter.record_bytes(exchange.ticket, 0, granted - size)

    def _check_paused(self, exchange: _Exchange) -> None:
        if self._site is not None:
            self._limiter.pauses.check(self._site, exchange.image)

    def _acquire(
        self, exchange: _Exchange, nbytes: int, timeout: float = math.inf
    ) -> int:
        if exchange.ticket is None:
            return nbytes
        return self._limiter.acquire(
            exchange.ticket,
            nbytes,
            lambda: self._check_paused(exchange),
            timeout,
        )


class Traffic:
    """The bandwidth limits, paused transfers and traffic statistics of one
    node.

    Incoming and outgoing traffic have separate limiters, because links are
    full duplex.

    :param site: this node's site; traffic within the site is not limited
    :param notify_nodes: asks the other nodes of the site to reload the pauses
    :param total_rate: the limit for all other sites together
    :param site_rates: the limit for each site, by name
    :param encoding: the encoding of downloads from other sites
    :ivar incoming: the rate limiter for received chunks
    :ivar outgoing: the rate limiter for sent chunks
    :ivar tracker: download statistics for each image
    """

    def __init__(
        self,
        clock: Clock,
        site: str,
        local_state: LocalState,
        notify_nodes: Callable[[], object],
        total_rate: RateSchedule,
        site_rates: Mapping[str, RateSchedule],
        encoding: EncodingMode = EncodingMode.AUTO,
    ):
        self._encoding = encoding
        self._site = site
        self._notify_nodes = notify_nodes
        self.pauses = Pauses(clock, local_state)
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

    def limited(self, provider: ChunkProvider, site: str) -> ChunkProvider:
        """Wrap a provider at ``site`` to count its traffic and enforce limits
        and pauses.

        A provider at this node's own site is only counted.
        """
        if site == self._site:
            return MeteredProvider(provider, None, self.incoming, self.tracker)
        return MeteredProvider(
            provider, site, self.incoming, self.tracker, self._encoding
        )

    def reload_pauses(self) -> None:
        """Reload the paused transfers, which another node of the site may have
        changed.
        """
        self.pauses.reload()

    # -- handlers for operator commands -----------------------------------
    def pause(self, request: PauseRequest) -> TransfersStatus:
        """Pause the transfers of an image or peer site on all local nodes.

        :param request: ``kind`` is ``site`` or ``image``, and ``name``
            identifies it (an empty site name means all sites). For an image,
            ``names`` lists the IDs by which chunk requests refer to it.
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
        """
        if request.kind is not None:
            self.pauses.resume(request.kind, request.name)
        else:
            self.pauses.resume_all()
        self._notify_nodes()
        return self.state()

    def state(self) -> TransfersStatus:
        """Return the paused transfers, and the limits and counters of each
        direction.
        """
        return TransfersStatus(
            self.pauses.state(), self.incoming.state(), self.outgoing.state()
        )
