# SPDX-License-Identifier: Apache-2.0
"""Requests for chunks, and the information that accompanies their
responses.
"""

import dataclasses
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple, overload

from glance_geo.core.images.qcow2 import Layout
from glance_geo.core.rates import RateMeter
from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.delta_frames import ImageFile
from glance_geo.core.transfer.encoding import Encoding, LinkPolicy
from glance_geo.core.transfer.priority import Priority

MAX_REQUEST_CHUNKS = 4096
"""The maximum number of chunks in one request."""
MEASUREMENT_SECONDS = 5.0
"""Length of the window over which the speed of a request is measured."""


class DeltaOffer(NamedTuple):
    """The images against which a provider may encode deltas.

    :ivar bases: similar images that both ends have, best first
    :ivar may_defer: the provider may respond without chunks until it has
        indexed the bases
    """

    bases: Sequence[ImageFile] = ()
    may_defer: bool = False


def no_offer(encoding: Encoding) -> DeltaOffer:
    """Offer no delta bases, whatever the encoding."""
    return DeltaOffer()


class ComparisonRequest(NamedTuple):
    """Asks a provider which images resemble a compressed or unknown image.

    :ivar candidates: (image ID, manifest) of images that both ends have; empty
        to request only the image's layout
    """

    image: str
    manifest: bytes
    candidates: Sequence[tuple[str, bytes]]
    priority: Priority


class Comparison(NamedTuple):
    """The response to a ``ComparisonRequest``.

    :ivar similar: indexes of the similar candidates, best first; None if the
        provider needs more time, and the request should be repeated
    :ivar layout: the image's compressed clusters, if deltas can be used
    :ivar size: the size of the response in bytes
    """

    similar: Sequence[int] | None
    layout: Layout
    size: int


class SwarmInfo(NamedTuple):
    """A peer's report about other nodes that download the same image.

    The requester uses the report to fetch chunks from those nodes too.

    :ivar sent: the chunks that the peer sent to other nodes, each entry as
        (node name, number of a group of 64 manifest entries, mask with one bit
        per sent chunk)
    :ivar seen: cursor into the peer's log of sent chunks, to pass with the
        next request
    :ivar work_seconds: the time that the peer needed to encode the response
    """

    sent: Sequence[tuple[str, int, int]] = ()
    seen: int = 0
    work_seconds: float = 0.0


@dataclasses.dataclass(frozen=True)
class PositionedNames(Sequence[bytes]):
    """The hashes of the chunks to download, with options for the request.

    A download source (provider) may treat this object as a plain sequence of
    hashes, or use the more compact manifest positions.

    :ivar positions: positions of the same chunks in the manifest, as 64-bit
        masks by group number, in the order of the hashes; empty if the
        requester does not store the manifest
    :ivar limit: maximum number of these chunks to send
    :ivar excluded_nodes: nodes to which the provider must not refer the
        requester
    :ivar once: the provider should not send chunks that it has already sent to
        other nodes, but refer the requester to those nodes
    :ivar seen: cursor from the provider's last report about other nodes that
        download the image, or None to request no such report
    :ivar on_swarm_info: called with that report, if the provider sends one
    :ivar offer: returns the delta bases for an encoding that uses deltas
    :ivar on_throttled: called if the requester's bandwidth limit does not
        allow all chunks at once
    :ivar policy: the operator's settings for the link to the provider
    """

    names: Sequence[bytes]
    positions: Mapping[int, int]
    limit: int
    excluded_nodes: Collection[str]
    once: bool
    seen: int | None
    on_swarm_info: Callable[[SwarmInfo], None]
    offer: Callable[[Encoding], DeltaOffer] = no_offer
    on_throttled: Callable[[], None] = lambda: None
    policy: LinkPolicy = LinkPolicy()

    @property
    def is_by_name(self) -> bool:
        """True if the chunks can be requested only by their hashes."""
        return bool(self.names) and not self.positions

    def __len__(self) -> int:
        return len(self.names)

    @overload
    def __getitem__(self, index: int) -> bytes: ...

    @overload
    def __getitem__(self, index: slice) -> Sequence[bytes]: ...

    def __getitem__(self, index: int | slice) -> bytes | Sequence[bytes]:
        return self.names[index]


@dataclasses.dataclass(frozen=True)
class FirstRequest:
    """A request to a peer for the data needed to start reading an image.

    To save round trips, one response carries the top level of the manifest,
    the section of the manifest that covers ``start``, and the first chunks of
    the byte range.

    :ivar start: offset of the first byte of the range
    :ivar stop: offset after the last byte of the range
    :ivar limit: maximum number of chunks to send
    :ivar on_swarm_size: called with the number of other nodes that are
        fetching the image, if the peer reports it
    """

    image: str
    manifest: bytes
    start: int
    stop: int
    limit: int
    priority: Priority
    on_swarm_size: Callable[[int], None]


@dataclasses.dataclass(eq=False)
class ChunkRequest:
    """The scheduler's state of one chunk request in flight to one provider.

    :ivar positions: the requested chunks
    :ivar limit: maximum number of these chunks that the provider should send
    :ivar excluded_nodes: nodes that should have some of the chunks but do not
        deliver them
    :ivar last_response_at: when the provider last answered for a chunk
    :ivar remaining: chunks that may still arrive
    :ivar priority: the most urgent priority of the demand when the request was
        made
    :ivar skipped: chunks that the provider did not send
    :ivar received: number of chunks received so far
    :ivar meter: the recent rate of those chunks
    :ivar hedged: chunks that were requested again on another connection
    :ivar is_replaced: the request is a straggler, and a faster connection is
        delivering its chunks in the same order
    :ivar is_throttled: this node's own bandwidth limit slows the request,
        which ends automatically after the granted number of bytes
    """

    provider: str
    positions: ChunkBitmaps
    limit: int
    excluded_nodes: frozenset[str]
    started_at: float
    last_response_at: float
    remaining: ChunkBitmaps
    priority: Priority
    skipped: ChunkBitmaps = dataclasses.field(default_factory=dict)
    received: int = 0
    meter: RateMeter = dataclasses.field(
        default_factory=lambda: RateMeter(MEASUREMENT_SECONDS)
    )
    hedged: ChunkBitmaps = dataclasses.field(default_factory=dict)
    is_replaced: bool = False
    is_throttled: bool = False

    def mark_throttled(self) -> None:
        """Record that this node's own bandwidth limit slows the request."""
        self.is_throttled = True
