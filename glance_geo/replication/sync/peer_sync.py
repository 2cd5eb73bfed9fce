# SPDX-License-Identifier: Apache-2.0
"""Schedules the exchanges with one peer: change notifications, pulls, probes,
stability rounds and anti-entropy audits.

A change notification lists the writes that the sender has and the receiver
lacks. In a large cluster, several peers announce the same writes to each site.
The site pulls from one of them, and skips the other pulls if the writes have
arrived.
"""

import collections
import dataclasses
import functools
import logging
import math
import threading
from collections.abc import Callable, Mapping

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.failure_detector import GRACE_SECONDS
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context, includes, join
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.records.validation import is_key
from glance_geo.core.status import PeerStatus
from glance_geo.core.topology import incarnation_site
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peers import Peer, PeerTable
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import Signal
from glance_geo.replication.sync import attestation, gc
from glance_geo.replication.sync.anti_entropy import (
    AuditResult,
    PeerNotReady,
    RangeAudit,
    fetch,
)
from glance_geo.replication.sync.attestation import (
    Attestations,
    LatestWriteQuery,
)
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.pull import pull

LOG = logging.getLogger(__name__)

# Size limit of a notification. Above it, the notification does not list the
# writes, because receivers reject long ones.
_NAMED_BYTES = 900
_ENTRY_BYTES = 12
# Time that one peer has to deliver writes before another peer is asked.
_PULL_TIMEOUT_SECONDS = 1.0

# Number of audit steps between two pulls.
_AUDIT_STEPS = 8
# Delay before an audit is resumed with a peer that is still scanning.
_NOT_READY_SECONDS = 30.0

# Retry interval for a peer that is down.
_DOWN_SECONDS = 2.0
# Delay before received changes are announced to other peers. It batches
# notifications, and favours paths with few hops over paths with short links.
# Changes found without a notification wait twice as long.
_FORWARD_SECONDS = 0.2

_RETRY_BACKOFF = Backoff(60.0)
_RETRIED_RECORDS = 100
MAX_EXCHANGES = 16
"""Maximum number of simultaneous exchanges with responsive peers. The same
number applies separately to all other peers, which may block a thread until a
timeout.
"""


def writes_to_announce(
    local_vector: Context, *peer_vectors: Mapping[str, int] | None
) -> Context | None:
    """Return the writes to announce in a change notification to a peer.

    :param local_vector: this site's version vector
    :param peer_vectors: vectors that the peer is known to have; None values
        are ignored
    :returns: the entries of ``local_vector`` that are ahead of the peer, or
        None if they cannot be listed briefly, so that the peer must pull to
        find out
    """
    known_vectors = [vector for vector in peer_vectors if vector is not None]
    ahead = dict(local_vector)
    for vector in known_vectors:
        ahead = {
            name: number
            for name, number in ahead.items() - vector.items()
            if vector.get(name, 0) < number
        }
    # A backend without write numbers reports a timestamp, which belongs to no
    # incarnation.
    can_be_named = known_vectors and all(map(incarnation_site, ahead))
    length = sum(len(name.encode()) + _ENTRY_BYTES for name in ahead)
    return ahead if can_be_named and length <= _NAMED_BYTES else None


class PendingPulls:
    """Tracks the writes that are being pulled, to avoid requesting them from
    several peers at once. Thread-safe.

    A false notification can delay pulls that other notifications trigger, but
    not the periodic pulls.
    """

    def __init__(self, clock: Clock):
        self._clock = clock
        self._lock = threading.Lock()
        self._until: dict[str, tuple[int, float]] = {}

    def pause(self, wanted: Mapping[str, int]) -> float:
        """Return the seconds to wait before pulling some writes from a peer.

        Several peers may announce the same writes. If they were just requested
        from another peer, waiting avoids a duplicate transfer. A result of 0
        means that the caller should pull now, and registers the writes as
        requested. This method does not sleep.

        :param wanted: version vector of the writes to pull
        """
        now = self._clock.monotonic()
        with self._lock:
            self._until = until = {
                name: entry
                for name, entry in self._until.items()
                if entry[1] > now
            }
            deadlines = [
                until[name][1]
                for name, number in wanted.items()
                if until.get(name, (-1, 0.0))[0] >= number
            ]
            if deadlines and len(deadlines) == len(wanted):
                return max(deadlines) - now
            for name, number in wanted.items():
                until[name] = number, now + _PULL_TIMEOUT_SECONDS
        return 0.0


class PeerMaintenance:
    """Runs the periodic work with one peer other than pulling records.

    This work consists of anti-entropy audits and stability rounds.

    :param round_interval: seconds between stability round exchanges
    :param audit_interval: seconds between audits; 0 disables them
    :param ask: queries a third site for the number of its latest write, to
        verify that the writes in the peer's records exist
    :ivar last: the result of the last complete audit
    :ivar audits: number of complete audits
    :ivar repaired: number of local records that audits have changed
    """

    def __init__(
        self,
        clock: Clock,
        records: SiteRecords,
        peer: PeerClient,
        digests: DigestCache,
        ask: LatestWriteQuery,
        round_interval: float,
        audit_interval: float,
    ):
        self.last: AuditResult | None = None
        self.audits = self.repaired = 0
        self._clock = clock
        self._records = records
        self._peer = peer
        self._digests = digests
        self._ask = ask
        self._round_interval = round_interval
        self._audit_interval = audit_interval
        self._agreed: Round | None = None
        self._round_due = -math.inf
        self._retries = 0
        self._retry_due = clock.monotonic() + _RETRY_BACKOFF.initial
        # Delay the first audit, because a starting site must pull records
        # first.
        self._audit_due = clock.monotonic() + audit_interval
        # The audit that can be resumed. A thread removes it while running it,
        # so a command and the peer's task never run the same audit.
        self._paused = collections.deque[RangeAudit](maxlen=1)
        self._interrupted = False

    def run_once(self) -> bool:
        """Exchange the stability round, fetch damaged and rejected records,
        and run a few steps of an audit, if they are due.

        :returns: True if local records changed
        """
        now = self._clock.monotonic()
        if self._records.replicates:
            return False
        repaired = self.repaired
        # This comes first, because a round fails if a site record is damaged.
        self._repair_damaged()
        if now >= self._round_due:
            self._round_due = now + self._round_interval
            self._agreed = gc.exchange_round(
                self._records, self._peer, self._agreed
            )
        if now >= self._retry_due:
            self._retry_rejected(now)
        if not self._audit_interval or now < self._audit_due:
            return self.repaired != repaired
        try:
            self._run_audit(_AUDIT_STEPS)
        except PeerNotReady:
            self._audit_due = now + min(
                self._audit_interval, _NOT_READY_SECONDS
            )
        return self.repaired != repaired

    def _repair_damaged(self) -> None:
        """Replace the local records that are unreadable with the peer's."""
        keys = self._records.damage.verify()
        if not keys:
            return
        try:
            # These records exist here, so they were not garbage-collected.
            count = fetch(
                self._records, self._peer, keys, self._ask, lambda _: True
            )
        except errors.BackendUnavailable:
            # A corrupt database page cannot be overwritten. The status reports
            # its records, and the other maintenance must continue.
            return
        if count:
            self.repaired += count
            # Another peer may have a later version of these records.
            self._digests.damage_found.emit()

    def _retry_rejected(self, now: float) -> None:
        """Request the quarantined records again, at growing intervals.

        The peer may have a valid copy, or the cause of the rejection may have
        ended. Pulls do not repeat these records.
        """
        keys = {
            entry.key
            for entry in self._records.quarantine.pending(_RETRIED_RECORDS)
            if entry.peer and entry.value != b'' and is_key(entry.key)
        }
        self._retries = self._retries + 1 if keys else 0
        self._retry_due = now + _RETRY_BACKOFF.delay(max(1, self._retries))
        if keys:
            self.repaired += fetch(
                self._records, self._peer, sorted(keys), self._ask
            )

    @property
    def unfinished(self) -> bool:
        """True if an audit is in progress and can continue immediately."""
        # An operator's audit that ends during the periodic one postpones it.
        is_due = self._clock.monotonic() >= self._audit_due
        return bool(self._paused) and not self._interrupted and is_due

    def audit_soon(self) -> None:
        """Schedule an audit for the next exchange with the peer."""
        self._audit_due = -math.inf

    def audit(self, rescan: bool = True) -> bool:
        """Run a complete audit now, or finish an interrupted one.

        :param rescan: read all local records again before a new audit, to find
            damage on the disk
        :returns: True if local records changed
        :raises Unreachable, PeerNotReady: call again to resume
        """
        if not self._interrupted:
            self._paused.clear()
        if rescan and not self._paused:
            self._digests.prepare(rescan=True)
        repaired = self.repaired
        self._run_audit(math.inf)
        return self.repaired != repaired

    def forget(self) -> None:
        """Discard the unfinished audit and the last agreed round."""
        self._paused.clear()
        self._agreed = None

    def _run_audit(self, max_steps: float) -> None:
        try:
            audit = self._paused.pop()
        except IndexError:
            audit = RangeAudit(
                self._records, self._peer, self._digests, self._ask
            )
        before = audit.done.merged + audit.done.dropped
        more, steps = True, 0
        try:
            while more and steps < max_steps:
                more = audit.step()
                steps += 1
        except (errors.Unreachable, PeerNotReady):
            self._interrupted = True
            self._paused.append(audit)
            raise
        except Exception:
            # Resuming would fail again, so start a new audit after the
            # interval.
            self._audit_due = self._clock.monotonic() + self._audit_interval
            raise
        finally:
            self.repaired += audit.done.merged + audit.done.dropped - before
        self._interrupted = False
        if more:
            self._paused.append(audit)
        else:
            self._audit_due = self._clock.monotonic() + self._audit_interval
            self.last = audit.done
            self.audits += 1


@dataclasses.dataclass(frozen=True)
class Intervals:
    """Intervals of the agent's periodic replication tasks, in seconds.

    :ivar sync: between pulls from a gossip peer
    :ivar audit: between anti-entropy comparisons
    :ivar tombstones: between checks of which writes all sites have applied,
        which allow tombstones to be collected
    :ivar silence: time without a response before a peer counts as unreachable
    """

    sync: float = 10.0
    audit: float = 3600.0
    tombstones: float = 60.0
    silence: float = GRACE_SECONDS


class SyncContext:
    """The collaborators that the exchanges with all peers share.

    :param is_leader: returns True on the site's leader node, which syncs
        regularly; other nodes pull only when notified
    :ivar ask: queries a site for the number of its latest write
    :ivar received: emitted when a peer has delivered new records
    :ivar forward_at: for each site that has delivered new records, the
        monotonic time at which the other peers must be notified
    """

    def __init__(
        self,
        runtime: Runtime,
        records: SiteRecords,
        peers: PeerTable,
        intervals: Intervals,
        digests: DigestCache,
        attested: Attestations,
        is_leader: Callable[[], bool],
    ):
        self.runtime = runtime
        self.records = records
        self.peers = peers
        self.intervals = intervals
        self.digests = digests
        self.attested = attested
        self.is_leader = is_leader
        self.ask = functools.partial(attestation.ask, peers, attested)
        self.received = Signal()
        self.forward_at: dict[str, float] = {}
        self.pending_pulls = PendingPulls(runtime.clock)
        self.responsive_limit = runtime.limit(MAX_EXCHANGES)
        self.doubtful_limit = runtime.limit(MAX_EXCHANGES)


class PeerSync:
    """Replicates records with one peer site: pulls its changes, and notifies
    it of local ones.

    :ivar shown: the version vector that the peer sent with its last pull
    :ivar current_as_of: monotonic time at which the last successful pull
        began; this site has received the peer's earlier writes
    :ivar task: runs the exchanges that are due
    """

    def __init__(self, context: SyncContext, peer: Peer):
        runtime, intervals = context.runtime, context.intervals
        self.peer = peer
        self.maintenance = PeerMaintenance(
            runtime.clock,
            context.records,
            peer.client,
            context.digests,
            context.ask,
            intervals.tombstones,
            intervals.audit,
        )
        self.records_received = 0
        self.shown: Context | None = None
        self._context = context
        self._clock = runtime.clock
        self._records = context.records
        self._interval = intervals.sync
        self._incidents = logs.Incidents(LOG, runtime.clock.monotonic)
        self._pull_due = self._notify_due = True
        self._was_notified = False
        # True once the current outage of the peer has been signalled.
        self._is_lost = False
        # True if the last attempt found the peer still scanning its records.
        self._awaits_scan = False
        # The writes that the peer last announced, or None if unspecified.
        self._news: Context | None = None
        # Monotonic times of the last pull, and of the next periodic one.
        self._pulled = self._due = -math.inf
        self.current_as_of = -math.inf
        # Monotonic time at which the running exchange began, if there is one.
        self._busy_since: float | None = None
        self._pull_began = -math.inf
        self.task = runtime.task(f'sync-{peer.site}', self._run)
        self.task.run_under(context.doubtful_limit)
        peer.probe_scheduled.subscribe(self.task.wake)

    def start(self) -> None:
        if self.task.is_active:
            return
        # Only gossip peers need an initial exchange. Other peers notify and
        # pull on their own schedule.
        self._pull_due = self._notify_due = self.peer.is_gossip_peer
        self.task.start()

    def pull_soon(self, news: Context | None = None) -> None:
        """Schedule a pull from the peer.

        :param news: version vector of the peer's new writes, or None if
            unknown
        """
        if self._news or not self._pull_due:
            self._news = news
        self._pull_due = self._was_notified = True
        self.task.wake()

    def has_pull_after(self, time: float) -> bool:
        """Return True if a pull is scheduled, or has begun since the given
        monotonic time.
        """
        return self._pull_due or self._pull_began >= time

    @property
    def busy_seconds(self) -> float:
        """The duration of the running exchange so far; 0 if there is none."""
        since = self._busy_since
        return 0.0 if since is None else self._clock.monotonic() - since

    def on_notification(self, news: Context | None) -> None:
        """Schedule a pull because the peer has announced new writes.

        The notification shows that the peer is alive, so the pull need not
        queue behind hanging peers. This does not apply if the last request
        failed, because a peer might send notifications without ever
        responding.

        :param news: version vector of the announced writes, or None if unknown
        """
        # Request the pull first. An exchange that is just ending then sees it,
        # and does not leave the task in the queue of the hanging peers.
        self.pull_soon(news)
        if not self.peer.is_unresponsive:
            self.task.run_under(self._context.responsive_limit)

    def notify_soon(self) -> None:
        """Schedule a notification to the peer about new local writes."""
        self._notify_due = True
        self.task.wake()

    def run_once(self) -> None:
        """Run the probe, notification, pull and maintenance that are due for
        this peer.

        Errors from requests to the peer propagate.

        :raises SiteRetired: the peer or this site is retired
        """
        self.peer.retired = self._is_retired(self.peer.site)
        if self.peer.retired:
            self.shown = None
            self.maintenance.forget()
            raise errors.SiteRetired(
                f'site {self.peer.site} is retired; it must be admitted and '
                'bootstrapped before it can rejoin'
            )
        try:
            self._synchronize()
        except errors.SiteRetired:
            # The peer reports that this site is retired.
            if self._records.replicates:
                if not self._is_retired(self._context.peers.site):
                    self._context.received.emit()  # wakes the watcher
            elif membership.learn(
                self._records,
                self.peer.client.get_site_status(),
                self.peer.site,
            ):
                self._announce_received()
            raise

    def audit(self, rescan: bool) -> AuditResult:
        """Compare all local records with the peer's now, and repair the local
        ones.

        :param rescan: read all local records again first
        :raises Unreachable, PeerNotReady: call again to resume
        """
        if self.maintenance.audit(rescan):
            self._announce_received()
        assert self.maintenance.last is not None
        return self.maintenance.last

    def _announce_received(self) -> None:
        """Wake the local consumers of new records, and schedule notifications
        to the other peers.
        """
        delay = _FORWARD_SECONDS * (1 if self._was_notified else 2)
        forward_at, site = self._context.forward_at, self.peer.site
        forward_at[site] = min(
            forward_at.get(site, math.inf), self._clock.monotonic() + delay
        )
        self._context.received.emit()

    def _is_retired(self, site: str) -> bool:
        try:
            return bool(membership.retired(self._records.get('site', site)))
        except errors.UNREADABLE_RECORD:
            return False  # the peer may have a readable copy

    def _synchronize(self) -> None:
        if self.peer.probe_due and not (self._notify_due or self._pull_due):
            self.peer.client.digest(DigestRequest(latest=True))
        self.peer.probe_due = False
        if self._notify_due:
            self._notify_due = False
            try:
                self.peer.client.notify(
                    None
                    if self._records.replicates
                    else self._lacks(self._records.replication.vector())
                )
            except errors.GeoError:
                self._notify_due = True
                raise
        if self._pull_due:
            self._pull_due = False
            self._pull_began = self._clock.monotonic()
            try:
                if stale_reason := self._records.replication.stale_reason:
                    # Only an audit finds deletions whose tombstones the other
                    # sites have collected.
                    self.maintenance.audit(rescan=False)
                changed = pull(
                    self._records,
                    self.peer.client,
                    ask=self._context.ask,
                    attested=self._context.attested,
                )
            except errors.GeoError:
                self._pull_due, self._news = True, None
                raise
            # A site that stays stale waits for the next periodic pull.
            if self._records.replication.stale_reason not in (
                '',
                stale_reason,
            ):
                self.pull_soon()
            self._pulled = self._clock.monotonic()
            self.current_as_of = self._pull_began
            if changed:
                self.records_received += changed
                self._announce_received()
            self._was_notified = False
        # Stability rounds and audits run only between the leader and its
        # gossip peers.
        if not (self.peer.is_gossip_peer and self._context.is_leader()):
            return
        if self.maintenance.run_once():
            self._announce_received()
        if self.maintenance.unfinished:
            self.task.wake()  # continue after other pending work

    def attempt(self) -> bool:
        """Synchronize with the peer once, and return True on success.

        Errors are not raised. They are recorded in the peer's reachability and
        last error. A peer that is still scanning its records counts as
        reachable, although the attempt fails.
        """
        peer = self.peer
        address, began = peer.client.address, self._clock.monotonic()
        work = f'Sync with site {peer.site} ({address})'
        self._awaits_scan = False
        self._busy_since = began
        try:
            self.run_once()
        except PeerNotReady as error:
            self._awaits_scan = True
            self._incidents.failed(work, error)
        except Exception as error:
            peer.record_failure(error, address, began)
            if peer.reachable is False and not self._is_lost:
                self._is_lost = True
                self._context.peers.lost.emit()
            if not (peer.is_doubtful and isinstance(error, errors.GeoError)):
                self._incidents.failed(work, error)
            return False
        else:
            self._incidents.succeeded(work)
        finally:
            self._busy_since = None
        self._is_lost = False
        if peer.record_success():
            self._context.peers.recovered.emit()
        return not self._awaits_scan

    def _lacks(self, local_vector: Context) -> Context | None:
        return writes_to_announce(
            local_vector, self.peer.client.vector, self.shown, self._news
        )

    def _coalesce_notifications(self) -> float:
        """Drop obsolete notifications. Return the seconds to wait for writes
        that are being pulled from another peer.
        """
        notify_due, news = self._notify_due, self._news
        if self._records.replicates or not (
            notify_due or (self._pull_due and news)
        ):
            return 0.0
        # Clear the flag before reading the vector, so that a concurrent write
        # sets it again.
        self._notify_due = False
        local_vector = self._records.replication.vector()
        self._notify_due |= notify_due and self._lacks(local_vector) != {}
        if not self._pull_due or not news:
            return 0.0
        if includes(local_vector, news):
            self._pull_due = self._news is not news
            return 0.0
        return (
            0.0
            if self._notify_due
            else self._context.pending_pulls.pause(news)
        )

    def _run(self) -> float | None:
        if self.peer.is_gossip_peer and self._clock.monotonic() >= self._due:
            self._pull_due, self._news = True, None
        if not (
            self.peer.is_gossip_peer
            or self._pull_due
            or self._notify_due
            or self.peer.probe_due
        ):
            self.task.errors.pop('pull', None)
            return None
        if self._pull_due or self._notify_due:
            try:
                pause = self._coalesce_notifications()
            except errors.GeoError:
                # The attempt below reports the error.
                self._notify_due, pause = True, 0.0
            if pause:
                return pause
            if not (self._pull_due or self._notify_due or self.peer.probe_due):
                return self._rest()
        succeeded = self.attempt()
        # A peer that is rarely contacted may have failed unnoticed.
        self.task.run_under(self._context.doubtful_limit)
        if succeeded and (self.peer.is_gossip_peer or self._pull_due):
            self.task.run_under(self._context.responsive_limit)
        error, is_doubtful = self.peer.error, self.peer.is_doubtful
        if error and self.peer.is_gossip_peer and not is_doubtful:
            self.task.errors['pull'] = error
        else:
            self.task.errors.pop('pull', None)
        if not succeeded or self._clock.monotonic() >= self._due:
            self._due = self._clock.monotonic() + self._interval
        if succeeded:
            return self._rest()
        if not (self.peer.is_gossip_peer or is_doubtful or self._awaits_scan):
            # The peer pulls on its own schedule, and sends notifications of
            # its changes.
            self._pull_due = self._notify_due = self.peer.probe_due = False
            return None
        # Avoid a tight retry loop, but notice a recovered peer quickly.
        self.task.clear_wakeups()
        return min(self._interval, _DOWN_SECONDS)

    def _rest(self) -> float | None:
        """Return the seconds until the next periodic pull, or None if the peer
        is not a gossip peer.
        """
        if not self.peer.is_gossip_peer:
            return None
        return max(0.0, self._due - self._clock.monotonic())

    def recent_vector(self) -> Context | None:
        """Return the peer's version vector, if a pull in either direction has
        shown it within three sync intervals.
        """
        age = self._clock.monotonic() - self._pulled
        pulled = self.peer.client.vector if age < 3 * self._interval else None
        shown = self.shown if self.peer.has_sent_request else None
        if self.peer.retired or (pulled is None and shown is None):
            return None
        return join(pulled or {}, shown or {})

    def _backlog(self, local_vector: Context) -> tuple[int | None, int | None]:
        """Count the writes not yet replicated to and from the peer.

        :param local_vector: this site's version vector, which is compared with
            the peer's last known one
        :returns: the numbers of writes to send and to receive; None if the
            peer's vector is unknown or not refreshed regularly, or if the
            metadata backend does its own replication
        """
        if self._records.replicates or not (
            self.peer.is_gossip_peer or self.peer.is_unresponsive
        ):
            return None, None
        if self.peer.client.vector is None and self.shown is None:
            return None, None
        peer_vector = join(self.peer.client.vector or {}, self.shown or {})
        return (
            vectors.count_writes_ahead(local_vector, peer_vector),
            vectors.count_writes_ahead(peer_vector, local_vector),
        )

    def status(self, local_vector: Context | None = None) -> PeerStatus:
        """Return the peer's link state and replication counters.

        :param local_vector: this site's version vector, to also count the
            writes that are not yet replicated to and from the peer
        """
        to_send, to_receive = (
            (None, None)
            if local_vector is None
            else self._backlog(local_vector)
        )
        return dataclasses.replace(
            self.peer.status(),
            last_sync_seconds_ago=(
                None
                if self._pulled == -math.inf
                else round(self._clock.monotonic() - self._pulled, 1)
            ),
            records_received=self.records_received,
            audits=self.maintenance.audits,
            audit_repaired=self.maintenance.repaired,
            writes_to_send=to_send,
            writes_to_receive=to_receive,
        )
