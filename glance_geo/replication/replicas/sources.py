# SPDX-License-Identifier: Apache-2.0
"""Decides whether this site may read an image, and ranks the nodes from which
it can be downloaded, without network calls.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from glance_geo.core import decisions, errors, user_messages
from glance_geo.core.images.image_info import ImageInfo, chunk_project
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.replicas.fetch_order import first_node
from glance_geo.core.replicas.lookup import read_available_reports
from glance_geo.core.replicas.model import Replica
from glance_geo.core.topology import NodeName
from glance_geo.core.transfer.schedule import SourceRank
from glance_geo.replication.cluster.peers import LivenessState, Peer
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.transfer.sources import Candidate, Relay

# Cache time of a ranking. Reading hundreds of peers' reports takes 50 ms.
_SECONDS = 2.0
# Sources are tried in the order of these ranks. The first is a node that
# reports a complete replica.
_COMPLETE = 0
# A node of the home site that has no report.
_HOME = 1
# A node that reports an incomplete or damaged replica.
_PARTIAL = 2
# Any other node.
_UNKNOWN = 3
# Maximum number of nodes tried that never responded and report no replica.
_MAX_UNPROVEN = 3


class _Node(NamedTuple):
    """Another node that may have image data.

    :ivar distance: measured or estimated round-trip time in seconds; 0 if
        unknown
    :ivar is_same_site: whether the node belongs to this site
    :ivar is_suspect: its last request failed, so other nodes are tried first
    :ivar is_down: it is considered unreachable, beyond one lost response
    :ivar relay: the core site that reaches it, if this node does not
    """

    name: NodeName
    peer: PeerClient
    distance: float
    is_same_site: bool
    is_suspect: bool
    is_down: bool
    relay: str | None = None

    @property
    def has_failed(self) -> bool:
        """Whether the last request of any kind failed."""
        return self.is_suspect or self.peer.is_unresponsive


class LinkLoad(Protocol):
    """Knows how busy the incoming links from other sites are."""

    def is_saturated(self, site: str) -> bool:
        """Return True if a transfer recently waited for a site's limit."""


class SourceFinder:
    """Ranks other nodes as download sources for an image, without network
    calls.

    :param node: name of this node
    :param peers: the other sites, with their reachability
    :param nodes: clients for the individual nodes of multi-node sites
    """

    def __init__(
        self,
        clock: Clock,
        node: NodeName,
        records: RecordReader,
        peers: Mapping[str, Peer],
        nodes: NodeClients,
        links: LinkLoad,
    ):
        self._clock = clock
        self._node = node
        self._records = records
        self._peers = peers
        self._nodes = nodes
        self._links = links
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
                yield _Node(
                    name,
                    peer,
                    distance,
                    False,
                    is_suspect,
                    is_down,
                    remote.relay,
                )

    def _read_reports(
        self, nodes: Iterable[NodeName], image_info: ImageInfo, manifest: bytes
    ) -> dict[NodeName, Replica]:
        """Return node -> its replica report for one manifest of an image."""
        reports, _ = read_available_reports(self._records, image_info, nodes)
        return {
            timed.report.node: timed.report
            for timed in reports
            if timed.report.manifest == manifest.hex()
        }

    def _rank(
        self, image_info: ImageInfo, manifest: bytes
    ) -> dict[NodeName, int]:
        """Read the node ranks, and keep them for ``_recent_rank``."""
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
        self._last = (
            (image_info.image, manifest),
            self._clock.monotonic() + _SECONDS,
            rank,
        )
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
            or self._clock.monotonic() >= until
        ):
            return self._rank(image_info, manifest)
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
        ranked = self._ranked(image_info, manifest)
        relays = self._relays(image_info, ranked, rank)
        has_relay = Relay.ALLOWED in relays.values()

        def source_rank(node: _Node) -> SourceRank | None:
            if node.is_down or (has_relay and node.has_failed):
                return None
            if node.is_same_site:
                return SourceRank.SAME_SITE
            is_complete = rank.get(node.name) in (_COMPLETE, _HOME)
            return SourceRank.COMPLETE if is_complete else None

        return [
            Candidate(
                node.name, node.peer, source_rank(node), relays.get(node.name)
            )
            for node in ranked
        ]

    def _relays(
        self,
        image_info: ImageInfo,
        ranked: Sequence[_Node],
        rank: Mapping[NodeName, int],
    ) -> dict[NodeName, Relay]:
        """Return the core nodes that might reach a replica that this node
        cannot reach, such as the hub between two spokes.

        These are the nodes that report reaching it. If none of them is usable,
        and its site is not known to be down, one other is worth a try.
        """
        holders = [
            peer
            for node in ranked
            if node.has_failed
            and rank.get(node.name, _UNKNOWN) != _UNKNOWN
            and (peer := self._peers.get(node.peer.site))
            and peer.state not in (LivenessState.DOWN, LivenessState.DEAD)
        ]
        if not holders:
            return {}
        reaching = {peer.last_relay for peer in holders}
        placement = decisions.Placement(self._records, image_info)
        cores = {
            node: Relay.FORBIDDEN
            if placement.denial(node.peer.site)
            else Relay.ALLOWED
            for node in ranked
            if not node.is_same_site
            and (node.peer.site in reaching or not node.has_failed)
            and decisions.is_core_site(self._records, node.peer.site)
        }
        chosen = [node for node in cores if node.peer.site in reaching]
        allowed = [node for node in cores if cores[node] is Relay.ALLOWED]
        if all(node.has_failed for node in chosen if node in allowed):
            chosen = allowed[:1] + chosen or [*cores][:1]
        return {node.name: cores[node] for node in chosen}

    def _ranked(self, image_info: ImageInfo, manifest: bytes) -> list[_Node]:
        """Return the nodes that may have an image's data, best first.

        The order is: nodes of this site, complete replicas, the home site,
        partial replicas, and all others, because reports can be out of date.
        Within a group, unsaturated links and nearer nodes come first. Suspect
        nodes come last. Nodes behind a core site must report a replica.
        """
        rank = self._recent_rank(image_info, manifest)
        ranked = sorted(
            (
                node
                for node in self._others()
                if not node.relay or rank.get(node.name, _UNKNOWN) != _UNKNOWN
            ),
            key=lambda node: (
                node.is_suspect,
                not node.is_same_site,
                rank.get(node.name, _UNKNOWN),
                self._links.is_saturated(node.peer.site),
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

    def _likely_sources(
        self, image_info: ImageInfo, manifest: bytes
    ) -> list[_Node]:
        """Return the home site's nodes and those that report a replica."""
        rank = self._rank(image_info, manifest)
        return [
            node
            for node in self._others()
            if rank.get(node.name, _UNKNOWN) != _UNKNOWN
        ]

    def outage_start(
        self, image_info: ImageInfo, manifest: bytes, since: float
    ) -> float:
        """See ``ImageSources.outage_start``."""
        likely = self._likely_sources(image_info, manifest)
        peers = (self._peers.get(node.peer.site) for node in likely)
        relays = {peer.last_relay for peer in peers if peer}
        likely += (node for node in self._others() if node.peer.site in relays)
        return max(
            (node.peer.outage_start(since) for node in likely),
            default=-math.inf,
        )

    def holders(
        self, image_info: ImageInfo, manifest: bytes
    ) -> list[PeerClient]:
        """Return the nodes that can supply a whole image, best source first.

        These are the complete replicas, or else the home site's nodes, and
        the nodes that may relay the data.
        """
        rank = self._recent_rank(image_info, manifest)
        best = _COMPLETE if _COMPLETE in rank.values() else _HOME
        ranked = self._ranked(image_info, manifest)
        relays = self._relays(image_info, ranked, rank)
        return [
            node.peer
            for node in ranked
            if rank.get(node.name) == best
            or relays.get(node.name) is Relay.ALLOWED
        ]

    def remote_sites(
        self, image_info: ImageInfo, manifest: bytes
    ) -> list[str]:
        """Return the other sites that are known to have an image's data, or
        all other sites if none is known to have it.
        """
        nodes = self._likely_sources(image_info, manifest) or self._others()
        return sorted(
            {node.peer.site for node in nodes if not node.is_same_site}
        )

    def reachable_sites(
        self, image_info: ImageInfo, manifest: bytes
    ) -> list[str]:
        """Return the reachable sites that are known to have an image's data,
        or the core sites that relay it.

        Makes no network calls, so that many pulls do not queue up behind
        timeouts.

        :returns: an empty list if no reachable site is known to have the data
        :raises ImageDataUnavailable: all such sites are down, and no core site
            reaches one of them
        """
        likely = self._likely_sources(image_info, manifest)
        # A node that responds with an error may still have the data.
        if likely and all(
            node.is_down
            and node.peer.last_error is not None
            and not node.relay
            for node in likely
        ):
            down_sites = sorted({node.peer.site for node in likely})
            raise errors.ImageDataUnavailable(
                f'image {image_info.image}: the data is stored only at '
                f'unreachable sites: {", ".join(down_sites)}',
                '; '.join(
                    f'site {site} is unreachable' for site in down_sites
                ),
            )
        return sorted(
            {node.peer.site for node in likely if not node.is_down}
            or {node.relay for node in likely if node.relay}
        )

    # -- other nodes of this site -----------------------------------------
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

    def awaited_node(
        self, image_info: ImageInfo, manifest: bytes
    ) -> NodeName | None:
        """Return the other node of this site that pulls an image first.

        :returns: None if this node need not wait: it is the first one, a node
            of the site has the image or the site's whole shard, or the first
            node's pull is stuck
        """
        same_site = self._nodes.same_site()
        responsive = [
            node for node, peer in same_site.items() if peer.last_error is None
        ]
        first = first_node(image_info.image, [self._node, *responsive])
        if first == self._node:
            return None
        reports = self._read_reports(same_site, image_info, manifest)
        if any(report.is_healthy for report in reports.values()) or (
            first in reports and reports[first].is_stuck
        ):
            return None
        return first


class SourceResolver:
    """Looks up read permission and download sources by image ID and manifest.

    Every method raises ImageDataUnavailable if the current image record does
    not list the manifest.

    :param site_wide: whether chunks are deduplicated across all projects
    """

    def __init__(
        self,
        site: str,
        records: RecordReader,
        finder: SourceFinder,
        site_wide: bool,
    ):
        self._site = site
        self._records = records
        self._finder = finder
        self._site_wide = site_wide

    def _find_image(self, image: str, manifest: bytes) -> ImageInfo:
        image_info = decisions.find_image(self._records, image, manifest)
        if image_info is None:
            raise errors.ImageDataUnavailable(
                f'the record of image {image} at site {self._site} does not '
                'list the requested data',
                'the image record does not list the requested data',
            )
        return image_info

    def permit(self, image: str, manifest: bytes) -> str:
        """Check that this site may store an image; return its chunks' project.

        :returns: the project within which the image's chunks are stored and
            deduplicated; '' if they are shared by all projects
        :raises PlacementForbidden: the placement policy excludes this site
        """
        image_info = self._find_image(image, manifest)
        denial = decisions.denial(self._records, image_info, self._site)
        if denial is not None:
            raise user_messages.read_forbidden_error(image, self._site, denial)
        return chunk_project(image_info, self._site_wide)

    def tenant(self, image: str, manifest: bytes) -> str:
        """Return the project that owns an image, or '' for a public image.

        The owner of a private image is returned even if the site deduplicates
        chunks across all projects.
        """
        return chunk_project(
            self._find_image(image, manifest), site_wide=False
        )

    def allows(self, image: str, manifest: bytes, site: str) -> bool:
        """Return True if the placement policy lets a site store an image."""
        image_info = self._find_image(image, manifest)
        return decisions.denial(self._records, image_info, site) is None

    def outage_start(self, image: str, manifest: bytes, since: float) -> float:
        """See ``ImageSources.outage_start``."""
        return self._finder.outage_start(
            self._find_image(image, manifest), manifest, since
        )

    def holders(self, image: str, manifest: bytes) -> list[PeerClient]:
        """See ``SourceFinder.holders``."""
        image_info = self._find_image(image, manifest)
        return self._finder.holders(image_info, manifest)

    def order(self, image: str, manifest: bytes) -> list[PeerClient]:
        """Return the peers that may have an image's data, best source
        first.
        """
        return self._finder.order(self._find_image(image, manifest), manifest)

    def candidates(self, image: str, manifest: bytes) -> list[Candidate]:
        """Return the nodes that may have an image's data, best source first.

        Each candidate has a rank that shows whether the node is at this site
        or is expected to have the complete image.
        """
        return self._finder.candidates(
            self._find_image(image, manifest), manifest
        )
