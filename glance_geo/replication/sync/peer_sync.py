# SPDX-License-Identifier: Apache-2.0
"""Schedules the pulls, change notifications and probes for one peer."""

import logging
import math
import time
from collections.abc import Callable
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context, includes, join
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peers import Peer
from glance_geo.replication.runtime.worker import Worker, WorkerFactory
from glance_geo.replication.sync import notifications
from glance_geo.replication.sync.attestations import Attestations
from glance_geo.replication.sync.peer_maintenance import PeerMaintenance
from glance_geo.replication.sync.pull import pull

LOG = logging.getLogger(__name__)

# Retry interval for a peer that is down.
_DOWN_SECONDS = 2.0


class PeerSync:
    """Replicates records with one peer site: pulls its changes, and notifies
    it of local ones.

    :param interval: seconds between periodic pulls
    :param changed: called when new records were received
    :param reached: called when the peer becomes reachable
    :param worker: creates the background worker
    :param pending_pulls: the writes being pulled from any of this node's peers
    :param is_leader: returns True if this node is its site's leader
    :param attested: cache of the sites' signed write numbers, or None
    :ivar shown: the version vector that the peer sent with its last pull
    :ivar was_notified: True if a notification triggered the last pull
    """

    def __init__(
        self,
        records: SiteRecords,
        peer: Peer,
        interval: float,
        maintenance: PeerMaintenance,
        changed: Callable[['PeerSync'], None],
        reached: Callable[[], None] = lambda: None,
        worker: WorkerFactory = Worker,
        pending_pulls: notifications.PendingPulls | None = None,
        is_leader: Callable[[], bool] = lambda: True,
        attested: Attestations | None = None,
    ):
        self._attested = attested
        self._is_leader = is_leader
        self.peer = peer
        self.maintenance = maintenance
        self._pulled = -math.inf
        self.records_received = 0
        self.shown: Context | None = None
        self.was_notified = False
        self._records = records
        self._interval = interval
        self._changed = changed
        self._reached = reached
        self._incidents = logs.Incidents(LOG)
        self._pull_due = self._notify_due = True
        self._pending_pulls = pending_pulls or notifications.PendingPulls()
        # The writes that the peer last announced, or None if unspecified.
        self._news: Context | None = None
        self._due = 0.0
        self.worker = worker(f'sync-{peer.site}', self._run)
        peer.probe_scheduled.subscribe(self.worker.wake)

    def start(self) -> None:
        # Only gossip peers need an initial exchange. Other peers notify and
        # pull on their own schedule.
        self._pull_due = self._notify_due = self.peer.is_gossip_peer
        self.worker.start()

    def stop(self) -> None:
        self.worker.stop(5)

    def pull_soon(self, news: Context | None = None) -> None:
        """Schedule a pull from the peer.

        :param news: version vector of the peer's new writes, or None if
            unknown
        """
        if self._news or not self._pull_due:
            self._news = news
        self._pull_due = self.was_notified = True
        self.worker.wake()

    def on_notification(self, news: Context | None) -> None:
        """Schedule a pull because the peer has announced new writes.

        The notification shows that the peer is alive, so the pull need not
        queue behind hanging peers. This does not apply if the last request
        failed, because a peer might send notifications without ever
        responding.

        :param news: version vector of the announced writes, or None if unknown
        """
        if self.peer.reachable and not self.peer.is_doubtful:
            self.worker.may_hang = False
        self.pull_soon(news)

    def notify_soon(self) -> None:
        """Schedule a notification to the peer about new local writes."""
        self._notify_due = True
        self.worker.wake()

    def run_once(self) -> None:
        """Run the probe, notification, pull and maintenance that are due for
        this peer.

        Errors from requests to the peer propagate.

        :raises SiteRetired: the peer or this site is retired
        """
        self.peer.retired = self._is_retired()
        if self.peer.retired:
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
                self._changed(self)
            raise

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
                    self.maintenance.audit(since=0.0)
                changed = pull(
                    self._records,
                    self.peer.client,
                    ask=self.maintenance.ask,
                    attested=self._attested,
                )
            except errors.GeoError:
                self._pull_due, self._news = True, None
                raise
            if self._records.replication.stale_reason:
                self.pull_soon()
            self._pulled = time.monotonic()
            if changed:
                self.records_received += changed
                self._changed(self)
            self.was_notified = False
        # Stability rounds and audits run only between the leader and its
        # gossip peers.
        if not (self.peer.is_gossip_peer and self._is_leader()):
            return
        if self.maintenance.run_once():
            self._changed(self)
        if self.maintenance.unfinished:
            self.worker.wake()  # continue after other pending work

    def attempt(self) -> bool:
        """Synchronize with the peer once, and return True on success.

        Errors are not raised. They are recorded in the peer's reachability and
        last error.
        """
        peer = self.peer
        address, began = peer.client.address, time.monotonic()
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
            self._reached()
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
        return 0.0 if self._notify_due else self._pending_pulls.pause(news)

    def _run(self) -> float | None:
        if self.peer.is_gossip_peer and time.monotonic() >= self._due:
            self._pull_due, self._news = True, None
        if not (
            self.peer.is_gossip_peer
            or self._pull_due
            or self._notify_due
            or self.peer.probe_due
        ):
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
        self.worker.may_hang = not (succeeded and self.peer.is_gossip_peer)
        is_doubtful = self.peer.is_doubtful
        self.worker.errors = (
            {'pull': self.peer.error}
            if self.peer.error and not is_doubtful
            else {}
        )
        if not succeeded or time.monotonic() >= self._due:
            self._due = time.monotonic() + self._interval
        if not (self.peer.is_gossip_peer or is_doubtful):
            # The peer pulls on its own schedule, and sends notifications of
            # its changes.
            self._pull_due = self._notify_due = self.peer.probe_due = False
            return None
        if succeeded:
            return self._rest()
        # Avoid a tight retry loop, but notice a recovered peer quickly.
        self.worker.clear_wakeups()
        return min(self._interval, _DOWN_SECONDS)

    def _rest(self) -> float | None:
        """Return the seconds until the next periodic pull, or None if the peer
        is not a gossip peer.
        """
        if not self.peer.is_gossip_peer:
            return None
        return max(0.0, self._due - time.monotonic())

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
                else round(time.monotonic() - self._pulled, 1)
            ),
            'records_received': self.records_received,
            'audits': self.maintenance.audits,
            'audit_repaired': self.maintenance.repaired,
        }
