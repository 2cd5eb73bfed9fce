# SPDX-License-Identifier: Apache-2.0
"""Gossip: selects the peers with which a node syncs regularly, and forwards
change notifications.
"""

import dataclasses
import math
import threading
import time
from collections.abc import (
    Callable,
    Collection,
    ItemsView,
    Iterator,
    Mapping,
    Sequence,
    ValuesView,
)
from typing import Any

from glance_geo.core import errors, overlay, progress_context
from glance_geo.core.failure_detector import GRACE_SECONDS
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Context
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.worker import Worker, WorkerFactory
from glance_geo.replication.runtime.worker_pool import WorkerPool
from glance_geo.replication.sync import (
    claim_verification,
    membership,
    notifications,
)
from glance_geo.replication.sync.attestations import Attestations, LatestWrite
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.peer_maintenance import PeerMaintenance
from glance_geo.replication.sync.peer_sync import PeerSync

# Interval at which the random gossip peers are selected again.
_DRAW_SECONDS = 600.0
# Delay before received changes are announced to other peers. It batches
# notifications, and favours paths with few hops over paths with short links.
# Changes found without a notification wait twice as long.
_BATCH_SECONDS = 0.2
# Sites that pulled within this many sync intervals receive change
# notifications.
_ASKED_INTERVALS = 3.0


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


class PeerSyncs(Mapping[str, PeerSync]):
    """Maps each peer site's name to its ``PeerSync``, and coordinates
    replication with all peers.

    Iteration uses a snapshot, so peers can be added and removed concurrently.

    :param changed: called when a peer delivered new records
    :param reached: called when a peer becomes reachable
    :param worker: creates all workers; by default, exchanges use a thread pool
        and peer selection has its own thread, so that hanging peers cannot
        block it
    :param is_leader: returns True on the site's leader node, which syncs
        regularly; other nodes pull only when notified
    :param digests: cache of local record digests; if None, each audit reads
        all records
    :param attested: cache of the sites' signed write numbers; empty by default
    """

    def __init__(
        self,
        site: str,
        records: SiteRecords,
        peers: Sequence[PeerClient],
        intervals: Intervals,
        changed: Callable[[], None],
        reached: Callable[[], None],
        worker: WorkerFactory | None = None,
        is_leader: Callable[[], bool] = lambda: True,
        digests: DigestCache | None = None,
        attested: Attestations | None = None,
    ):
        self._attested = attested or Attestations(site)
        self._is_leader = is_leader
        self._digests = digests
        self._site = site
        self._records = records
        self._changed = changed
        self._reached = reached
        self._intervals = intervals
        self._interval = intervals.sync
        self._pulled_at: dict[str, float] = {}
        self._drawn = 0
        self._distances: dict[str, float | None] = {}
        # The inputs and the result of the last gossip peer selection.
        self._chosen: tuple[Any, Collection[str]] = (None, ())
        self._pool = WorkerPool('sync')
        self._exchanging = worker or self._pool.worker
        self._pending_pulls = notifications.PendingPulls()
        self._sources: set[PeerSync] = set()
        self._passes_on_at = math.inf
        self._passing = self._exchanging('news', self._pass_on)
        self._choosing = (worker or Worker)('partners', self._choose)
        self._lock = threading.Lock()
        self._runs = False
        # Copy-on-write: replaced, never modified.
        self._syncs = {peer.site: self._sync_with(peer) for peer in peers}

    def _sync_with(self, peer: PeerClient) -> PeerSync:
        return PeerSync(
            self._records,
            peer,
            self._intervals.sync,
            PeerMaintenance(
                self._records,
                peer,
                self._intervals.tombstones,
                self._intervals.audit,
                self.ask,
                self._digests,
            ),
            self._news,
            self._reached,
            self._exchanging,
            self._pending_pulls,
            self._is_leader,
            self._attested,
            self._intervals.silence,
        )

    def __getitem__(self, site: str) -> PeerSync:
        return self._syncs[site]

    def __iter__(self) -> Iterator[str]:
        return iter(self._syncs)

    def __len__(self) -> int:
        return len(self._syncs)

    def items(self) -> ItemsView[str, PeerSync]:
        return self._syncs.items()

    def values(self) -> ValuesView[PeerSync]:
        return self._syncs.values()

    def start(self) -> None:
        # Select the gossip peers first, to avoid contacting hundreds of sites
        # at startup.
        self._choose()
        self._choosing.start()
        with self._lock:
            self._runs = True
            for sync in self.values():
                sync.start()

    def stop(self) -> None:
        self._choosing.stop(0)
        self._passing.stop(0)
        with self._lock:
            self._runs = False
        for sync in self.values():
            sync.stop()
        self._pool.stop()

    def add(self, peer: PeerClient) -> None:
        """Add a site that is not a peer yet. It is synced regularly only if it
        is selected as a gossip peer.
        """
        sync = self._sync_with(peer)
        sync.is_gossip_peer = False
        with self._lock:
            self._syncs = {**self._syncs, peer.site: sync}
            if self._runs:
                sync.start()
        self._choosing.wake()

    def remove(self, site: str) -> None:
        """Remove a peer, and abort the requests to it that are in progress."""
        with self._lock:
            rest = dict(self._syncs)
            removed = rest.pop(site)
            self._syncs = rest
        removed.peer.close()
        removed.stop()
        self._choosing.wake()

    @property
    def workers(self) -> Sequence[Worker]:
        return [
            self._choosing,
            *(sync.worker for sync in self.values() if sync.is_gossip_peer),
        ]

    # -- gossip peer selection --------------------------------------------
    def _choose(self) -> float:
        """Select the peers with which this node syncs regularly."""
        unreachable = {
            site
            for site, sync in self.items()
            if sync.reachable is False and not sync.retired
        }
        chosen: Collection[str] = ()
        if self._is_leader():
            draw = int(time.time() // _DRAW_SECONDS)
            if draw != self._drawn:
                # Keep the distances fixed between draws, so that jitter does
                # not change the selection.
                self._distances = {
                    site: sync.distance for site, sync in self.items()
                }
                self._drawn = draw
            down = {
                site for site in unreachable if not self.has_sent_request(site)
            }
            chosen = self._gossip_peers(down, draw)
        self._probe_one([site for site in unreachable if site not in chosen])
        for site, sync in self.items():
            if sync.is_gossip_peer != (site in chosen):
                sync.is_gossip_peer = site in chosen
                sync.worker.wake()
        return self._interval

    def _gossip_peers(
        self, down: Collection[str], draw: int
    ) -> Collection[str]:
        inputs = (draw, down, self._syncs)
        if self._chosen[0] != inputs:
            selected = overlay.select_gossip_peers(
                self._site,
                {site: self._distances.get(site) for site in self},
                down,
                draw,
            )
            self._chosen = inputs, selected
        return self._chosen[1]

    def _probe_one(self, unreachable: Collection[str]) -> None:
        """Probe one of the unreachable sites that are not gossip peers, in
        rotation, to notice when it recovers.
        """
        if unreachable:
            turn = int(time.monotonic() / self._interval) % len(unreachable)
            self._syncs[sorted(unreachable)[turn]].schedule_probe()

    def choose_soon(self) -> None:
        """Schedule a new selection of gossip peers, for example after the
        site's leader changed.
        """
        self._choosing.wake()

    def has_sent_request(self, site: str) -> bool:
        """Return True if a site has recently pulled records from this site.

        Such a request shows that the site is alive. It counts as recent for
        three times the interval between periodic pulls.
        """
        return (
            time.monotonic() - self._pulled_at.get(site, -math.inf)
            < _ASKED_INTERVALS * self._interval
        )

    def asked(self, site: str, vector: Context) -> None:
        """Note that a site has just pulled metadata records from this site.

        The request shows that the site is alive, and which writes it need not
        be notified of.

        :param vector: the version vector that the site sent with its request
        """
        self._pulled_at[site] = time.monotonic()
        if site in self:
            self[site].shown = vector

    def _audience(self) -> Iterator[PeerSync]:
        """Yield the peers that receive change notifications: gossip peers, and
        sites that pulled recently.
        """
        for site, sync in self.items():
            if sync.is_gossip_peer or self.has_sent_request(site):
                yield sync

    # -- change notifications ---------------------------------------------
    def written(self) -> None:
        """Schedule change notifications to the peers after a local write."""
        for sync in self._audience():
            sync.notify_soon()

    def on_notification(self, site: str, news: Context | None) -> None:
        """Handle a change notification from a site by scheduling a pull.

        :param news: version vector of the announced writes, or None if
            unspecified
        """
        sync = self.get(site)
        if sync is not None:
            sync.on_notification(news)

    def pull_soon(self) -> None:
        """Schedule a pull from every peer."""
        for sync in self.values():
            sync.pull_soon()

    def _news(self, source: PeerSync) -> None:
        """Handle new records from a peer, and schedule notifications to the
        other peers.
        """
        self._changed()
        pause = _BATCH_SECONDS * (1 if source.was_notified else 2)
        with self._lock:
            self._sources.add(source)
            self._passes_on_at = min(
                self._passes_on_at, time.monotonic() + pause
            )
        self._passing.start()
        self._passing.wake()

    def _pass_on(self) -> float | None:
        """Notify other peers of received changes once the batching delay has
        passed.
        """
        with self._lock:
            left = self._passes_on_at - time.monotonic()
            if left > 0:
                return None if left == math.inf else left
            self._passes_on_at = math.inf
            sources, self._sources = self._sources, set()
        for sync in self._audience():
            if sources != {sync}:
                sync.notify_soon()
        return None

    def audit_soon(self) -> None:
        """Schedule an anti-entropy comparison with every peer."""
        for sync in self.values():
            sync.maintenance.audit_soon()

    def audit(self) -> dict[str, Any]:
        """Compare all local records with each peer's now, and repair the local
        ones.

        :returns: for each site, the fields of ``AuditResult``, or ``{'error':
            message}``
        """
        results: dict[str, Any] = {}
        began = time.monotonic()
        for site, sync in progress_context.track('sites', self.items()):
            try:
                if sync.maintenance.audit(began):
                    self._news(sync)
                assert sync.maintenance.last is not None
                results[site] = dataclasses.asdict(sync.maintenance.last)
            except errors.GeoError as error:
                results[site] = {'error': str(error)}
        return results

    # -- sites ------------------------------------------------------------
    def sites(self) -> list[str]:
        """Return the sorted names of all known sites, including this site and
        retired sites.
        """
        return sorted(
            {record.id for record in self._records.list('site')}
            | {*self, self._site}
        )

    def members(self) -> list[str]:
        """Return the sorted names of all member sites, that is, the known
        sites that are not retired.

        :raises RecordCorrupt, RecordTooNew: a site record is unreadable, so
            the membership is unknown
        """
        return membership.members(self._records, {*self, self._site})

    def answering(self) -> list[PeerClient]:
        """Return the clients of the peers that responded to their last
        request.
        """
        return [
            sync.peer
            for sync in self.values()
            if sync.reachable and not sync.is_unresponsive
        ]

    def ask(self, site: str) -> LatestWrite | None:
        """Ask a site for the sequence number of its latest metadata write.

        The number is used to verify what other sites claim about that site's
        writes.

        :returns: None if the site is unknown, retired or unresponsive
        """
        sync = self.get(site)
        if sync is None or sync.retired or sync.is_unresponsive:
            return None
        return claim_verification.ask(sync.peer, self._attested)
