# SPDX-License-Identifier: Apache-2.0
"""Assemble the agent's download path: source selection, limits and the
fetcher.
"""

import logging

from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.replication.cluster.peer_directory import PeerDirectory
from glance_geo.replication.replicas.inventory import ReplicaChanges
from glance_geo.replication.replicas.lease_relay import route_to
from glance_geo.replication.replicas.leases import Grantor
from glance_geo.replication.replicas.sources import (
    SourceFinder,
    SourceResolver,
)
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.settings import AgentSettings
from glance_geo.replication.transfer import encoder
from glance_geo.replication.transfer.bases import BaseFinder
from glance_geo.replication.transfer.block_cache import BlockCache
from glance_geo.replication.transfer.dispatcher import Dispatcher
from glance_geo.replication.transfer.encodings import Encodings
from glance_geo.replication.transfer.fetcher import Fetcher
from glance_geo.replication.transfer.requester import BlockRequester
from glance_geo.replication.transfer.sink import GroupWriter
from glance_geo.replication.transfer.throttle import Traffic

LOG = logging.getLogger(__name__)


class TransferService:
    """Downloads image data to this node from peers, within bandwidth limits.

    :ivar source_finder: finds the other nodes that may have an image
    :ivar sources: decides whether an image may be read here, and from which
        nodes
    :ivar encodings: makes and finds the encoded blocks that peers request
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
        run_encoder: encoder.Runner,
    ):
        self._peers = contacts.peers
        site, nodes = contacts.site, contacts.nodes
        self.traffic = Traffic(
            runtime.clock,
            records,
            nodes.notify_soon,
            settings.transfer_rate,
            settings.site_transfer_rates,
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
        self.replica_changes = ReplicaChanges(runtime, store)
        self.block_cache = BlockCache(store, settings.transfer_cache_size)
        bases = BaseFinder(runtime, store, self.sources)
        self.encodings = Encodings(
            runtime, store, self.block_cache, bases, run_encoder
        )
        self.writer = GroupWriter(
            runtime, store, self.sources, self.replica_changes
        )
        requester = BlockRequester(
            runtime,
            site,
            settings.transfer_encoding,
            self.traffic,
            bases,
            self.block_cache,
        )
        self.fetcher = Fetcher(
            runtime,
            settings.read_stall_timeout,
            self.sources,
            self.writer,
            Dispatcher(runtime, self.sources, requester),
            self.traffic.tracker,
        )

    def close(self) -> None:
        """Commit the most recently received chunks at shutdown, logging any
        failure.
        """
        self.encodings.stop()
        try:
            self.fetcher.close_idle_sessions(force=True)
        except errors.GeoError as error:
            LOG.warning(
                'Cannot commit the most recently downloaded chunks at '
                'shutdown: %s',
                error,
            )

    # -- source selection -------------------------------------------------
    def lease_grantors(self, image: str, manifest: bytes) -> list[Grantor]:
        """Return the peers that can be asked for a lease on a replica, best
        first.

        Only peers at member sites qualify.

        :raises ImageDataUnavailable: the image has no data with this manifest
        """
        members = self._peers.members()
        return [
            route_to(peer, self._peers)
            for peer in self.sources.order(image, manifest)
            if peer.site in members
        ]
