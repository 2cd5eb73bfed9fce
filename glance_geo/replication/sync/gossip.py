# SPDX-License-Identifier: Apache-2.0
"""Gossip: selects the peers with which a node syncs regularly, and forwards
change notifications.
"""

import dataclasses
from collections.abc import (
    Collection,
    ItemsView,
    Iterator,
    Mapping,
    Sequence,
    Set,
    ValuesView,
)
from typing import Any

from glance_geo.core import errors, overlay, progress_context
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Context
from glance_geo.core.user_messages import describe_record, shorten
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peers import Peer
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask, Signal
from glance_geo.replication.sync.peer_sync import PeerSync, SyncContext

# Interval at which the random gossip peers are selected again.
_DRAW_SECONDS = 600.0
_STOP_SECONDS = 5.0

_FEED_SECONDS = 10.0
# Time for recent writes to replicate before an audit reports a difference.
_SETTLE_SECONDS = 5.0


class PeerSyncs(Mapping[str, PeerSync]):
    """Maps each peer site's name to its ``PeerSync``, and coordinates
    replication with all peers.

    Iteration uses a snapshot, so peers can be added and removed concurrently.

    :ivar selection_task: selects the gossip peers; wake it after the site's
        leader has changed
    """

    def __init__(self, context: SyncContext):
        runtime, peers = context.runtime, context.peers
        self._context = context
        self._clock = runtime.clock
        self._peers = peers
        self._interval = context.intervals.sync
        self._drawn = 0
        self._distances: dict[str, float | None] = {}
        # The inputs and the result of the last gossip peer selection.
        self._chosen: tuple[Any, Collection[str]] = (None, ())
        # Copy-on-write: replaced, never modified.
        self._syncs = {
            site: PeerSync(context, peer) for site, peer in peers.items()
        }
        self.selection_task = runtime.task('gossip-peers', self._choose)
        self.forwarding_task = runtime.task(
            'notifications', self._forward_news
        )
        peers.changed.subscribe(self.selection_task.wake)
        context.received.subscribe(self.forwarding_task.wake)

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
        self.selection_task.start()
        self.forwarding_task.start()

    def stop(self) -> None:
        """Stop all exchanges, and wait up to 5 seconds for running ones."""
        self.selection_task.stop()
        self.forwarding_task.stop(0)
        for sync in self.values():
            sync.task.stop(0)
        deadline = self._clock.monotonic() + _STOP_SECONDS
        for sync in self.values():
            sync.task.stop(max(0.0, deadline - self._clock.monotonic()))

    def _follow_peer_table(self) -> None:
        """Start to sync with added peers, and stop with removed ones."""
        syncs = {}
        added = []
        for site, peer in self._peers.items():
            sync = self._syncs.get(site)
            if sync is None or sync.peer is not peer:
                sync = PeerSync(self._context, peer)
                added.append(sync)
            syncs[site] = sync
        if not added and len(syncs) == len(self._syncs):
            return
        previous, self._syncs = self._syncs, syncs
        for site, sync in previous.items():
            if syncs.get(site) is not sync:
                sync.task.stop(0)
        for sync in added:
            sync.start()
            # Pull once even if it is not a gossip peer. Discovery waits for
            # the result, which also measures the round-trip time.
            sync.pull_soon()

    @property
    def workers(self) -> Sequence[PeriodicTask]:
        return [
            self.selection_task,
            *(sync.task for sync in self.values() if sync.peer.is_gossip_peer),
        ]

    # -- gossip peer selection --------------------------------------------
    def _choose(self) -> float:
        """Select the peers with which this node syncs regularly."""
        self._follow_peer_table()
        unreachable = self._peers.unreachable()
        chosen: Collection[str] = ()
        if self._context.is_leader():
            draw = int(self._clock.time() // _DRAW_SECONDS)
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
        elif any(peer.relay is None for peer in unreachable):
            # Without gossip peers, this node may have no recent contact with a
            # core site, which it must ask to find a relay.
            cores = self.core_sites()
            self._probe_one([p for s, p in self._peers.items() if s in cores])
        self._probe_one(
            [peer for peer in unreachable if peer.site not in chosen]
        )
        for site, sync in self.items():
            if sync.peer.is_gossip_peer != (site in chosen):
                sync.peer.is_gossip_peer = site in chosen
                sync.task.wake()
        return self._interval

    def _gossip_peers(
        self, down: Collection[str], draw: int
    ) -> Collection[str]:
        candidates = [
            site for site, sync in self.items() if not sync.peer.retired
        ]
        inputs = (draw, down, candidates)
        if self._chosen[0] != inputs:
            selected = overlay.select_gossip_peers(
                self._peers.site,
                {site: self._distances.get(site) for site in candidates},
                down,
                draw,
            )
            if len(selected) < len(candidates):
                cores = self.core_sites().intersection(candidates) - {*down}
                core = overlay.core_peer(
                    self._peers.site, candidates, cores, draw
                )
                if core and cores.isdisjoint(selected):
                    selected |= {core}
            self._chosen = inputs, selected
        return self._chosen[1]

    def core_sites(self) -> set[str]:
        """Return the names of the core sites; empty if they cannot be read."""
        try:
            return {*membership.core_sites(self._context.records.list('site'))}
        except errors.GeoError:
            return set()  # the exchanges report the failure of the backend

    def _probe_one(self, peers: Collection[Peer]) -> None:
        """Probe one of some sites that are not gossip peers, in rotation."""
        if peers:
            ordered = sorted(peers, key=lambda peer: peer.site)
            turn = int(self._clock.monotonic() / self._interval)
            ordered[turn % len(ordered)].schedule_probe()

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

        The sites of a shared backend receive no records that they could
        announce in turn, so the writer notifies all reachable sites.
        """
        is_shared = self._context.records.replicates
        for sync in self.values():
            peer = sync.peer
            if (
                peer.is_gossip_peer
                or peer.has_sent_request
                or (is_shared and peer.reachable is not False)
            ):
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
        if self._context.records.replicates:
            self._context.received.emit()  # the backend has the records
        elif (sync := self.get(site)) is not None:
            sync.on_notification(news)

    def pull_soon(self) -> None:
        """Schedule a pull from every peer."""
        for sync in self.values():
            sync.pull_soon()

    def _forward_news(self) -> float | None:
        """Notify the other peers of received changes, once the batching delay
        has passed.
        """
        forward_at = self._context.forward_at
        sources = forward_at.copy()  # other tasks add entries
        if not sources:
            return None
        remaining = min(sources.values()) - self._clock.monotonic()
        if remaining > 0:
            return remaining
        for site in sources:
            del forward_at[site]
        for sync in self._audience():
            if sources.keys() != {sync.peer.site}:
                sync.notify_soon()
        return None

    def audit_soon(self) -> None:
        """Schedule an anti-entropy comparison with every peer."""
        for sync in self.values():
            sync.maintenance.audit_soon()

    def audit(self) -> dict[str, Any]:
        """Compare all local records with each peer's now, and repair the local
        ones.

        :returns: for each site that is not retired, the counts of
            ``AuditResult``, and an ``error`` if the audit failed or left a
            difference; empty if all sites share one metadata backend
        """
        if self._context.records.replicates:
            return {}
        retired = membership.retired_sites(self._context.records.list('site'))
        scans = self._context.digests.completed_scans
        results = self._audit_sites(self.keys() - retired, scans)
        pending = {s for s, one in results.items() if one.get('differing')}
        if not pending:
            return results
        for site in pending & self.keys():
            self[site].notify_soon()
        self._clock.sleep(_SETTLE_SECONDS)
        for site, again in self._audit_sites(pending, scans).items():
            first = results[site]
            first['merged'] += again.get('merged', 0)
            first['dropped'] += again.get('dropped', 0)
            keys = first['differing'].intersection(again.get('differing', ()))
            first['error'] = (
                _describe_difference(site, keys)
                if keys
                else again.get('error')
            )
        return results

    def _audit_sites(self, sites: Set[str], scans: int) -> dict[str, Any]:
        """Audit some peers; read all records again if the number of completed
        scans is still ``scans``, so that one scan serves all peers.
        """
        results, digests = {}, self._context.digests
        members = [item for item in self.items() if item[0] in sites]
        for site, sync in progress_context.track('sites', members):
            try:
                result = sync.audit(rescan=digests.completed_scans == scans)
                results[site] = dataclasses.asdict(result)
            except errors.GeoError as error:
                results[site] = {'error': str(error)}
        return results


def _describe_difference(site: str, keys: Set[str]) -> str:
    names = shorten(', '.join(map(describe_record, sorted(keys))))
    return (
        f'records that still differ: {len(keys)} ({names}). Run "glance-geo '
        f'audit" at site {site}, and "glance-geo quarantine list" at both '
        'sites'
    )


class ChangeFeedWatcher:
    """Detects writes by other nodes of this site, by following the metadata
    backend's change feed.

    :param written: emitted after new writes
    """

    def __init__(
        self, runtime: Runtime, records: SiteRecords, written: Signal
    ):
        self._records = records
        self._written = written
        self._position = 0
        self.task = runtime.task('change-feed', self._follow)

    def _follow(self) -> float:
        return (
            0.0
            if self.task.attempt(
                'Reading the change feed of the metadata backend', self._wait
            )
            else 1.0
        )

    def _wait(self) -> None:
        last = self._records.wait(self._position, _FEED_SECONDS)
        if last > self._position > 0:
            self._written.emit()
        self._position = max(self._position, last)
