# SPDX-License-Identifier: Apache-2.0
"""Which other nodes may have an image's bits, as far as is known here."""

import hashlib
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.progress import State
from glance_geo.core.images.replica_reports import (
    ReplicaReport,
    fill_mode,
    is_complete_replica,
    is_healthy,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.replicas import read_reports
from glance_geo.core.topology import NodeName
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync.peer_sync import PeerSync

# With hundreds of peers, what all of them told takes 50 ms to read.
_SECONDS = 2.0
_WHOLE, _HOME, _PART, _UNKNOWN = range(4)
# How many are asked for an image that never answered, and of which nobody says
# that they have it.
_STRANGERS = 3
# Of a pull that will not end by itself.
_STUCK = (str(State.FAILED), str(State.DOES_NOT_FIT))


class _Node(NamedTuple):
    """Somebody who may have bits.

    :ivar distance: seconds of a round trip to it, measured or estimated; 0:
        not known
    :ivar is_beside: it is of this site
    :ivar is_silent: it did not answer last: others are asked first
    :ivar is_down: that is more than an answer which got lost
    """

    name: NodeName
    peer: PeerClient
    distance: float
    is_beside: bool
    is_silent: bool
    is_down: bool


class Holders:
    """Ranks the other nodes.

    :param node: this one
    :param syncs: site -> how it answers the exchange of records
    :param nodes: of sites that have several
    :ivar is_full: says of a site whether its link carries all that it may
    """

    def __init__(
        self,
        node: NodeName,
        log: RecordReader,
        syncs: Mapping[str, PeerSync],
        nodes: NodeClients,
    ):
        self._node = node
        self._log = log
        self._syncs = syncs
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
        for sync in list(self._syncs.values()):
            for name, peer in self._nodes.for_site(sync.peer).items():
                if peer is sync.peer:
                    is_silent = sync.is_silent
                    is_down = sync.reachable is False
                else:
                    is_silent = is_down = peer.is_unresponsive
                distance = peer.rtt or sync.distance or 0.0
                yield _Node(name, peer, distance, False, is_silent, is_down)

    def _held(
        self, nodes: Iterable[NodeName], bits: ImageInfo, manifest: bytes
    ) -> dict[NodeName, ReplicaReport]:
        """Return what some nodes say that they have of an image's data."""
        return {
            told.report['node']: told.report
            for told in read_reports(self._log, bits, nodes)
            if told.report['manifest'] == manifest.hex()
        }

    def _rank(self, bits: ImageInfo, manifest: bytes) -> dict[NodeName, int]:
        rank = {
            node.name: _HOME if node.peer.site == bits.home else _UNKNOWN
            for node in self._others()
        }
        for node, held in self._held(rank, bits, manifest).items():
            if node in rank and held['total']:
                # What it lacks of an image that is spread it says at once.
                rank[node] = _WHOLE if is_healthy(held) else _PART
        return rank

    def _recent_rank(
        self, bits: ImageInfo, manifest: bytes
    ) -> dict[NodeName, int]:
        """Return the same as a moment ago, while parts of one image come."""
        wanted, until, rank = self._last
        if wanted != (bits.image, manifest) or time.monotonic() >= until:
            rank = self._rank(bits, manifest)
            self._last = (
                (bits.image, manifest),
                time.monotonic() + _SECONDS,
                rank,
            )
        return rank

    def order(self, bits: ImageInfo, manifest: bytes) -> list[PeerClient]:
        """Return the peers that may have an image's bits, best first."""
        return [each.peer for each in self._ranked(bits, manifest)]

    def candidates(self, bits: ImageInfo, manifest: bytes) -> list[Candidate]:
        """Return the same, and how much each has."""
        rank = self._recent_rank(bits, manifest)

        def standing(node: _Node) -> SourceRank | None:
            if node.is_down:
                return None
            if node.is_beside:
                return SourceRank.SAME_SITE
            has_all = rank.get(node.name) in (_WHOLE, _HOME)
            return SourceRank.COMPLETE if has_all else None

        return [
            Candidate(each.name, each.peer, standing(each))
            for each in self._ranked(bits, manifest)
        ]

    def _ranked(self, bits: ImageInfo, manifest: bytes) -> list[_Node]:
        """Return the nodes that may have an image's bits, best first.

        The nodes of this site; then those that hold it whole, the nearest
        first of those whose links are not full, then its home, then those with
        a part, then the others: what is known of holdings may be old.
        """
        rank = self._recent_rank(bits, manifest)
        found = sorted(
            self._others(),
            key=lambda node: (
                node.is_silent,
                not node.is_beside,
                rank.get(node.name, _UNKNOWN),
                self.is_full(node.peer.site),
                node.distance,
                node.name,
            ),
        )
        # Each costs a timeout, and somebody may have made many up.
        strangers = [
            node
            for node in found
            if node.is_down
            and node.peer.rtt is None
            and rank.get(node.name, _UNKNOWN) == _UNKNOWN
        ]
        return [node for node in found if node not in strangers[_STRANGERS:]]

    def check(self, bits: ImageInfo, manifest: bytes) -> None:
        """Return unless all sites that are known to have some of an image are
        away. Asks nobody: who waits for many images would ask in vain, and
        others would wait behind it.

        :raises BitsUnavailable: naming them
        """
        rank = self._rank(bits, manifest)
        likely = [
            node
            for node in self._others()
            if rank.get(node.name, _UNKNOWN) != _UNKNOWN
        ]
        # Who answers, and wrongly, may still have bits.
        if likely and all(
            node.is_down and node.peer.last_error is not None
            for node in likely
        ):
            away = sorted({node.peer.site for node in likely})
            raise errors.ImageDataUnavailable(
                f'image {bits.image} is at no site that can be reached: '
                f'{", ".join(away)}',
                '; '.join(f'site {site} is unreachable' for site in away),
            )

    def check_links(
        self,
        bits: ImageInfo,
        manifest: bytes,
        copy_by: Callable[[str], str | None],
    ) -> None:
        """Return if there is a link by which a planned copy may come now, as
        far as is known of who has some of the image.

        :param copy_by: returns the image whose copy takes all that the link to
            a site may carry
        :raises ComesLater: naming that image
        """
        rank = self._rank(bits, manifest)
        taken = {
            node.peer.site: copy_by(node.peer.site)
            for node in self._others()
            if rank.get(node.name, _UNKNOWN) != _UNKNOWN and not node.is_down
        }
        first = next(iter(taken.values()), None)
        if first and first not in bits.names and all(taken.values()):
            raise errors.FetchDeferred(
                f'image {bits.image}: image {first} comes first, by the link '
                f'to site {next(iter(taken))}',
                f'image {first} comes first',
            )

    # -- the nodes of this site -------------------------------------------
    def is_beside(self, bits: ImageInfo, manifest: bytes) -> bool:
        """Say whether another node of this site has all of an image."""
        return any(
            map(
                is_complete_replica,
                self._held(self._nodes.same_site(), bits, manifest).values(),
            )
        )

    def comes_beside(self, bits: ImageInfo, manifest: bytes) -> bool:
        """Say whether another node of this site has all of an image that
        nobody has to have, or brings it. Of several that would, the first by
        its name does."""
        beside = self._nodes.same_site()
        return any(
            is_complete_replica(its)
            or (
                fill_mode(its)
                and its['pull'].get('state') not in _STUCK
                and node < self._node
                and beside[node].last_error is None
            )
            for node, its in self._held(beside, bits, manifest).items()
        )

    def check_turn(self, bits: ImageInfo, manifest: bytes) -> None:
        """Return if this node is to bring an image to its site, or can have
        it from another one of it: it comes over the links once.

        :raises ComesBeside: another node brings it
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
                f'{bits.image} {node}'.encode()
            ).digest(),
        )
        if first == self._node or self.is_beside(bits, manifest):
            return
        held = self._held([first], bits, manifest).get(first, {})
        if (held.get('pull') or {}).get('state') not in _STUCK:
            raise errors.FetchedByOtherNode(
                f'image {bits.image}: node {first} fetches it first, for all '
                f'nodes of this site',
                f'node {first} fetches it first',
            )
