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
from glance_geo.replication.cluster.peers import Peer, PeerTable
from glance_geo.replication.runtime.worker import Worker, WorkerFactory
from glance_geo.replication.runtime.worker_pool import WorkerPool
from glance_geo.replication.sync import claim_verification, notifications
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
        records: SiteRecords,
        peers: PeerTable,
        intervals: Intervals,
        changed: Callable[[], None],
        worker: WorkerFactory | None = None,
        is_leader: Callable[[], bool] = lambda: True,
        digests: DigestCache | None = None,
        attested: Attestations | None = None,
    ):
        self._attested = attested or Attestations(peers.site)
        self._is_leader = is_leader
        self._digests = digests
        self._site = peers.site
        self._peers = peers
        self._records = records
        self._changed = changed
        self._intervals = intervals
        self._interval = intervals.sync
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
        # Copy-on-write: replaced, never modified.
        self._syncs = {
            site: self._sync_with(peer) for site, peer in peers.items()
        }
        peers.changed.subscribe(self._choosing.wake)

    def _sync_with(self, peer: Peer) -> PeerSync:
        return PeerSync(
            self._records,
            peer,
            self._intervals.sync,
            PeerMaintenance(
                self._records,
                peer.client,
                self._intervals.tombstones,
                self._intervals.audit,
                self.ask,
                self._digests,
            ),
            self._news,
            self._peers.recovered.emit,
            self._exchanging,
            self._pending_pulls,
            self._is_leader,
            self._attested,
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
        for sync in self.values():
            sync.start()
        self._choosing.start()

    def stop(self) -> None:
        self._choosing.stop()
        self._passing.stop(0)
        for sync in self.values():
            sync.stop()
        self._pool.stop()

    def _follow_peer_table(self) -> None:
        """Start to sync with added peers, and stop with removed ones."""
        syncs = {}
        added = []
        for site, peer in self._peers.items():
            sync = self._syncs.get(site)
            if sync is None or sync.peer is not peer:
                sync = self._sync_with(peer)
                added.append(sync)
            syncs[site] = sync
        if not added and len(syncs) == len(self._syncs):
            return
        previous, self._syncs = self._syncs, syncs
        for site, sync in previous.items():
            if syncs.get(site) is not sync:
                sync.worker.stop(0)
        for sync in added:
            sync.start()
            # Pull once even if it is not a gossip peer. Discovery waits for
            # the result, which also measures the round-trip time.
            sync.pull_soon()

    @property
    def workers(self) -> Sequence[Worker]:
        return [
            self._choosing,
            *(
                sync.worker
                for sync in self.values()
                if sync.peer.is_gossip_peer
            ),
        ]

    # -- gossip peer selection --------------------------------------------
    def _choose(self) -> float:
        """Select the peers with which this node syncs regularly."""
        self._follow_peer_table()
        unreachable = self._peers.unreachable()
        chosen: Collection[str] = ()
        if self._is_leader():
            draw = int(time.time() // _DRAW_SECONDS)
            if draw != self._drawn:
                # Keep the distances fixed between draws, so that jitter does
                # not change the selection.
                self._distances = {
                    site: sync.peer.distance for site, sync in self.items()
                }
                self._drawn = draw
            down = {
                peer.site for peer in unreachable if not peer.has_sent_request
            }
            chosen = self._gossip_peers(down, draw)
        self._probe_one(
            [peer for peer in unreachable if peer.site not in chosen]
        )
        for site, sync in self.items():
            if sync.peer.is_gossip_peer != (site in chosen):
                sync.peer.is_gossip_peer = site in chosen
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

    def _probe_one(self, unreachable: Collection[Peer]) -> None:
        """Probe one of the unreachable sites that are not gossip peers, in
        rotation, to notice when it recovers.
        """
        if unreachable:
            turn = int(time.monotonic() / self._interval) % len(unreachable)
            sorted(unreachable, key=lambda peer: peer.site)[
                turn
            ].schedule_probe()

    def choose_soon(self) -> None:
        """Schedule a new selection of gossip peers, for example after the
        site's leader changed.
        """
        self._choosing.wake()

    def asked(self, site: str, vector: Context) -> None:
        """Note that a site has just pulled metadata records from this site.

        The request shows that the site is alive, and which writes it need not
        be notified of.

        :param vector: the version vector that the site sent with its request
        """
        if (sync := self.get(site)) is not None:
            sync.peer.record_request()
            sync.shown = vector

    def _audience(self) -> Iterator[PeerSync]:
        """Yield the peers that receive change notifications: gossip peers, and
        sites that pulled recently.
        """
        for sync in self.values():
            if sync.peer.is_gossip_peer or sync.peer.has_sent_request:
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

    def ask(self, site: str) -> LatestWrite | None:
        """Ask a site for the sequence number of its latest metadata write.

        The number is used to verify what other sites claim about that site's
        writes.

        :returns: None if the site is unknown, retired or unresponsive
        """
        peer = self._peers.get(site)
        if peer is None or peer.retired or peer.is_unresponsive:
            return None
        return claim_verification.ask(peer.client, self._attested)
