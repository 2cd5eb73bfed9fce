# SPDX-License-Identifier: Apache-2.0
"""Reading what a node has of images before it promises to keep that."""

import threading
import time
from collections.abc import Collection
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from concurrent.futures import TimeoutError as FutureTimeout

from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.placement.shards import Shard

# A promise is made on bytes that were read, at most so long ago.
_FRESH_SECONDS = 600.0
_REMEMBERED = 1000
# How long whoever asks waits for them to be read.
WAIT_SECONDS = 3.0

_Read = tuple[str, bytes, Shard | None]


class Verifier:
    """Reads one image at a time. Safe for several threads."""

    def __init__(self, store: LocalChunks):
        self._store = store
        self._lock = threading.Lock()
        self._reader = ThreadPoolExecutor(1, 'verify')
        self._stopped = False
        self._reading: dict[_Read, Future[bool]] = {}
        self._read: dict[_Read, float] = {}

    def begin(
        self,
        names: Collection[str],
        manifest: bytes,
        share: Shard | None = None,
    ) -> Future[bool] | None:
        """Begin to read all of an image, if that was not done of late; None:
        too much is being read, or the verifier was stopped.

        :param names: the ids under which it may be kept
        :param share: what is read of it; None: all
        """
        key = (min(names), manifest, share)
        with self._lock:
            reading = self._reading.get(key)
            if reading is not None and (
                not reading.done()
                or time.monotonic() <= self._read.get(key, 0) + _FRESH_SECONDS
            ):
                return reading
            for old in [
                old for old, each in self._reading.items() if each.done()
            ][: max(0, len(self._reading) - _REMEMBERED)]:
                del self._reading[old]
                self._read.pop(old, None)
            if self._stopped or len(self._reading) > _REMEMBERED:
                return None
            reading = self._reading[key] = self._reader.submit(
                self._reads_well, names, key
            )
            return reading

    def stop(self) -> None:
        """Cancel waiting verifications and let the reader thread exit."""
        with self._lock:
            self._stopped = True
        self._reader.shutdown(wait=False, cancel_futures=True)

    def _reads_well(self, names: Collection[str], key: _Read) -> bool:
        _, manifest, share = key
        whole = self._store.find_image_id(
            names, manifest
        ) is not None and self._store.view(names, manifest).verify(
            share.has if share else all_chunks
        )
        if whole:
            # What was not whole is read again when somebody asks again.
            self._read[key] = time.monotonic()
        return whole


def result(reading: Future[bool] | None, ends: float) -> bool | None:
    """Return whether an image could be read; None: that goes on.

    :param ends: until when to wait, by the monotonic clock
    """
    if reading is None:
        return None
    try:
        return reading.result(max(0.0, ends - time.monotonic()))
    except (FutureTimeout, CancelledError):
        return None
