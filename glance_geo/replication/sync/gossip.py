# SPDX-License-Identifier: Apache-2.0
"""The exchange of records with all peers of a node, and what is told about
sites among them."""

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
from glance_geo.replication.cluster import membership
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.worker import Worker, WorkerFactory
from glance_geo.replication.runtime.worker_pool import WorkerPool
from glance_geo.replication.sync import claim_verification, notifications
from glance_geo.replication.sync.attestations import Attestations, Latest
from glance_geo.replication.sync.digest_cache import OwnDigests
from glance_geo.replication.sync.peer_maintenance import Upkeep
from glance_geo.replication.sync.peer_sync import PeerSync

# How often random partners are drawn anew.
_DRAW_SECONDS = 600.0
# What came is passed on after so long: so it takes the way with the fewest
# sites on it, not the one over the shortest links, and what comes together is
# told at once. Who finds it before anybody hints at it waits twice as long.
_GATHER_SECONDS = 0.2
# Who pulled from this site within so many intervals is told of its news.
_ASKED_INTERVALS = 3.0


@dataclasses.dataclass(frozen=True)
class Intervals:
    """How often an agent does what: seconds.

    :ivar silence: without an answer, that mean nothing yet
    """

    sync: float = 10.0
    audit: float = 3600.0
    tombstones: float = 60.0
    silence: float = GRACE_SECONDS


class PeerSyncs(Mapping[str, PeerSync]):
    """The exchange with each peer, by the name of its site. Peers come and go;
    whoever goes through them sees those that there were when it began.

    :param changed: called when records came that are new here
    :param reached: called when a peer answers that did not
    :param worker: makes all workers; None: the threads of a pool exchange,
        and one of its own chooses partners, however many peers hang
    :param leads: says whether this node does what its site does once: it
        exchanges with partners; another one pulls when it is hinted
    :param digests: of this site's records; None: each audit reads them
    :param attested: what sites have signed of their writes; None: nothing
    """

    def __init__(
        self,
        site: str,
        log: SiteRecords,
        peers: Sequence[PeerClient],
        intervals: Intervals,
        changed: Callable[[], None],
        reached: Callable[[], None],
        worker: WorkerFactory | None = None,
        leads: Callable[[], bool] = lambda: True,
        digests: OwnDigests | None = None,
        attested: Attestations | None = None,
    ):
        self._attested = attested or Attestations(site)
        self._leads = leads
        self._digests = digests
        self._site = site
        self._log = log
        self._changed = changed
        self._reached = reached
        self._intervals = intervals
        self._interval = intervals.sync
        self._asked: dict[str, float] = {}
        self._drawn = 0
        self._distances: dict[str, float | None] = {}
        # What partners were chosen by last, and who they are.
        self._chosen: tuple[Any, Collection[str]] = (None, ())
        self._pool = WorkerPool('sync')
        self._exchanging = worker or self._pool.worker
        self._wanted = notifications.Asked()
        self._sources: set[PeerSync] = set()
        self._passes_on_at = math.inf
        self._passing = self._exchanging('news', self._pass_on)
        self._choosing = (worker or Worker)('partners', self._choose)
        self._lock = threading.Lock()
        self._runs = False
        # Never changed, but replaced.
        self._syncs = {peer.site: self._sync_with(peer) for peer in peers}

    def _sync_with(self, peer: PeerClient) -> PeerSync:
        return PeerSync(
            self._log,
            peer,
            self._intervals.sync,
            Upkeep(
                self._log,
                peer,
                self._intervals.tombstones,
                self._intervals.audit,
                self.ask,
                self._digests,
            ),
            self._news,
            self._reached,
            self._exchanging,
            self._wanted,
            self._leads,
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
        # First: to begin with, hundreds of others need not be asked.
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
        """Exchange with another site too, which is none of the peers yet. It
        is asked once, and from then on if it is chosen."""
        sync = self._sync_with(peer)
        sync.is_partner = False
        with self._lock:
            self._syncs = {**self._syncs, peer.site: sync}
            if self._runs:
                sync.start()
        self._choosing.wake()

    def remove(self, site: str) -> None:
        """End the exchange with a site, and what is asked of it now."""
        with self._lock:
            rest = dict(self._syncs)
            gone = rest.pop(site)
            self._syncs = rest
        gone.peer.close()
        gone.stop()
        self._choosing.wake()

    @property
    def workers(self) -> Sequence[Worker]:
        return [
            self._choosing,
            *(sync.worker for sync in self.values() if sync.is_partner),
        ]

    # -- partners ---------------------------------------------------------
    def _choose(self) -> float:
        """Choose with whom this node exchanges without being asked to."""
        away = {
            site
            for site, sync in self.items()
            if sync.reachable is False and not sync.retired
        }
        chosen: Collection[str] = ()
        if self._leads():
            draw = int(time.time() // _DRAW_SECONDS)
            if draw != self._drawn:
                # Measured anew each time, they would change partners for
                # nothing.
                self._distances = {
                    site: sync.distance for site, sync in self.items()
                }
                self._drawn = draw
            down = {site for site in away if not self.has_asked(site)}
            chosen = self._partners(down, draw)
        self._ask_one([site for site in away if site not in chosen])
        for site, sync in self.items():
            if sync.is_partner != (site in chosen):
                sync.is_partner = site in chosen
                sync.worker.wake()
        return self._interval

    def _partners(self, down: Collection[str], draw: int) -> Collection[str]:
        by = (draw, down, self._syncs)
        if self._chosen[0] != by:
            found = overlay.select_gossip_peers(
                self._site,
                {site: self._distances.get(site) for site in self},
                down,
                draw,
            )
            self._chosen = by, found
        return self._chosen[1]

    def _ask_one(self, away: Collection[str]) -> None:
        """Find out whether one of those answers again with whom this node
        does not exchange: nothing else would tell. Each has its turn."""
        if away:
            turn = int(time.monotonic() / self._interval) % len(away)
            self._syncs[sorted(away)[turn]].ask_soon()

    def choose_soon(self) -> None:
        """This node leads its site, or does not any more."""
        self._choosing.wake()

    def has_asked(self, site: str) -> bool:
        """Say whether a site pulled from this one of late."""
        return (
            time.monotonic() - self._asked.get(site, -math.inf)
            < _ASKED_INTERVALS * self._interval
        )

    def asked(self, site: str, vector: Context) -> None:
        """A site pulls from this one.

        :param vector: what it has
        """
        self._asked[site] = time.monotonic()
        if site in self:
            self[site].shown = vector

    def _audience(self) -> Iterator[PeerSync]:
        """Yield those who are told of news: partners, and sites that have
        this one for a partner."""
        for site, sync in self.items():
            if sync.is_partner or self.has_asked(site):
                yield sync

    # -- news -------------------------------------------------------------
    def written(self) -> None:
        """This site has something new for all."""
        for sync in self._audience():
            sync.hint_soon()

    def hinted(self, site: str, news: Context | None) -> None:
        """A site has something new.

        :param news: all of that; None: it did not say
        """
        sync = self.get(site)
        if sync is not None:
            sync.hinted(news)

    def pull_soon(self) -> None:
        """Pull from all peers."""
        for sync in self.values():
            sync.pull_soon()

    def _news(self, source: PeerSync) -> None:
        """Records came from a peer: act on them, and pass the word on."""
        self._changed()
        pause = _GATHER_SECONDS * (1 if source.was_hinted else 2)
        with self._lock:
            self._sources.add(source)
            self._passes_on_at = min(
                self._passes_on_at, time.monotonic() + pause
            )
        self._passing.start()
        self._passing.wake()

    def _pass_on(self) -> float | None:
        """Tell others of what came, once it is time."""
        with self._lock:
            left = self._passes_on_at - time.monotonic()
            if left > 0:
                return None if left == math.inf else left
            self._passes_on_at = math.inf
            sources, self._sources = self._sources, set()
        for sync in self._audience():
            if sources != {sync}:
                sync.hint_soon()
        return None

    def audit_soon(self) -> None:
        """Let an audit with each peer be due."""
        for sync in self.values():
            sync.upkeep.audit_soon()

    def audit(self) -> dict[str, Any]:
        """Compare all records with each peer's, and heal what differs.

        :returns: site -> what was found, or ``{'error': …}``
        """
        found: dict[str, Any] = {}
        began = time.monotonic()
        for site, sync in progress_context.track('sites', self.items()):
            try:
                if sync.upkeep.audit(began):
                    self._news(sync)
                assert sync.upkeep.last is not None
                found[site] = dataclasses.asdict(sync.upkeep.last)
            except errors.GeoError as error:
                found[site] = {'error': str(error)}
        return found

    # -- sites ------------------------------------------------------------
    def sites(self) -> list[str]:
        """Return the names of all sites that are known."""
        return sorted(
            {record.id for record in self._log.list('site')}
            | {*self, self._site}
        )

    def members(self) -> list[str]:
        """Return the names of the sites that take part.

        :raises RecordCorrupt, RecordTooNew: a site's record can't be read:
            nothing may be decided without it
        """
        return membership.members(self._log, {*self, self._site})

    def answering(self) -> list[PeerClient]:
        """Return the peers that answered when they were asked last."""
        return [
            sync.peer
            for sync in self.values()
            if sync.reachable and not sync.is_silent
        ]

    def ask(self, site: str) -> Latest | None:
        """Ask a site what it wrote last; None if it can't be asked."""
        sync = self.get(site)
        if sync is None or sync.retired or sync.is_silent:
            return None
        return claim_verification.ask(sync.peer, self._attested)
