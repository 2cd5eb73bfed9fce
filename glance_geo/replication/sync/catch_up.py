# SPDX-License-Identifier: Apache-2.0
"""Pulls from the peers at once when a client requests an unknown image.

The image may have just been created at another site. A catch-up consists of
ordinary pulls and does not name the image, so all waiting requests share the
same pulls, and their rate does not depend on the number of requests. See
decision 0031.
"""

import math
from collections.abc import Iterable

import cachetools.func

from glance_geo.replication.rpc.local_messages import (
    CatchUpRequest,
    CatchUpResponse,
)
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.sync.peer_sync import PeerSync

MAX_PEERS = 8
"""Maximum number of sites from which one catch-up pulls."""
PULL_INTERVAL_SECONDS = 1.0
"""Average time between the extra pulls from one site, after a burst."""
BURST = 30
"""Number of extra pulls from one site that need not wait for the interval."""
_CORE_SITES_SECONDS = 10.0


class CatchUp:
    """Schedules the pulls for which glance-api waits. Never blocks.

    Concurrent calls can at worst schedule a surplus pull, so there is no lock.
    """

    def __init__(self, clock: Clock, syncs: PeerSyncs):
        self._clock = clock
        self._syncs = syncs
        self._core_sites = cachetools.func.ttl_cache(
            1, _CORE_SITES_SECONDS, clock.monotonic
        )(syncs.core_sites)
        # For each site, the time at which its whole burst is available again.
        self._refilled_at: dict[str, float] = {}

    def poll(self, request: CatchUpRequest) -> CatchUpResponse:
        """Start or continue a catch-up, and report whether it has ended."""
        since = request.since
        if since is None:
            since = self._clock.monotonic()
        awaited = [
            sync
            for sync in self._select_peers(request.timeout)
            if sync.current_as_of < since
        ]
        for sync in awaited:
            if not sync.has_pull_after(since) and self._allow(sync.peer.site):
                sync.pull_soon()
        return CatchUpResponse(since, is_done=not awaited)

    def _select_peers(self, timeout: float) -> Iterable[PeerSync]:
        """Return the sites to pull from. Core sites are first, because a
        central control plane creates its images there.
        """
        cores = self._core_sites()
        preferred = sorted(
            (sync for sync in self._syncs.values() if not sync.peer.retired),
            key=lambda sync: (
                sync.peer.site not in cores,
                not sync.peer.is_gossip_peer,
                sync.peer.distance or math.inf,
            ),
        )
        # Unresponsive sites are not replaced by others. A disconnected site
        # would otherwise wait for every site of a large cloud in turn.
        return [
            sync
            for sync in preferred[:MAX_PEERS]
            if not sync.peer.is_unresponsive and sync.busy_seconds < timeout
        ]

    def _allow(self, site: str) -> bool:
        """Count an extra pull, unless it exceeds the rate limit.

        This is the generic cell rate algorithm (ITU-T I.371).
        """
        now = self._clock.monotonic()
        refilled_at = max(now, self._refilled_at.get(site, now))
        if refilled_at - now >= BURST * PULL_INTERVAL_SECONDS:
            return False
        self._refilled_at[site] = refilled_at + PULL_INTERVAL_SECONDS
        return True
