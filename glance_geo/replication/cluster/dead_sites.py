# SPDX-License-Identifier: Apache-2.0
"""Detects dead sites: sites that have been unreachable for so long that their
replicas no longer count.
"""

import threading
import time
from collections.abc import Callable, Collection, Mapping

from glance_geo.core.failure_detector import DowntimeTracker
from glance_geo.core.interfaces.records import LocalState
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.sync.peer_sync import PeerSync

DEAD_AFTER_SECONDS = 86_400.0
"""Default downtime after which a site is dead. It gives an operator time to
notice and repair an outage.
"""

_STATE_KEY = 'absences'
# Downtime is persisted in full hours, and counting resumes from there after a
# restart.
_SAVE_UNIT_SECONDS = 3600.0
# Weight of downtime while another site claims to reach the site. The claim may
# be wrong or malicious, and this site still cannot download image data from
# there.
_INDIRECT_WEIGHT = 1 / 7
# Sites that are not gossip peers are probed at this interval and in batches of
# this size, which limits the traffic in large clusters.
_TRIED_SECONDS = 3600.0
_AT_ONCE = 8


def _seconds(noted: Mapping[str, int]) -> dict[str, float]:
    return {site: hours * _SAVE_UNIT_SECONDS for site, hours in noted.items()}


class DeadSiteDetector:
    """Detects sites that have been unreachable long enough to be dead.

    The replicas at a dead site no longer count. Thread-safe.

    :param local_state: key-value store that is private to this site, in which
        downtimes are persisted
    :param syncs: provides the reachability of each peer
    :param reached_by: returns another site that is known to reach a peer, or
        None
    :ivar dead_after: seconds of downtime after which a site is dead; 0 means
        never
    """

    def __init__(
        self,
        local_state: LocalState,
        syncs: PeerSyncs,
        reached_by: Callable[[PeerSync], str | None],
    ):
        self._local_state = local_state
        self._syncs = syncs
        self._reached_by = reached_by
        self._lock = threading.Lock()
        self._tracker: DowntimeTracker | None = None
        self._saved_hours: Mapping[str, int] = {}
        self._checked_at = 0.0
        self.dead_after = DEAD_AFTER_SECONDS

    def refresh(self, sites: Collection[str]) -> dict[str, float]:
        """Update the downtimes, and return the dead sites with their downtime
        in seconds.

        Call this only on the site's leader node.

        :param sites: the names of all member sites
        """
        with self._lock:
            if self._tracker is None:
                self._saved_hours = self._local_state.get(_STATE_KEY)
                self._tracker = DowntimeTracker(_seconds(self._saved_hours))
            now, last = time.monotonic(), self._checked_at
            self._checked_at = now
            self._tracker.update(
                {
                    site: self._downtime_weight(site, sync, last)
                    for site, sync in self._syncs.items()
                    if site in sites
                },
                now,
            )
            downtimes = self._tracker.seconds
            self._save(downtimes)
        self._try_others(now)
        return self._dead(downtimes)

    def known(self) -> dict[str, float]:
        """Return the dead sites with their downtime in seconds, as last
        persisted by the leader node (rounded down to hours).
        """
        return self._dead(_seconds(self._local_state.get(_STATE_KEY)))

    def _dead(self, silent: Mapping[str, float]) -> dict[str, float]:
        return {
            site: seconds
            for site, seconds in silent.items()
            if 0 < self.dead_after <= seconds
        }

    def _downtime_weight(
        self, site: str, sync: PeerSync, since: float
    ) -> float | None:
        """Return the weight (0 to 1) with which the time after ``since``
        counts as downtime, or None if unknown; see ``DowntimeTracker.update``.
        """
        if sync.reachable is None:
            return None
        if (
            sync.reachable
            or sync.answered >= since
            or self._syncs.has_sent_request(site)
        ):
            return 0.0
        return 1.0 if self._reached_by(sync) is None else _INDIRECT_WEIGHT

    def _save(self, downtimes: Mapping[str, float]) -> None:
        hours = {
            site: int(seconds / _SAVE_UNIT_SECONDS)
            for site, seconds in downtimes.items()
            if seconds >= _SAVE_UNIT_SECONDS
        }
        if hours != self._saved_hours:
            self._saved_hours = self._local_state.change(
                _STATE_KEY, lambda present: hours
            )

    def _try_others(self, now: float) -> None:
        """Schedule probes of a few sites that have not been contacted for a
        long time.
        """
        old = sorted(
            (
                sync
                for sync in self._syncs.values()
                if not sync.is_gossip_peer
                and not sync.retired
                and now - sync.tried > _TRIED_SECONDS
            ),
            key=lambda sync: sync.tried,
        )
        for sync in old[:_AT_ONCE]:
            sync.schedule_probe()
