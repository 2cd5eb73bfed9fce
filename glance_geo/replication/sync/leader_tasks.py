# SPDX-License-Identifier: Apache-2.0
"""Periodic tasks that only the leader node of a site runs.

The leader publishes the site's record, reports its version vector, collects
tombstones and exchanges records with other sites. A leader that was paused
notices that it lost the leadership before it writes (``LeaderOnlyRecords``).
The remaining work is safe on two nodes at once, because pulls and stability
rounds only merge.
"""

import random
from collections.abc import Callable

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.cluster.site_keys import SiteKeys
from glance_geo.replication.cluster.site_status import SiteRecordPublisher
from glance_geo.replication.sync import record_compaction, tombstone_gc


class LeaderTasks:
    """Runs the once-per-site tasks: publishing the site record, and metadata
    garbage collection.

    Does nothing unless this node is the site's leader.

    :param records: record store wrapped by ``leader_only``
    :param trash_days: minimum number of days to keep deleted records
    :param tombstone_stats: updated by each tombstone collection
    """

    def __init__(
        self,
        rng: random.Random,
        records: SiteRecords,
        peers: PeerTable,
        publisher: SiteRecordPublisher,
        location_keys: SiteKeys,
        trash_days: float,
        tombstone_stats: tombstone_gc.TombstoneStats,
        is_leader: Callable[[], bool],
    ):
        self._rng = rng
        self._site = peers.site
        self._records = records
        self._peers = peers
        self._publisher = publisher
        self._location_keys = location_keys
        self._trash_days = trash_days
        self._is_leader = is_leader
        self._tombstone_stats = tombstone_stats

    def announce(self) -> None:
        """Publish this site's details to the other sites, if they have
        changed.

        The site's replicated membership record receives its address, peers,
        software release and free space, and the fingerprints of the keys that
        sign image location URLs. Does nothing unless this node is the site's
        leader.
        """
        if self._is_leader():
            self._publisher.announce()
            self._location_keys.announce()

    def run_once(self) -> None:
        """Run the periodic metadata maintenance that only one node per site
        does.

        This publishes the site's membership record. If due, it starts a survey
        of the writes that all sites have applied (a stability round). It then
        shrinks oversized records and garbage-collects tombstones. Idempotent.
        Does nothing unless this node is the site's leader.
        """
        if not self._is_leader():
            return
        self.announce()
        # A site without peers completes the round by itself.
        self._records.rounds.join_round(None, begin=True)
        if self._records.replication.stale_reason:
            return
        record_compaction.prune_siblings(
            self._records, self._site, self._peers.members(), self._rng
        )
        if self._records.replicates:
            return  # reads in progress at other sites are unknown
        tombstone_gc.collect(
            self._records,
            self._peers.members(),
            self._trash_days,
            self._tombstone_stats,
        )
        record_compaction.collect_field_tombstones(
            self._records, self._site, self._peers.members()
        )
