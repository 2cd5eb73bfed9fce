# SPDX-License-Identifier: Apache-2.0
"""Image bits from other nodes: whom they are asked of, and how they come."""

import logging
from collections.abc import Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.interfaces.sources import Candidate, ChunkProvider
from glance_geo.core.topology import site_of
from glance_geo.replication.cluster.peer_directory import Contacts
from glance_geo.replication.replicas.ipfs_backend import Swarm
from glance_geo.replication.replicas.source_finder import Holders
from glance_geo.replication.replicas.sources import Sources
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.transfer.image_fetcher import ImageFetcher
from glance_geo.replication.transfer.traffic import Traffic

LOG = logging.getLogger(__name__)


class Transfers:
    """Brings chunks to a node, within what its links may carry.

    :param site_wide: whether all projects share chunks
    :ivar holders: which other nodes may have an image
    :ivar sources: whether an image may be read here, and from whom
    :ivar traffic: budgets of the links, and what was stopped
    """

    def __init__(
        self,
        contacts: Contacts,
        syncs: PeerSyncs,
        log: SiteRecords,
        store: LocalChunks,
        swarm: Swarm,
        site_wide: bool,
    ):
        self._syncs = syncs
        self._swarm = swarm
        site, nodes = contacts.site, contacts.nodes
        self.traffic = Traffic(site, log.local_state, nodes.hint_soon)
        self.holders = Holders(contacts.node, log, syncs, nodes)
        self.holders.is_full = self.traffic.fetched.is_full
        self.sources = Sources(site, log, self.holders, site_wide)
        self.fetcher = ImageFetcher(
            store,
            self.sources.permit,
            self.candidates,
            contacts.node,
            self.traffic.movements,
            self.sources.tenant,
        )
        swarm.measure(self.traffic.measured)

    def close(self) -> None:
        """Make durable what came last."""
        try:
            self.fetcher.close_idle_sessions(force=True)
        except errors.GeoError as error:
            LOG.warning('Last chunks: %s', error)

    # -- whom to ask ------------------------------------------------------
    def order(self, image: str, manifest: bytes) -> Sequence[ChunkProvider]:
        """Return whom to ask for an image's chunks, best first.

        :raises BitsUnavailable: the image lists no such data
        """
        return self._swarm.with_peers(
            [
                self.traffic.limited(peer, peer.site)
                for peer in self.sources.order(image, manifest)
            ]
        )

    def candidates(self, image: str, manifest: bytes) -> Sequence[Candidate]:
        """Return the same, and how much of it each has.

        :raises BitsUnavailable: the image lists no such data
        """
        return self._swarm.with_candidates(
            [
                each._replace(
                    provider=self.traffic.limited(
                        each.provider, site_of(each.node)
                    )
                )
                for each in self.sources.candidates(image, manifest)
            ]
        )

    def keepers(self, image: str, manifest: bytes) -> list[PeerClient]:
        """Return the peers whose promise to keep a copy counts, best first.

        :raises BitsUnavailable: the image lists no such data
        """
        members = self._syncs.members()
        return [
            peer
            for peer in self.sources.order(image, manifest)
            if peer.site in members
        ]

    def check_holders(self, bits: ImageInfo, manifest: bytes) -> None:
        """Return if it is this node's turn to fetch an image, and somebody
        can be asked for it. Asks nobody.

        :raises BitsUnavailable, ComesBeside, ComesLater: see ``Holders``
        """
        self.holders.check_turn(bits, manifest)
        if not self._swarm.has_chunks:
            self.holders.check(bits, manifest)
            self.holders.check_links(
                bits, manifest, self.traffic.fetched.copy_by
            )

    # -- telling ----------------------------------------------------------
    def status(self) -> dict[str, Any]:
        """Return what ``glance-geo status`` shows of them."""
        return {
            'chunks_received': self.fetcher.chunks_received,
            'transfers': self.traffic.state({}),
        }
