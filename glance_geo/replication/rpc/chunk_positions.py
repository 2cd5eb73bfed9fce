# SPDX-License-Identifier: Apache-2.0
"""Encodes requests for chunks by manifest position, and parses their trailers.

The trailer of a response reports which other nodes are downloading the same
image (the swarm), and which chunks they have received.
"""

from collections.abc import Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.records import fields
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.requests import (
    MAX_REQUEST_CHUNKS,
    DeltaBase,
    PositionedNames,
    SwarmInfo,
)
from glance_geo.replication.rpc import framing

# Entries cost more to process than to send, so accept at most twice as many as
# one request can produce.
_MAX_ALLOCATIONS = 2 * MAX_REQUEST_CHUNKS


def encode_selection(
    names: PositionedNames, bases: Sequence[DeltaBase] = ()
) -> dict[str, Any]:
    """Return the fields of a ``/v1/parts`` request that select the chunks to
    send.

    :param names: the requested chunks, with their positions in the manifest
    :param bases: locally stored images against which the peer may encode
        deltas
    """
    selection: dict[str, Any] = {
        'places': dict(names.positions),
        'most': names.limit,
    }
    if names.seen is not None:
        selection['seen'] = names.seen
        if names.once:
            selection['without'] = sorted(names.excluded_nodes)
    if bases:
        selection['bases'] = [[base.image, base.manifest] for base in bases]
    return selection


def parse_swarm_info(last: bytes) -> SwarmInfo:
    """Parse a peer's list of chunks that it sent to other downloaders.

    The caller can fetch these chunks from those nodes, which download the same
    image, and so reduce the load on the peer.

    :param last: the final frame of the peer's response to a chunk request
        (``/v1/parts``)
    :raises PeerMisbehaved: the frame is malformed
    """
    message = framing.unpack(last, framing.RECORD_MAXIMUM)
    allocations, seen = (
        (message.get('given'), message.get('seen'))
        if isinstance(message, dict)
        else (None, None)
    )
    if (
        not isinstance(allocations, list)
        or len(allocations) > _MAX_ALLOCATIONS
        or not all(map(_is_allocation, allocations))
        or type(seen) is not int
    ):
        raise errors.PeerMisbehaved(
            "the peer's list of chunks sent to other nodes is malformed"
        )
    return SwarmInfo(
        [(node, part, mask) for node, part, mask in allocations], seen
    )


def parse_swarm_size(last: bytes) -> int:
    """Return how many other nodes are downloading an image from a peer.

    When a read starts, this node asks a peer for the image's manifest and
    first chunks. The peer appends the count to its response.

    :param last: the final frame (trailer) of that response
    :raises PeerMisbehaved: the frame is malformed
    """
    message = framing.unpack(last, framing.RECORD_MAXIMUM)
    count = message.get('others') if isinstance(message, dict) else None
    if type(count) is not int:
        raise errors.PeerMisbehaved(
            "the peer's count of other downloading nodes is malformed"
        )
    return count


def _is_allocation(entry: object) -> bool:
    if not isinstance(entry, list) or len(entry) != 3:
        return False
    node, part, mask = entry
    # Validate the name, because unknown node names are passed on to peers.
    if not fields.is_name(node) or type(part) is not int:
        return False
    bitmaps.validate_positions({part: mask}, bitmaps.PART_SIZE)
    return True
