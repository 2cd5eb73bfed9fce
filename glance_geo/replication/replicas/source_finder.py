# SPDX-License-Identifier: Apache-2.0
"""Ranks the nodes from which an image can be downloaded, from local state."""

import hashlib
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.replicas.lookup import read_reports
from glance_geo.core.replicas.model import Replica
from glance_geo.core.topology import NodeName
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.cluster.peers import Peer
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.rpc.peer_client import PeerClient

# Cache time of a ranking. Reading hundreds of peers' reports takes 50 ms.
_SECONDS = 2.0
_COMPLETE, _HOME, _PARTIAL, _UNKNOWN = range(4)
# Maximum number of nodes tried that never responded and report no replica.
_MAX_UNPROVEN = 3


class _Node(NamedTuple):
    """Another node that may have image data.

    :ivar distance: measured or estimated round-trip time in seconds; 0 if
        unknown
    :ivar is_same_site: whether the node belongs to this site
    :ivar is_suspect: its last request failed, so other nodes are tried first
    :ivar is_down: it is considered unreachable, beyond one lost response
    """

    name: NodeName
    peer: PeerClient
    distance: float
    is_same_site: bool
    is_suspect: bool
    is_down: bool


class SourceFinder:
    """Ranks other nodes as download sources for an image, without network
    calls.

    :param node: name of this node
    :param peers: the other sites, with their reachability
    :param nodes: clients for the individual nodes of multi-node sites
    :ivar is_full: returns True if the link to a site is saturated
    """

    def __init__(
        self,
        node: NodeName,
        records: RecordReader,
        peers: Mapping[str, Peer],
        nodes: NodeClients,
    ):
        self._node = node
        self._records = records
        self._peers = peers
        self._nodes = nodes
        self.is_full: Callable[[str], bool] = lambda site: False
        self._last: tuple[tuple[str, bytes], float, dict[NodeName, int]] = (
            ('', b''),
            0.0,
            {},
        )

    def _others(self) -> Iterator[_Node]:
        for name, peer in self._nodes.same_site().items():
            yield _Node(
                name,
                peer,
                peer.rtt or 0.0,
                True,
                peer.is_unresponsive,
                peer.is_unresponsive,
            )
        for remote in list(self._peers.values()):
            for name, peer in self._nodes.for_site(remote.client).items():
                if peer is remote.client:
                    is_suspect = remote.is_unresponsive
                    is_down = remote.reachable is False
                else:
                    is_suspect = is_down = peer.is_unresponsive
                distance = peer.rtt or remote.distance or 0.0
                yield _Node(name, peer, distance, False, is_suspect, is_down)

    def _read_reports(
        self, nodes: Iterable[NodeName], image_info: ImageInfo, manifest: bytes
    ) -> dict[NodeName, Replica]:
        """Return node -> its replica report for one manifest of an image."""
        return {
            timed.report.node: timed.report
            for timed in read_reports(self._records, image_info, nodes)
            if timed.report.manifest == manifest.hex()
        }

    def _rank(
        self, image_info: ImageInfo, manifest: bytes
    ) -> dict[NodeName, int]:
        rank = {
            node.name: _HOME if node.peer.site == image_info.home else _UNKNOWN
            for node in self._others()
        }
        for node, report in self._read_reports(
            rank, image_info, manifest
        ).items():
            if node in rank and report.total_chunks:
                # A complete shard ranks as complete: its node reports missing
                # chunks at once.
                rank[node] = _COMPLETE if report.is_healthy else _PARTIAL
        return rank

    def _recent_rank(
        self, image_info: ImageInfo, manifest: bytes
    ) -> dict[NodeName, int]:
        """Return the node ranks, cached briefly while one image is
        downloaded.
        """
        cached_key, until, rank = self._last
        if (
            cached_key != (image_info.image, manifest)
            or time.monotonic() >= until
        ):
            rank = self._rank(image_info, manifest)
            self._last = (
                (image_info.image, manifest),
                time.monotonic() + _SECONDS,
                rank,
            )
        return rank

    def order(
        self, image_info: ImageInfo, manifest: bytes
    ) -> list[PeerClient]:
        """Return the peers that may have an image's data, best source
        first.
        """
        return [source.peer for source in self._ranked(image_info, manifest)]

    def candidates(
        self, image_info: ImageInfo, manifest: bytes
    ) -> list[Candidate]:
        """Return the nodes that may have an image's data, best source first.

        Each candidate's rank marks it as a node of this site, or as a remote
        node that is expected to have the complete image. The rank is None for
        unreachable nodes and all others.
        """
        rank = self._recent_rank(image_info, manifest)

        def source_rank(node: _Node) -> SourceRank | None:
            if node.is_down:
                return None
            if node.is_same_site:
                return SourceRank.SAME_SITE
            is_complete = rank.get(node.name) in (_COMPLETE, _HOME)
            return SourceRank.COMPLETE if is_complete else None

        return [
            Candidate(source.name, source.peer, source_rank(source))
            for source in self._ranked(image_info, manifest)
        ]

    def _ranked(self, image_info: ImageInfo, manifest: bytes) -> list[_Node]:
        """Return the nodes that may have an image's data, best first.

        The order is: nodes of this site, complete replicas, the home site,
        partial replicas, and all others, because reports can be out of date.
        Within a group, unsaturated links and nearer nodes come first. Suspect
        nodes come last.
        """
        rank = self._recent_rank(image_info, manifest)
        ranked = sorted(
            self._others(),
            key=lambda node: (
                node.is_suspect,
                not node.is_same_site,
                rank.get(node.name, _UNKNOWN),
                self.is_full(node.peer.site),
                node.distance,
                node.name,
            ),
        )
        # Each costs a timeout, and a malicious site could invent many.
        unproven = [
            node
            for node in ranked
            if node.is_down
            and node.peer.rtt is None
            and rank.get(node.name, _UNKNOWN) == _UNKNOWN
        ]
        return [
            node for node in ranked if node not in unproven[_MAX_UNPROVEN:]
        ]

    def check(self, image_info: ImageInfo, manifest: bytes) -> None:
        """Raise an error if every site known to have an image's data is down.

        Makes no network calls, so that many pulls do not queue up behind
        timeouts.

        :raises ImageDataUnavailable: the message names the unreachable sites
        """
        rank = self._rank(image_info, manifest)
        likely = [
            node
            for node in self._others()
            if rank.get(node.name, _UNKNOWN) != _UNKNOWN
        ]
        # A node that responds with an error may still have the data.
        if likely and all(
            node.is_down and node.peer.last_error is not None
            for node in likely
        ):
            down_sites = sorted({node.peer.site for node in likely})
            raise errors.ImageDataUnavailable(
                f'image {image_info.image} is stored only at unreachable '
                f'sites: {", ".join(down_sites)}',
                '; '.join(
                    f'site {site} is unreachable' for site in down_sites
                ),
            )

    def check_links(
        self,
        image_info: ImageInfo,
        manifest: bytes,
        copy_by: Callable[[str], str | None],
    ) -> None:
        """Defer an image download if the links to all its sources are busy.

        A link is busy if the download of another image uses up its bandwidth
        limit.

        :param copy_by: given a site name, returns the ID of the image whose
            download saturates the link to that site, or None
        :raises FetchDeferred: the message names the image to wait for
        """
        rank = self._rank(image_info, manifest)
        taken = {
            node.peer.site: copy_by(node.peer.site)
            for node in self._others()
            if rank.get(node.name, _UNKNOWN) != _UNKNOWN and not node.is_down
        }
        first = next(iter(taken.values()), None)
        if first and first not in image_info.names and all(taken.values()):
            raise errors.FetchDeferred(
                f'the pull of image {image_info.image} is deferred: image '
                f'{first} is using the link to site {next(iter(taken))}',
                f'waiting for image {first}',
            )

    # -- other nodes of this site -----------------------------------------
    def is_on_other_node(self, image_info: ImageInfo, manifest: bytes) -> bool:
        """Return True if another node of this site reports a complete
        replica.
        """
        return any(
            report.is_complete
            for report in self._read_reports(
                self._nodes.same_site(), image_info, manifest
            ).values()
        )

    def is_filled_by_other_node(
        self, image_info: ImageInfo, manifest: bytes
    ) -> bool:
        """Return True if another node of this site has or is getting an image.

        This node can then skip its optional download of the rest of the
        partially read image. The other node must either have a complete
        replica, or be running the same kind of download and have a name that
        sorts before this node's.
        """
        same_site = self._nodes.same_site()
        return any(
            report.is_complete
            or (
                report.fill_mode
                and not report.is_stuck
                and node < self._node
                and same_site[node].last_error is None
            )
            for node, report in self._read_reports(
                same_site, image_info, manifest
            ).items()
        )

    def check_turn(self, image_info: ImageInfo, manifest: bytes) -> None:
        """Raise an error if another node of this site should fetch the image
        first.

        One node, chosen by hash, downloads an image from other sites, and the
        rest copy it locally. So the image crosses the WAN only once.

        :raises FetchedByOtherNode: the chosen node is still downloading it
        """
        nodes = [
            self._node,
            *(
                node
                for node, peer in self._nodes.same_site().items()
                if peer.last_error is None
            ),
        ]
        first = min(
            nodes,
            key=lambda node: hashlib.blake2b(
                f'{image_info.image} {node}'.encode()
            ).digest(),
        )
        if first == self._node or self.is_on_other_node(image_info, manifest):
            return
        report = self._read_reports([first], image_info, manifest).get(first)
        if report is None or not report.is_stuck:
            raise errors.FetchedByOtherNode(
                f'the pull of image {image_info.image} is deferred: node '
                f'{first} fetches it first for all nodes of this site',
                f'waiting for node {first} to fetch the image first',
            )
