# SPDX-License-Identifier: Apache-2.0
"""Who has what, of the images that other nodes ask this one for."""

import contextlib
import threading
from collections.abc import Iterator

from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.seeding_log import SeedingLog

# Manifests of which it is known.
_KEPT = 64


class Ledgers:
    """Of the manifests asked for last. Safe for several threads.

    :param node: the name of this one
    """

    def __init__(self, node: str):
        self._node = node
        self._lock = threading.Lock()
        self._kept: dict[bytes, SeedingLog] = {}

    @contextlib.contextmanager
    def of(self, manifest: bytes) -> Iterator[SeedingLog]:
        """Give a manifest's ledger, to one thread at a time."""
        with self._lock:
            found = self._kept.pop(manifest, None) or SeedingLog(self._node)
            self._kept[manifest] = found
            while len(self._kept) > _KEPT:
                del self._kept[next(iter(self._kept))]
            yield found

    def got(self, manifest: bytes, places: ChunkBitmaps) -> None:
        """Note chunks that came to this node, for those that ask it."""
        with self._lock:
            ledger = self._kept.get(manifest)
            if ledger is not None:
                for place in places.items():
                    ledger.record_received(*place)
