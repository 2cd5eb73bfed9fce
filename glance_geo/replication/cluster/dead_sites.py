# SPDX-License-Identifier: Apache-2.0
"""Which sites have been silent for so long that what they have is no copy to
rely on."""

import threading
import time
from collections.abc import Callable, Collection, Mapping

from glance_geo.core.failure_detector import DowntimeTracker
from glance_geo.core.interfaces.records import LocalState
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.sync.peer_sync import PeerSync

PATIENCE_SECONDS = 86_400.0
"""What an operator has to find out that a site is down, and to mend it."""

_NOTE = 'absences'
# After a restart it goes on with the last whole hour.
_NOTED_SECONDS = 3600.0
# Silence counts so much where another site says that it reaches that one: it
# may be wrong, or lie for ever, and the bits can't be had from here.
_HEARSAY = 1 / 7
# With hundreds of sites, those with which this one does not exchange are tried
# so seldom, and so many at a time.
_TRIED_SECONDS = 3600.0
_AT_ONCE = 8


def _seconds(noted: Mapping[str, int]) -> dict[str, float]:
    return {site: hours * _NOTED_SECONDS for site, hours in noted.items()}


class AbsentSites:
    """Watches for how long other sites are silent. Safe for several threads.

    :param notes: of this site
    :param reached_by: returns another site that reaches a peer, as far as is
        known; None: none does
    :ivar patience: seconds of silence after which a site is absent; 0: it
        never is
    """

    def __init__(
        self,
        notes: LocalState,
        syncs: PeerSyncs,
        reached_by: Callable[[PeerSync], str | None],
    ):
        self._notes = notes
        self._syncs = syncs
        self._reached_by = reached_by
        self._lock = threading.Lock()
        self._found: DowntimeTracker | None = None
        self._noted: Mapping[str, int] = {}
        self._looked = 0.0
        self.patience = PATIENCE_SECONDS

    def look(self, sites: Collection[str]) -> dict[str, float]:
        """Return the absent sites, and for how many seconds each was silent.
        For the node that leads.

        :param sites: all that take part
        """
        with self._lock:
            if self._found is None:
                self._noted = self._notes.get(_NOTE)
                self._found = DowntimeTracker(_seconds(self._noted))
            now, last = time.monotonic(), self._looked
            self._looked = now
            self._found.update(
                {
                    site: self._silence(site, sync, last)
                    for site, sync in self._syncs.items()
                    if site in sites
                },
                now,
            )
            found = self._found.seconds
            self._note(found)
        self._try_others(now)
        return self._absent(found)

    def known(self) -> dict[str, float]:
        """Return the same, as the node that leads had it last: by the hour."""
        return self._absent(_seconds(self._notes.get(_NOTE)))

    def _absent(self, silent: Mapping[str, float]) -> dict[str, float]:
        return {
            site: seconds
            for site, seconds in silent.items()
            if 0 < self.patience <= seconds
        }

    def _silence(
        self, site: str, sync: PeerSync, since: float
    ) -> float | None:
        """Return how much the silence of a site counts since some time; see
        ``Absences.look``."""
        if sync.reachable is None:
            return None
        if (
            sync.reachable
            or sync.answered >= since
            or self._syncs.has_asked(site)
        ):
            return 0.0
        return 1.0 if self._reached_by(sync) is None else _HEARSAY

    def _note(self, found: Mapping[str, float]) -> None:
        hours = {
            site: int(seconds / _NOTED_SECONDS)
            for site, seconds in found.items()
            if seconds >= _NOTED_SECONDS
        }
        if hours != self._noted:
            self._noted = self._notes.change(_NOTE, lambda present: hours)

    def _try_others(self, now: float) -> None:
        """Have some sites tried that nobody asked for long."""
        old = sorted(
            (
                sync
                for sync in self._syncs.values()
                if not sync.is_partner
                and not sync.retired
                and now - sync.tried > _TRIED_SECONDS
            ),
            key=lambda sync: sync.tried,
        )
        for sync in old[:_AT_ONCE]:
            sync.ask_soon()
