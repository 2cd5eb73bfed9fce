# SPDX-License-Identifier: Apache-2.0
"""Schedules the pulls, change notifications and probes for one peer."""

import dataclasses
import functools
import logging
import math
from collections.abc import Callable
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.failure_detector import GRACE_SECONDS
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context, includes, join
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peers import Peer, PeerTable
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import Signal
from glance_geo.replication.sync import claim_verification, notifications
from glance_geo.replication.sync.anti_entropy import AuditResult
from glance_geo.replication.sync.attestations import Attestations
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.peer_maintenance import PeerMaintenance
from glance_geo.replication.sync.pull import pull

LOG = logging.getLogger(__name__)

# Retry interval for a peer that is down.
_DOWN_SECONDS = 2.0
# Delay before received changes are announced to other peers. It batches
# notifications, and favours paths with few hops over paths with short links.
# Changes found without a notification wait twice as long.
_FORWARD_SECONDS = 0.2

MAX_EXCHANGES = 16
"""Maximum number of simultaneous exchanges with responsive peers. The same
number applies separately to all other peers, which may block a thread until a
timeout.
"""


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
        self.ask = functools.partial(claim_verification.ask, peers, attested)
        self.received = Signal()
        self.forward_at: dict[str, float] = {}
        self.pending_pulls = notifications.PendingPulls(runtime.clock)
        self.responsive_limit = runtime.limit(MAX_EXCHANGES)
        self.doubtful_limit = runtime.limit(MAX_EXCHANGES)


class PeerSync:
    """Replicates records with one peer site: pulls its changes, and notifies
    it of local ones.

    :ivar shown: the version vector that the peer sent with its last pull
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
        # The writes that the peer last announced, or None if unspecified.
        self._news: Context | None = None
        # Monotonic times of the last pull, and of the next periodic one.
        self._pulled = self._due = -math.inf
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

    def on_notification(self, news: Context | None) -> None:
        """Schedule a pull because the peer has announced new writes.

        The notification shows that the peer is alive, so the pull need not
        queue behind hanging peers. This does not apply if the last request
        failed, because a peer might send notifications without ever
        responding.

        :param news: version vector of the announced writes, or None if unknown
        """
        if self.peer.reachable and not self.peer.is_doubtful:
            self.task.run_under(self._context.responsive_limit)
        self.pull_soon(news)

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
        self.peer.retired = self._is_retired()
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
            if membership.learn(
                self._records, self.peer.client.get_site_status()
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

    def _is_retired(self) -> bool:
        try:
            return bool(
                membership.retired(self._records.get('site', self.peer.site))
            )
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return False  # the peer may have a readable copy

    def _synchronize(self) -> None:
        if self.peer.probe_due and not (self._notify_due or self._pull_due):
            self.peer.client.digest({'latest': True})
        self.peer.probe_due = False
        if self._notify_due:
            self._notify_due = False
            try:
                self.peer.client.notify(
                    self._lacks(self._records.replication.vector())
                )
            except errors.GeoError:
                self._notify_due = True
                raise
        if self._pull_due:
            self._pull_due = False
            try:
                if self._records.replication.stale_reason:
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
            if self._records.replication.stale_reason:
                self.pull_soon()
            self._pulled = self._clock.monotonic()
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
        last error.
        """
        peer = self.peer
        address, began = peer.client.address, self._clock.monotonic()
        work = f'Sync with site {peer.site} ({address})'
        try:
            self.run_once()
        except Exception as error:
            peer.record_failure(error, address, began)
            if not (peer.is_doubtful and isinstance(error, errors.GeoError)):
                self._incidents.failed(work, error)
            return False
        self._incidents.succeeded(work)
        if peer.record_success():
            self._context.peers.recovered.emit()
        return True

    def _lacks(self, local_vector: Context) -> Context | None:
        return notifications.news(
            local_vector, self.peer.client.vector, self.shown, self._news
        )

    def _coalesce_notifications(self) -> float:
        """Drop obsolete notifications. Return the seconds to wait for writes
        that are being pulled from another peer.
        """
        notify_due, news = self._notify_due, self._news
        if not (notify_due or (self._pull_due and news)):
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
        self.task.run_under(
            self._context.responsive_limit
            if succeeded and self.peer.is_gossip_peer
            else self._context.doubtful_limit
        )
        error, is_doubtful = self.peer.error, self.peer.is_doubtful
        if error and self.peer.is_gossip_peer and not is_doubtful:
            self.task.errors['pull'] = error
        else:
            self.task.errors.pop('pull', None)
        if not succeeded or self._clock.monotonic() >= self._due:
            self._due = self._clock.monotonic() + self._interval
        if not (self.peer.is_gossip_peer or is_doubtful):
            # The peer pulls on its own schedule, and sends notifications of
            # its changes.
            self._pull_due = self._notify_due = self.peer.probe_due = False
            return None
        if succeeded:
            return self._rest()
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

    def backlog(self, local_vector: Context) -> dict[str, int]:
        """Count the writes not yet replicated to and from the peer.

        :param local_vector: this site's version vector, which is compared with
            the peer's last known one
        :returns: the counts ``writes_to_send`` and ``writes_to_receive``;
            empty if the peer's vector is unknown or not refreshed regularly,
            or if the metadata backend does its own replication
        """
        if self._records.replicates or not (
            self.peer.is_gossip_peer or self.peer.is_unresponsive
        ):
            return {}
        if self.peer.client.vector is None and self.shown is None:
            return {}
        peer_vector = join(self.peer.client.vector or {}, self.shown or {})
        return {
            'writes_to_send': vectors.count_writes_ahead(
                local_vector, peer_vector
            ),
            'writes_to_receive': vectors.count_writes_ahead(
                peer_vector, local_vector
            ),
        }

    def status(self) -> dict[str, Any]:
        """Return the peer's link state and replication counters for the agent
        status.
        """
        return {
            **self.peer.status(),
            'last_sync_seconds_ago': (
                None
                if self._pulled == -math.inf
                else round(self._clock.monotonic() - self._pulled, 1)
            ),
            'records_received': self.records_received,
            'audits': self.maintenance.audits,
            'audit_repaired': self.maintenance.repaired,
        }
