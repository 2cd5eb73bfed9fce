# SPDX-License-Identifier: Apache-2.0
"""The exchange of records with other sites, and what a site does for it."""

import dataclasses
import functools
from collections.abc import Callable, Sequence
from typing import Any

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Context
from glance_geo.core.topology import Address
from glance_geo.replication.cluster import (
    admission,
    leader_tasks,
    retirement,
    site_keys,
)
from glance_geo.replication.cluster.dead_sites import DeadSiteDetector
from glance_geo.replication.cluster.discovery import Discovery
from glance_geo.replication.cluster.distances import Distances
from glance_geo.replication.cluster.invitations import Invitations
from glance_geo.replication.cluster.liveness import LivenessMonitor
from glance_geo.replication.cluster.peer_directory import PeerDirectory
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.worker import Worker
from glance_geo.replication.sync.attestations import Attestations
from glance_geo.replication.sync.change_feed import Feed
from glance_geo.replication.sync.digest_cache import OwnDigests
from glance_geo.replication.sync.gossip import Intervals, PeerSyncs
from glance_geo.replication.sync.index_check import IndexWatch
from glance_geo.replication.sync.tombstone_gc import Tombstones


class SiteExchange:
    """Has all sites know what each of them wrote.

    :param peers: the sites to begin with
    :param trash_days: days for which what was deleted stays at least
    :param location_keys: returns those that this site accepts
    :param changed: called when records changed here, whoever wrote them
    :param reached: called when a site answers that did not
    :ivar syncs: the exchange with each site
    :ivar absent: which of them have been silent for long
    :ivar discovery: finds more of them; None: there are no others
    """

    def __init__(
        self,
        contacts: PeerDirectory,
        log: SiteRecords,
        peers: Sequence[PeerClient],
        intervals: Intervals,
        trash_days: float,
        location_keys: site_keys.Keys,
        changed: Callable[[], None],
        reached: Callable[[], None],
    ):
        site = contacts.site
        self._log = log
        self._contacts = contacts
        self._changed = changed
        leads = contacts.presence.is_leader
        self.digests = OwnDigests(
            log, intervals.audit, lambda: self.syncs.audit_soon()
        )
        self.attested = Attestations(
            site, functools.partial(admission.check_peer, log)
        )
        self.syncs = PeerSyncs(
            site,
            log,
            peers,
            intervals,
            changed=self._came,
            reached=reached,
            leads=leads,
            digests=self.digests,
            attested=self.attested,
        )
        if contacts.twins is not None:
            contacts.twins.answering = self.syncs.answering
        self.discovery = (
            None
            if contacts.connect is None
            else Discovery(
                site,
                contacts.admission,
                self.syncs,
                contacts.connect,
                intervals.sync,
            )
        )
        self.reach = LivenessMonitor(self.syncs)
        self.absent = DeadSiteDetector(
            log.local_state, self.syncs, self.reach.reached_by
        )
        self.distances = Distances(site, contacts.led, self.syncs)
        self.invitations = Invitations(site, log, contacts.admission)
        self.location_keys = site_keys.SiteKeys(site, log, location_keys)
        self.index = IndexWatch(log, intervals.audit, leads)
        self.tombstones = Tombstones()
        self.site_work = leader_tasks.LeaderTasks(
            site,
            contacts.led,
            self.syncs,
            contacts.standing,
            self.location_keys,
            trash_days,
            self.tombstones,
            leads,
        )
        self._feed = Feed(log, self.written)

    def start(self) -> None:
        self.index.start()
        self.digests.start()
        self.syncs.start()
        self.reach.worker.start()
        if self.discovery is not None:
            self.discovery.start()
        self._feed.start()

    def stop(self) -> None:
        self._feed.stop()
        self.reach.worker.stop(0)
        if self.discovery is not None:
            self.discovery.stop()
        self.index.stop()
        self.digests.stop()
        self.syncs.stop()

    # -- news -------------------------------------------------------------
    def written(self) -> None:
        """This site wrote records."""
        self._changed()
        self.digests.changed()
        self.syncs.written()

    def _came(self) -> None:
        """Records came from a peer."""
        self._contacts.standing.mark()
        self._changed()
        self.digests.changed()
        self._contacts.nodes.hint_soon()
        if self.discovery is not None:
            self.discovery.refresh_soon()

    def nodes_changed(self) -> None:
        """Another node of this site leads, came or went."""
        self.syncs.choose_soon()
        self.site_work.announce()
        self.syncs.written()

    # -- what other sites ask ---------------------------------------------
    def asked(
        self, site: str, vector: Context, address: Address | None
    ) -> None:
        """A site pulls from this one."""
        self.syncs.asked(site, vector)
        if self.discovery is not None and address is not None:
            self.discovery.called(site, address)

    def joins(self, caller: Certificate) -> dict[str, Any]:
        """A site comes that was invited."""
        found = self.invitations.take(caller)
        self.written()
        return found

    def leaves(self, site: str, asked: dict[str, Any]) -> dict[str, Any]:
        """A site wants to be released."""
        named = self._contacts.admission.named
        admission.take_over(self._log, self._contacts.site, site, named)
        retirement.release(
            self._log, site, self._contacts.site, asked.get('vector')
        )
        self.written()
        return {}

    # -- telling ----------------------------------------------------------
    @property
    def workers(self) -> Sequence[Worker]:
        return [
            *self.syncs.workers,
            self.reach.worker,
            *([self.discovery.worker] if self.discovery is not None else []),
            self.index.worker,
            self.digests.worker,
            *self._feed.workers,
        ]

    def links(self, asked: dict[str, Any]) -> dict[str, Any]:
        """Tell of the ``peers`` alone, which costs less than a status; with
        ``backlog``, also how many writes they lack."""
        mine = self._log.vector() if asked['backlog'] else None
        return {
            'peers': [
                {
                    **sync.status(),
                    **self.reach.status(sync),
                    **({} if mine is None else sync.backlog(mine)),
                }
                for _, sync in sorted(self.syncs.items())
            ]
        }

    def status(self) -> dict[str, Any]:
        """Return what ``glance-geo status`` shows of it."""
        return {
            'sites': self.syncs.sites(),
            'peers': [
                {**sync.status(), **self.reach.status(sync)}
                for _, sync in sorted(self.syncs.items())
            ],
            'tombstones': dataclasses.asdict(self.tombstones),
            'index': self.index.status(),
            'location_keys': self.location_keys.status(),
        }
