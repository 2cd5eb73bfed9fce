# SPDX-License-Identifier: Apache-2.0
"""Types that identify a download and the callers that wait for its chunks."""

import threading
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from glance_geo.core.transfer.priority import Priority

ChunkPosition = tuple[int, int]
ChunkPositions = Mapping[bytes, ChunkPosition]
"""Maps chunk names to their (part, bit) positions in the manifest."""


class TransferKey(NamedTuple):
    """Identifies a download by image ID, manifest hash and project.

    :ivar project: the project under which the chunks are stored
    """

    image: str
    manifest: bytes
    project: str


class Waiter:
    """Tracks the chunks for which one caller is waiting.

    :param positions: the manifest position of each chunk by hash; None for
        data that is requested separately, such as the manifest itself
    :ivar remaining: the chunks that are not stored yet
    :ivar elsewhere: remaining chunks that another image's transfer is
        downloading
    :ivar error: the reason why the download failed, or None
    :ivar done: set when all chunks are stored, or the download has failed
    """

    def __init__(
        self,
        positions: Mapping[bytes, ChunkPosition | None],
        priority: Priority = Priority.READ,
    ):
        self.priority = priority
        self.remaining = dict(positions)
        self.elsewhere: set[bytes] = set()
        self.error: Exception | None = None
        self.done = threading.Event()
        self.mark_stored(())

    @property
    def is_reader(self) -> bool:
        """True if a client is waiting for the chunks, so they precede
        background work.
        """
        return self.priority <= Priority.READ

    def mark_stored(self, names: Iterable[bytes]) -> None:
        """Stop waiting for the named chunks, and set ``done`` if none
        remain.
        """
        for name in names:
            self.remaining.pop(name, None)
        if not self.remaining:
            self.done.set()

    def fail(self, error: Exception) -> None:
        """Record that the chunks cannot be downloaded, and wake the waiting
        caller.
        """
        self.error = error
        self.done.set()
