# SPDX-License-Identifier: Apache-2.0
"""What is to be fetched ahead of a reader.

The reader waits while that is looked for, a third of a second on a fast link.
So each look also says when the next one is worth its time.
"""

import itertools
import math
from collections.abc import Callable, Collection
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images.chunker import AVERAGE
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.replication.transfer.manifest_index import Tables
from glance_geo.replication.transfer.waiters import Place

# One slow connection may hold up the reader, and not the link: then most of
# what comes next is here, and it is looked so many times as far.
_FURTHER = 4
# Of what should be on its way. It is looked again when half is left.
_ENOUGH = 0.75


class Ahead(NamedTuple):
    """What a reader lacks next.

    :ivar places: of the chunks, in order
    :ivar until: before the reader is at this byte of the image, another look
        finds no more
    """

    places: dict[bytes, Place]
    until: float


def look_ahead(
    tables: Tables,
    reading: ReadPosition,
    chunks: int,
    absent: Callable[[Collection[bytes]], Collection[bytes]],
) -> Ahead:
    """Return what a reader lacks next.

    :param chunks: how many should be on their way
    :param absent: returns those of some chunks that have to be fetched
    """
    window = tables.window(reading.start, reading.stop)
    seen: set[bytes] = set()
    found: dict[bytes, Place] = {}
    for _ in range(_FURTHER):
        listed: list[tuple[int, int, bytes]] = []
        try:
            listed.extend(itertools.islice(window, chunks))
            until = math.inf if len(listed) < chunks else None
        except errors.ChunkMissing:
            until = 0  # the next segment is not here: it comes first
        lacking = set(absent({name for _, _, name in listed} - seen))
        for part, bit, name in listed:
            seen.add(name)
            if name in lacking:
                found.setdefault(name, (part, bit))
        if until is None and len(found) > _ENOUGH * chunks:
            until = 0
        if until is not None:
            break
    else:
        until = reading.start + chunks * AVERAGE // 2
    return Ahead(dict(sorted(found.items(), key=lambda its: its[1])), until)
