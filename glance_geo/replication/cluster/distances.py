# SPDX-License-Identifier: Apache-2.0
"""How far those sites are that this node has not measured.

The position of each site is in its record (``core.coordinates``). It is found
from the exchanges that there are anyway, and written seldom: each write goes
to all sites, and has them find out together what all have passed. That is done
once for all who write within some minutes, so all look at about the same time.
"""

import random
import time
from collections.abc import Callable, Mapping

from glance_geo.core import coordinates
from glance_geo.core.coordinates import Position, RTTSample
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.sync.peer_sync import PeerSync

FIELD = 'position'
# A site looks whether its position is right every so often; each time after
# twice as long, so that the times of all fall together, up to 21 hours.
_FIRST_SECONDS = 600
_LAST_SECONDS = _FIRST_SECONDS << 7
# Within this, one after another: each goes by what those before it found.
_APART_SECONDS = 300.0


def position(record: Record | None) -> Position | None:
    """Return where a site says that it is; None: it does not say."""
    return (
        None
        if record is None
        else coordinates.decode_position(resolved_values(record).get(FIELD))
    )


class Distances:
    """Estimates them, by what the sites say.

    :param log: as ``site_work.led`` gives it
    :param syncs: the exchange with each other site, which gets the estimate
    :ivar is_planned: says whether somebody plans by the distances between
        other sites
    """

    def __init__(
        self, site: str, log: SiteRecords, syncs: Mapping[str, PeerSync]
    ):
        self._site = site
        self._log = log
        self._syncs = syncs
        self.is_planned: Callable[[], bool] = lambda: False
        self._pause = _FIRST_SECONDS
        self._apart = random.random() * _APART_SECONDS
        self._looked = self._turn()

    def _turn(self) -> int:
        """Return the number of the last time to look."""
        return int((time.time() - self._apart) // self._pause)

    def estimate(self) -> None:
        """Estimate them anew; tell where this site is, if that is due. May be
        repeated."""
        positions = {
            record.id: found
            for record in self._log.list('site')
            if (found := position(record)) is not None
        }
        if self._turn() != self._looked:
            self._pause = min(2 * self._pause, _LAST_SECONDS)
            self._looked = self._turn()
            self._tell(positions)
        here = positions.get(self._site)
        for site, sync in self._syncs.items():
            there = positions.get(site)
            sync.estimate = (
                None
                if here is None or there is None
                else coordinates.distance(here, there)
            )

    def _tell(self, positions: Mapping[str, Position]) -> None:
        syncs = self._syncs.items()
        if self._log.stale_reason:
            return
        if not self.is_planned() and all(its.is_partner for _, its in syncs):
            return  # where all exchange with all, each is measured
        found = coordinates.improve_position(
            positions.get(self._site),
            [
                RTTSample(sync.peer.rtt, positions[site])
                for site, sync in syncs
                if sync.peer.rtt and site in positions
            ],
            self._site,
        )
        if found is not None:
            told = coordinates.encode_position(found)
            self._log.update(
                'site',
                self._site,
                lambda present: None if present is None else {FIELD: told},
            )
