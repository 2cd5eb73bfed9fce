# SPDX-License-Identifier: Apache-2.0
"""Advances the count of observed time; see ``core.records.observed_time``."""

import logging

from glance_geo import logs
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import observed_time
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)

_MAX_TICK_SECONDS = 60.0
_WORK = 'Expiry of the trash and of deleted images in backups'


class Timekeeper:
    """Counts the time during which this node's clock is not disputed.

    Every node runs one. An interval is added only if no other node has changed
    the count during it, so no time is counted twice.
    """

    def __init__(
        self, runtime: Runtime, records: SiteRecords, peers: PeerTable
    ):
        self._clock = runtime.clock
        self._records = records
        self._peers = peers
        self._incidents = logs.Incidents(LOG, runtime.clock.monotonic)
        self._ticked = runtime.clock.monotonic()
        self._count_us: int | None = None
        self._elapsed_us = 0
        self.task = runtime.task('observed-time', self._tick)

    def _tick(self) -> float:
        step_us = observed_time.step_us(self._records.trash_period_us)
        interval = min(step_us / 1e6, _MAX_TICK_SECONDS)
        before, self._ticked = self._ticked, self._clock.monotonic()
        if self._count_us is None:
            self._store(observed_time.START_US)
        elif self._is_disputed():
            self._incidents.failed(
                _WORK,
                "paused, because this node's clock differs from that of "
                'most peers',
            )
        else:
            self._incidents.succeeded(_WORK)
            # A suspended process has observed nothing.
            seconds = min(self._ticked - before, 2 * interval)
            self._elapsed_us += round(seconds * 1e6)
            if self._elapsed_us >= step_us:
                self._store(self._count_us)
        return interval

    def _store(self, from_us: int) -> None:
        # After a failed write, the interval is dropped: the stored count must
        # never make up for more than one step.
        elapsed_us, self._elapsed_us = self._elapsed_us, 0
        self._count_us = self._records.observed.advance(
            from_us, elapsed_us, self._clock.time_us()
        ).count_us

    def _is_disputed(self) -> bool:
        clients = [
            peer.client
            for peer in self._peers.responsive()
            if peer.is_gossip_peer
        ]
        return observed_time.is_disputed(
            [
                (client.certificate.role, client.clock_ahead)
                for client in clients
                if client.certificate and client.clock_ahead is not None
            ]
        )
