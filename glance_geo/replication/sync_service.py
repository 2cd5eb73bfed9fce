# SPDX-License-Identifier: Apache-2.0
"""Assembles and runs the components that replicate a site's metadata."""

import dataclasses
import functools
from collections.abc import Callable, Sequence
from typing import Any

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Context
from glance_geo.core.topology import Address
from glance_geo.replication.cluster import admission, retirement, site_keys
from glance_geo.replication.cluster.discovery import Discovery
from glance_geo.replication.cluster.distances import Distances
from glance_geo.replication.cluster.invitations import Invitations
from glance_geo.replication.cluster.liveness import LivenessMonitor
from glance_geo.replication.cluster.peer_directory import PeerDirectory
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.worker import Worker
from glance_geo.replication.settings import AgentSettings
from glance_geo.replication.sync import leader_tasks
from glance_geo.replication.sync.attestations import Attestations
from glance_geo.replication.sync.change_feed import ChangeFeedWatcher
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.gossip import Intervals, PeerSyncs
from glance_geo.replication.sync.index_check import PeriodicIndexCheck
from glance_geo.replication.sync.tombstone_gc import TombstoneStats


class MetadataSyncService:
    """Runs an agent's metadata replication: gossip, anti-entropy, discovery
    and failure detection.

    :param trash_days: minimum number of days to keep deleted records
    :param location_keys: returns the location signing keys that this site
        accepts
    :param changed: called after any local or replicated change of records
    :ivar syncs: the synchronizer for each peer site
    :ivar discovery: discovers further sites; None if disabled
    """

    def __init__(
        self,
        runtime: Runtime,
        agent_settings: AgentSettings,
        contacts: PeerDirectory,
        records: SiteRecords,
        intervals: Intervals,
        trash_days: float,
        location_keys: site_keys.Keys,
        changed: Callable[[], None],
    ):
        site, peers = contacts.site, contacts.peers
        self._records = records
        self._contacts = contacts
        self._changed = changed
        is_leader = contacts.heartbeat.is_leader
        self.digests = DigestCache(
            records, intervals.audit, lambda: self.syncs.audit_soon()
        )
        self.attested = Attestations(
            site, functools.partial(admission.check_peer, records)
        )
        self.syncs = PeerSyncs(
            records,
            peers,
            intervals,
            changed=self._on_records_received,
            is_leader=is_leader,
            digests=self.digests,
            attested=self.attested,
        )
        self.discovery = (
            None
            if contacts.connect is None
            else Discovery(
                site,
                contacts.admission,
                peers,
                contacts.connect,
                intervals.sync,
            )
        )
        self.liveness = LivenessMonitor(runtime, peers)
        self.distances = Distances(site, contacts.leader_records, peers)
        self.invitations = Invitations(site, records, contacts.admission)
        self.location_keys = site_keys.SiteKeys(site, records, location_keys)
        self.index = PeriodicIndexCheck(records, intervals.audit, is_leader)
        self.tombstones = TombstoneStats()
        self.leader_tasks = leader_tasks.LeaderTasks(
            site,
            contacts.leader_records,
            peers,
            contacts.publisher,
            self.location_keys,
            trash_days,
            self.tombstones,
            is_leader,
        )
        self._feed = ChangeFeedWatcher(records, self.written)

    def start(self) -> None:
        self.index.start()
        self.digests.start()
        self.syncs.start()
        self.liveness.worker.start()
        if self.discovery is not None:
            self.discovery.start()
        self._feed.start()

    def stop(self) -> None:
        self._feed.stop()
        self.liveness.worker.stop(0)
        if self.discovery is not None:
            self.discovery.stop()
        self.index.stop()
        self.digests.stop()
        self.syncs.stop()

    # -- change notifications ---------------------------------------------
    def written(self) -> None:
        """Notify the local components and the peers that this site has written
        records.
        """
        self._changed()
        self.digests.changed()
        self.syncs.written()

    def _on_records_received(self) -> None:
        """Notify the local components and nodes that a peer delivered new
        records.
        """
        self._contacts.publisher.mark()
        self._changed()
        self.digests.changed()
        self._contacts.nodes.notify_soon()
        if self.discovery is not None:
            self.discovery.refresh_soon()

    def nodes_changed(self) -> None:
        """Reselect the gossip peers and republish the site record after this
        site's nodes or leader changed.
        """
        self.syncs.choose_soon()
        self.leader_tasks.announce()
        self.syncs.written()

    # -- requests from other sites ----------------------------------------
    def asked(
        self, site: str, vector: Context, address: Address | None
    ) -> None:
        """Note the details that a site sent when it pulled metadata records.

        :param vector: the site's version vector, which shows the writes that
            it already has
        :param address: the site's advertised address, if any, used for peer
            discovery
        """
        self.syncs.asked(site, vector)
        if self.discovery is not None and address is not None:
            self.discovery.called(site, address)

    def joins(self, caller: Certificate) -> dict[str, Any]:
        """Handle an invited site's join request: redeem its token, and return
        its encrypted credentials.
        """
        response = self.invitations.take(caller)
        self.written()
        return response

    def leaves(self, site: str, request: dict[str, Any]) -> dict[str, Any]:
        """Handle a site's request to be retired.

        :param request: contains the site's version vector under ``vector``
        :raises PeerRefused: writes or image data exist only at that site
        """
        named = self._contacts.admission.named
        admission.take_over(self._records, self._contacts.site, site, named)
        retirement.release(
            self._records, site, self._contacts.site, request.get('vector')
        )
        self.written()
        return {}

    # -- status -----------------------------------------------------------
    @property
    def workers(self) -> Sequence[Worker]:
        return [
            *self.syncs.workers,
            self.liveness.worker,
            *([self.discovery.worker] if self.discovery is not None else []),
            self.index.worker,
            self.digests.worker,
            *self._feed.workers,
        ]

    def links(self, request: dict[str, Any]) -> dict[str, Any]:
        """Return the reachability and replication state of each peer site.

        This is cheaper than building the agent's full status report.

        :param request: if its ``backlog`` is true, also count the metadata
            writes that each side lacks
        :returns: ``{'peers': [...]}``, with one dictionary per peer, sorted by
            site name
        """
        local_vector = (
            self._records.replication.vector() if request['backlog'] else None
        )
        return {
            'peers': [
                {
                    **sync.status(),
                    **(
                        {}
                        if local_vector is None
                        else sync.backlog(local_vector)
                    ),
                }
                for _, sync in sorted(self.syncs.items())
            ]
        }

    def status(self) -> dict[str, Any]:
        """Return the metadata replication part of ``glance-geo status``.

        :returns: ``sites`` (the names of all known sites), ``peers`` (the
            state of the link to each peer), ``tombstones`` (garbage collection
            counts), ``index`` (results of checking the image search index) and
            ``location_keys`` (the state of the keys that sign image location
            URLs)
        """
        return {
            'sites': self._contacts.peers.sites(),
            'peers': [sync.status() for _, sync in sorted(self.syncs.items())],
            'tombstones': dataclasses.asdict(self.tombstones),
            'index': self.index.status(),
            'location_keys': self.location_keys.status(),
        }
