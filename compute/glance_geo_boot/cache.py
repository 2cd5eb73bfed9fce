# SPDX-License-Identifier: Apache-2.0
"""A local cache of the parts of an image file that were read or prefetched."""

import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import BinaryIO

from glance_geo_boot.errors import GlanceError
from glance_geo_boot.profile import BLOCK, Extent, blocks_of

LOG = logging.getLogger(__name__)

_REQUEST_BLOCKS = 1024 * 1024 // BLOCK
_PREFETCH_REQUESTS = 6
# A boot often reads near an earlier read. The next three sizes, in blocks,
# suit a Debian boot on links of 20 to 100 Mbit/s with a round-trip time of 100
# ms. This much is fetched before a cache miss.
_BEHIND = 512 * 1024 // BLOCK
# The read-ahead after a single read.
_MIN_AHEAD = 1024 * 1024 // BLOCK
# The read-ahead grows with a sequential read, up to this size.
_MAX_AHEAD = 4096 * 1024 // BLOCK
_READ_AHEAD_REQUESTS = 4
_RETRY_SECONDS = 1.0


def _pieces(blocks: range) -> list[range]:
    """Split blocks into the ranges of single requests."""
    starts = range(0, len(blocks), _REQUEST_BLOCKS)
    return [blocks[start : start + _REQUEST_BLOCKS] for start in starts]


class Cache:
    """Fetches each block of an image file once, and keeps it. Thread-safe.

    :param fetch: takes a start and a stop offset, and returns those bytes or
        raises ``GlanceError``
    :param file: an empty temporary file, which becomes sparse
    :param plan: the extents that the boot is expected to read, in order. They
        may be beyond the end of the file.
    """

    def __init__(
        self,
        size: int,
        fetch: Callable[[int, int], bytes],
        file: BinaryIO,
        plan: Sequence[Extent],
    ):
        self._size, self._fetch, self._file = size, fetch, file
        self._all = blocks_of(0, size)
        self._plan = [p for e in plan for p in _pieces(blocks_of(*e))]
        self._planned = {number for piece in self._plan for number in piece}
        self._ahead = ThreadPoolExecutor(_READ_AHEAD_REQUESTS)
        self._changed = threading.Condition()
        self._requested: set[int] = set()
        self._present: set[int] = set()
        # For each block that was read, the length of the run that it ends.
        self._run_length: dict[int, int] = {}
        self._is_failing = False

    def read(self, offset: int, length: int) -> bytes:
        """Return bytes of the file. Waits for as long as Glance fails."""
        blocks = blocks_of(offset, length)
        claimed = self._claim(blocks)
        if not self._planned.issuperset(blocks):
            for nearby in self._likely_next(blocks, is_miss=bool(claimed)):
                for piece in filter(None, map(self._claim, _pieces(nearby))):
                    self._ahead.submit(self._store, piece)
        self._store(claimed)
        with self._changed:
            self._changed.wait_for(lambda: self._present.issuperset(blocks))
        return os.pread(self._file.fileno(), length, offset)

    def prefetch(self) -> None:
        """Fetch the plan in its order, with several requests at a time."""
        # Nova waits for the header, so it has the link to itself.
        for piece in self._plan[:1]:
            self._load(piece)
        with ThreadPoolExecutor(_PREFETCH_REQUESTS) as pool:
            list(pool.map(self._load, self._plan))

    def _likely_next(self, blocks: range, is_miss: bool) -> list[range]:
        """Return the blocks to fetch in the background after a read.

        A sequential reader gets as much ahead as it has already read.
        """
        run = self._run_length.get(blocks.start - 1, 0)
        self._run_length.update({n: run + 1 + i for i, n in enumerate(blocks)})
        length = min(max(run, _MIN_AHEAD), _MAX_AHEAD)
        ahead = range(blocks.stop, blocks.stop + length)
        if is_miss:
            return [ahead, range(blocks.start - _BEHIND, blocks.start)]
        is_due = ahead[length // 2] not in self._requested
        return [ahead] if is_due and run >= _MIN_AHEAD // 4 else []

    def _load(self, blocks: range) -> None:
        self._store(self._claim(blocks))

    def _claim(self, blocks: range) -> list[int]:
        """Return the blocks that no other thread has undertaken to fetch."""
        with self._changed:
            claimed = [
                n
                for n in blocks
                if n in self._all and n not in self._requested
            ]
            self._requested.update(claimed)
        return claimed

    def _store(self, claimed: list[int]) -> None:
        if not claimed:
            return
        # The site has the blocks in any gaps, so they cost no WAN traffic.
        start = claimed[0] * BLOCK
        stop = min((claimed[-1] + 1) * BLOCK, self._size)
        while not self._try_copy(start, stop):
            time.sleep(_RETRY_SECONDS)
        with self._changed:
            self._present.update(claimed)
            self._changed.notify_all()

    def _try_copy(self, start: int, stop: int) -> bool:
        try:
            data = self._fetch(start, stop)
            written = os.pwrite(self._file.fileno(), data, start)
        except (GlanceError, OSError) as error:
            if not self._is_failing:
                LOG.warning('Guests are waiting for image data: %s', error)
            self._is_failing = True
            return False
        self._is_failing = False
        return written == len(data)
