# SPDX-License-Identifier: Apache-2.0
"""Assemble the agent's download path: source selection, limits and the
fetcher.
"""

import logging
from collections.abc import Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.topology import site_of
from glance_geo.replication.cluster.peer_directory import PeerDirectory
from glance_geo.replication.replicas.inventory import ReplicaChanges
from glance_geo.replication.replicas.sources import (
    SourceFinder,
    SourceResolver,
)
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.settings import AgentSettings
from glance_geo.replication.transfer.fetcher import Fetcher, FetchSettings
from glance_geo.replication.transfer.seeder import Seeder
from glance_geo.replication.transfer.throttle import Traffic

LOG = logging.getLogger(__name__)


class MeteredSources:
    """The peers as ``ImageSources``, with counted and limited traffic."""

    def __init__(self, resolver: SourceResolver, traffic: Traffic):
        self._resolver = resolver
        self._traffic = traffic

    def permit(self, image: str, manifest: bytes) -> str:
        return self._resolver.permit(image, manifest)

    def tenant(self, image: str, manifest: bytes) -> str:
        return self._resolver.tenant(image, manifest)

    def allows(self, image: str, manifest: bytes, site: str) -> bool:
        return self._resolver.allows(image, manifest, site)

    def outage_start(self, image: str, manifest: bytes, since: float) -> float:
        return self._resolver.outage_start(image, manifest, since)

    def candidates(self, image: str, manifest: bytes) -> Sequence[Candidate]:
        """Return the possible download sources of an image, best first.

        Each has a rate-limited provider, and a rank that shows whether its
        replica is complete, partial or at this site.

        :raises ImageDataUnavailable: the image has no data with this manifest
        """
        return [
            candidate._replace(
                provider=self._traffic.limited(
                    candidate.provider, site_of(candidate.node)
                )
            )
            for candidate in self._resolver.candidates(image, manifest)
        ]


class TransferService:
    """Downloads image data to this node from peers, within bandwidth limits.

    :ivar source_finder: finds the other nodes that may have an image
    :ivar sources: decides whether an image may be read here, and from which
        nodes
    :ivar seeder: the state of the images that peers download from this node
    :ivar replica_changes: receives the chunks that the fetcher stores
    :ivar traffic: the bandwidth limits and the paused transfers
    """

    def __init__(
        self,
        runtime: Runtime,
        settings: AgentSettings,
        contacts: PeerDirectory,
        records: SiteRecords,
        store: LocalChunks,
    ):
        self._peers = contacts.peers
        site, nodes = contacts.site, contacts.nodes
        self.traffic = Traffic(
            runtime.clock,
            site,
            records.local_state,
            nodes.notify_soon,
            settings.transfer_rate,
            settings.site_transfer_rates,
            settings.transfer_encoding,
        )
        self.source_finder = SourceFinder(
            runtime.clock,
            contacts.node,
            records,
            contacts.peers,
            nodes,
            self.traffic.incoming,
        )
        self.sources = SourceResolver(
            site, records, self.source_finder, settings.replicas.site_wide
        )
        self.metered_sources = MeteredSources(self.sources, self.traffic)
        self.seeder = Seeder(runtime, contacts.node)
        self.replica_changes = ReplicaChanges(runtime, store)
        self.fetcher = Fetcher(
            runtime,
            FetchSettings(
                contacts.node,
                settings.read_stall_timeout,
                settings.hedge_budget,
            ),
            store,
            self.metered_sources,
            self.seeder,
            self.traffic.tracker,
            self.replica_changes,
        )

    def close(self) -> None:
        """Commit the most recently received chunks at shutdown, logging any
        failure.
        """
        try:
            self.fetcher.close_idle_sessions(force=True)
        except errors.GeoError as error:
            LOG.warning(
                'Cannot commit the most recently downloaded chunks at '
                'shutdown: %s',
                error,
            )

    # -- source selection -------------------------------------------------
    def lease_grantors(self, image: str, manifest: bytes) -> list[PeerClient]:
        """Return the peers that can be asked for a lease on a replica, best
        first.

        A lease is a commitment to keep the replica. Only peers at member sites
        qualify.

        :raises ImageDataUnavailable: the image has no data with this manifest
        """
        members = self._peers.members()
        return [
            peer
            for peer in self.sources.order(image, manifest)
            if peer.site in members
        ]
