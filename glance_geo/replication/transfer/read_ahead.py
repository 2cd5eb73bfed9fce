# SPDX-License-Identifier: Apache-2.0
"""Select the chunks to download ahead of a reader.

The reader is blocked during the scan, which takes about a third of a second
for the window of a fast link. Each scan therefore also determines when the
next one will be worthwhile.
"""

import itertools
import math
from collections.abc import Callable, Collection
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images.chunker import AVERAGE
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.replication.transfer.manifest_index import ManifestIndex
from glance_geo.replication.transfer.waiters import ChunkPosition

# A slow connection can stall the reader while the link has spare capacity.
# Most of the next window is then already stored, so scan up to this many
# windows.
_MAX_WINDOWS = 4
# Stop the scan once this fraction of a window is missing. The next scan runs
# when half a window remains.
_ENOUGH = 0.75


class ReadAhead(NamedTuple):
    """The result of a read-ahead scan: the missing chunks that a reader needs
    next.

    :ivar positions: the manifest position of each chunk by name, in order
    :ivar until: byte offset that the reader must reach before another scan can
        find more chunks
    """

    positions: dict[bytes, ChunkPosition]
    until: float


def scan_read_ahead(
    tables: ManifestIndex,
    reading: ReadPosition,
    chunks: int,
    absent: Callable[[Collection[bytes]], Collection[bytes]],
) -> ReadAhead:
    """Find the missing chunks to download ahead of a reading client.

    :param tables: the image's manifest, searchable by byte offset
    :param reading: the client's current position and the end of its read
    :param chunks: target number of chunks in flight
    :param absent: given chunk hashes, returns those that have to be downloaded
    """
    window = tables.window(reading.start, reading.stop)
    seen: set[bytes] = set()
    positions: dict[bytes, ChunkPosition] = {}
    for _ in range(_MAX_WINDOWS):
        listed: list[tuple[int, int, bytes]] = []
        try:
            listed.extend(itertools.islice(window, chunks))
            until = math.inf if len(listed) < chunks else None
        except errors.ChunkMissing:
            until = 0  # The next segment must be downloaded first.
        missing = set(absent({name for _, _, name in listed} - seen))
        for part, bit, name in listed:
            seen.add(name)
            if name in missing:
                positions.setdefault(name, (part, bit))
        if until is None and len(positions) > _ENOUGH * chunks:
            until = 0
        if until is not None:
            break
    else:
        until = reading.start + chunks * AVERAGE // 2
    return ReadAhead(
        dict(sorted(positions.items(), key=lambda entry: entry[1])), until
    )
