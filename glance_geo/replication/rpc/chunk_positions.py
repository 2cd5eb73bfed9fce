# SPDX-License-Identifier: Apache-2.0
"""Places of chunks, and who was given some, as nodes tell each other."""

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

# Each costs more to take in than to send: twice what is told of one request.
_GIVEN_MAXIMUM = 2 * MAX_REQUEST_CHUNKS


def asked(
    names: PositionedNames, bases: Sequence[DeltaBase] = ()
) -> dict[str, Any]:
    """Return what a request says of the chunks that it wants.

    :param bases: images that are here, and may be used to tell them
    """
    found: dict[str, Any] = {
        'places': dict(names.positions),
        'most': names.limit,
    }
    if names.seen is not None:
        found['seen'] = names.seen
        if names.once:
            found['without'] = sorted(names.excluded_nodes)
    if bases:
        found['bases'] = [[each.image, each.manifest] for each in bases]
    return found


def crowd(last: bytes) -> SwarmInfo:
    """Return what the last frame of an answer tells.

    :raises PeerMisbehaved: it is malformed
    """
    document = framing.unpack(last, framing.RECORD_MAXIMUM)
    given, seen = (
        (document.get('given'), document.get('seen'))
        if isinstance(document, dict)
        else (None, None)
    )
    if (
        not isinstance(given, list)
        or len(given) > _GIVEN_MAXIMUM
        or not all(map(_is_given, given))
        or type(seen) is not int
    ):
        raise errors.PeerMisbehaved('what was given to others is malformed')
    return SwarmInfo([(node, part, mask) for node, part, mask in given], seen)


def others(last: bytes) -> int:
    """Return how many other nodes fetch an image, as the last frame of a
    read's first answer tells.

    :raises PeerMisbehaved: it is malformed
    """
    document = framing.unpack(last, framing.RECORD_MAXIMUM)
    found = document.get('others') if isinstance(document, dict) else None
    if type(found) is not int:
        raise errors.PeerMisbehaved('who else fetches it is malformed')
    return found


def _is_given(each: object) -> bool:
    if not isinstance(each, list) or len(each) != 3:
        return False
    node, part, mask = each
    # Others are told the names of nodes that are not known here.
    if not fields.is_name(node) or type(part) is not int:
        return False
    bitmaps.validate_positions({part: mask}, bitmaps.PART_SIZE)
    return True
