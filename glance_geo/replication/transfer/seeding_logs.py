# SPDX-License-Identifier: Apache-2.0
"""Keep a log of the chunks sent to peers, for each recently requested
image.
"""

import contextlib
import threading
from collections.abc import Iterator

from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.seeding_log import SeedingLog

# The number of manifests for which a log is kept.
_MAX_LOGS = 64


class SeedingLogs:
    """Records which chunks of each image were sent to which peers.

    This lets the node refer peers that download the same image to each other.
    Covers the last 64 requested images. Thread-safe.

    :param node: the name of this node
    """

    def __init__(self, node: str):
        self._node = node
        self._lock = threading.Lock()
        self._logs: dict[bytes, SeedingLog] = {}

    @contextlib.contextmanager
    def open(self, manifest: bytes) -> Iterator[SeedingLog]:
        """Lock and yield the log of which peers were sent an image's chunks.

        The log is used to refer peers that download the image concurrently to
        each other. It is created if needed.

        :param manifest: hash of the image's manifest
        """
        with self._lock:
            seeding_log = self._logs.pop(manifest, None) or SeedingLog(
                self._node
            )
            self._logs[manifest] = seeding_log
            while len(self._logs) > _MAX_LOGS:
                del self._logs[next(iter(self._logs))]
            yield seeding_log

    def record_received(
        self, manifest: bytes, positions: ChunkBitmaps
    ) -> None:
        """Log chunks that this node received, so that peers learn it has them.

        Does nothing unless a peer has recently requested chunks of the
        manifest.

        :param positions: the received chunks. Maps the number of a group of 64
            consecutive manifest entries to a bit mask that selects entries of
            the group.
        """
        with self._lock:
            seeding_log = self._logs.get(manifest)
            if seeding_log is not None:
                for position in positions.items():
                    seeding_log.record_received(*position)
