# SPDX-License-Identifier: Apache-2.0
"""Estimates round-trip times to sites that this node has not measured.

Each site publishes network coordinates in its record (``core.coordinates``),
computed from its normal traffic. Updates are rare, because each is replicated
to all sites and triggers a stability round. One round covers all writes within
a few minutes, so all sites update at about the same time.
"""

from collections.abc import Mapping

from glance_geo.core import coordinates, decisions
from glance_geo.core.coordinates import Position, RTTSample
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.runtime.runtime import Runtime

FIELD = 'position'
# Interval between checks of this site's coordinates. It doubles up to 21
# hours, which keeps the checks of all sites aligned.
_FIRST_SECONDS = 600
_LAST_SECONDS = _FIRST_SECONDS << 7
# Sites spread their checks over this period, so that each can use the results
# of earlier ones.
_JITTER_SECONDS = 300.0


def position(record: Record | None) -> Position | None:
    """Return the network coordinates published in a site record, or None if
    there are none.
    """
    return (
        None
        if record is None
        else coordinates.decode_position(resolved_values(record).get(FIELD))
    )


class Distances:
    """Estimates the round-trip time to peers without measuring it.

    The estimates are computed from the network coordinates that each site
    publishes in its record.

    :param records: record store that applies updates only while this node is
        its site's leader
    :param peers: the peers, whose ``estimated_rtt`` receives the result
    """

    def __init__(
        self, runtime: Runtime, records: SiteRecords, peers: PeerTable
    ):
        self._clock = runtime.clock
        self._site = peers.site
        self._records = records
        self._peers = peers
        self._pause = _FIRST_SECONDS
        self._jitter = runtime.random.random() * _JITTER_SECONDS
        self._checked_turn = self._turn()

    def _turn(self) -> int:
        """Return the sequence number of the current check interval."""
        return int((self._clock.time() - self._jitter) // self._pause)

    def estimate(self) -> None:
        """Update each peer's estimated round-trip time, and publish this
        site's coordinates if an update is due.
        """
        positions = {
            record.id: site_position
            for record in self._records.list('site')
            if (site_position := position(record)) is not None
        }
        if self._turn() != self._checked_turn:
            self._pause = min(2 * self._pause, _LAST_SECONDS)
            self._checked_turn = self._turn()
            self._publish(positions)
        local = positions.get(self._site)
        for site, peer in self._peers.items():
            remote = positions.get(site)
            peer.estimated_rtt = (
                None
                if local is None or remote is None
                else coordinates.distance(local, remote)
            )

    def _has_replica_sets(self) -> bool:
        """Return True if placement needs the distances between other sites."""
        placements = self._records.list('placement')
        return any(map(decisions.replica_set_of, placements))

    def _publish(self, positions: Mapping[str, Position]) -> None:
        peers = self._peers.items()
        if self._records.replication.stale_reason:
            return
        if (
            all(peer.is_gossip_peer for _, peer in peers)
            and not self._has_replica_sets()
        ):
            return  # in a full mesh, every link is measured
        improved = coordinates.improve_position(
            positions.get(self._site),
            [
                RTTSample(peer.client.rtt, positions[site])
                for site, peer in peers
                if peer.client.rtt and site in positions
            ],
            self._site,
        )
        if improved is not None:
            encoded = coordinates.encode_position(improved)
            self._records.update(
                'site',
                self._site,
                lambda present: None if present is None else {FIELD: encoded},
            )
