# SPDX-License-Identifier: Apache-2.0
"""Caches how many chunks of each image are stored on this node.

Looking up every chunk of a manifest takes seconds for millions of chunks, and
the count is needed every few seconds during a transfer. So the chunks are
counted once, and the count is incremented as more arrive.
"""

import dataclasses
import threading
import time
from collections.abc import Collection

from glance_geo.core.images.manifest import Coverage
from glance_geo.core.interfaces.chunks import ChunkCounts

ChunkTally = tuple[int, int, int]
"""(chunks present, total chunks, stored bytes present)"""

# Maximum fraction of the time spent on recounting.
_TIME_FRACTION = 0.05
# Minimum seconds before a paused transfer is recounted.
_PAUSE_SECONDS = 5.0
_CACHE_SIZE = 1000


class EventRateLimiter:
    """A non-blocking token bucket that limits how often an event may happen.

    :param burst: maximum number of tokens; the bucket starts full
    :param seconds: time to refill one token
    """

    def __init__(self, burst: int, seconds: float):
        self._burst = burst
        self._seconds = seconds
        self._left = float(burst)
        self._at = time.monotonic()

    def has_token(self, reserve: int = 0) -> bool:
        """Return True if a token is available, without consuming it.

        :param reserve: number of further tokens that must remain
        """
        now = time.monotonic()
        self._left = min(
            self._burst, self._left + (now - self._at) / self._seconds
        )
        self._at = now
        return self._left >= 1 + reserve

    def take(self, reserve: int = 0) -> bool:
        """Consume one token if available, and return whether that succeeded.

        :param reserve: number of further tokens that must remain
        """
        if not self.has_token(reserve):
            return False
        self._left -= 1
        return True


@dataclasses.dataclass
class _CountEntry:
    """The last full count of a manifest's chunks, and the arrivals since.

    :ivar counts: result of the full count; None until the first one ends
    :ivar covered: the same result in bytes of the image, if it is incomplete
    :ivar received: chunks known to have arrived since the count
    :ivar stored: stored bytes of those chunks
    :ivar before: (chunks, stored bytes) that arrived before a running recount
        began, and are not in ``counts`` yet
    :ivar received_at_query: value of ``received`` at the last query
    :ivar ended: monotonic time at which the full count ended
    :ivar recount_at: earliest monotonic time for the next full count
    :ivar has_lost_chunks: whether missing chunks were lost; None if unknown
    """

    counts: ChunkTally | None
    damage: int
    covered: Coverage = Coverage()
    ended: float = 0.0
    recount_at: float = 0.0
    received: int = 0
    stored: int = 0
    before: tuple[int, int] = 0, 0
    received_at_query: int = 0
    has_lost_chunks: bool | None = None

    @property
    def uncounted(self) -> int:
        """The number of received chunks that ``counts`` does not include."""
        return self.received + self.before[0]


class ChunkCountCache:
    """Caches how many chunks of each image are stored locally. Thread-safe."""

    def __init__(self, store: ChunkCounts):
        self._store = store
        self._lock = threading.Lock()
        self._counted: dict[tuple[str, bytes], _CountEntry] = {}

    def add_received(
        self, image: str, manifest: bytes, chunks: int, stored: int
    ) -> None:
        """Add newly stored chunks to an image's cached count, if there is one.

        :param chunks: number of new chunks
        :param stored: bytes that they use on disk
        """
        with self._lock:
            entry = self._counted.get((image, manifest))
            if entry is not None:
                entry.received += chunks
                entry.stored += stored

    def get_counts(
        self, images: Collection[str], manifest: bytes
    ) -> ChunkTally:
        """Return (chunks present, total chunks, stored bytes) of a manifest.

        During a transfer the result is a cached lower bound. A replica is
        reported as complete only after every chunk has been looked up.

        :param images: the image IDs under which the manifest may be stored
        """
        stored_id = self._store.find_image_id(images, manifest)
        if stored_id is None:
            return 0, 0, 0
        complete_counts = self._store.cached_count(stored_id, manifest)
        if complete_counts is None:
            return self._cached(stored_id, manifest) or self.count(
                images, manifest
            )
        with self._lock:
            self._counted.pop((stored_id, manifest), None)
        return complete_counts

    def has_replica(self, images: Collection[str], manifest: bytes) -> bool:
        """Return True if the store has even a partial replica of a manifest.

        :param images: the image IDs under which the manifest may be stored
        """
        return self._store.find_image_id(images, manifest) is not None

    def is_complete(self, images: Collection[str], manifest: bytes) -> bool:
        """Return True if all chunks of a manifest are stored on this node.

        :param images: the image IDs under which the manifest may be stored
        """
        present, total, _ = self.get_counts(images, manifest)
        return total > 0 and present == total

    def has_lost_chunks(
        self, images: Collection[str], manifest: bytes
    ) -> bool:
        """Return True if an incomplete replica lacks chunks that it once had.

        The result is cached until the next full count.

        :param images: the image IDs under which the manifest may be stored
        """
        stored_id = self._store.find_image_id(images, manifest)
        if stored_id is None:
            return False
        entry = self._counted.get((stored_id, manifest), _CountEntry(None, 0))
        if entry.has_lost_chunks is None:
            entry.has_lost_chunks = self._store.has_lost_chunks(
                stored_id, manifest
            )
        return entry.has_lost_chunks

    def _cached(self, stored_id: str, manifest: bytes) -> ChunkTally | None:
        """Return the cached count, or None if a full count is due."""
        damage = self._store.damage_count()
        with self._lock:
            entry = self._counted.get((stored_id, manifest))
            if (
                entry is None
                or entry.counts is None
                or damage < 0
                or entry.damage != damage
            ):
                return None
            present, total, stored = entry.counts
            now = time.monotonic()
            pauses = (
                entry.received == entry.received_at_query
                and now >= entry.ended + _PAUSE_SECONDS
            )
            # Enough chunks have arrived for the replica to be complete, so do
            # a final count.
            if total and entry.received and present + entry.received >= total:
                return None
            if (
                entry.received
                and now >= entry.recount_at
                and (not total or pauses)
            ):
                return None
            entry.received_at_query = entry.received
            return (
                min(present + entry.uncounted, max(present, total - 1)),
                total,
                stored + entry.stored + entry.before[1],
            )

    def present_bytes(self, images: Collection[str], manifest: bytes) -> int:
        """Estimate how many bytes of an incomplete image are stored locally.

        The estimate starts from the last cached scan of the image's chunks.
        Chunks that arrived since then are assumed to have equal size.

        :param images: the image IDs under which the manifest may be stored
        :returns: 0 if no scan is cached
        """
        stored_id = self._store.find_image_id(images, manifest) or ''
        with self._lock:
            entry = self._counted.get((stored_id, manifest))
            if entry is None or entry.counts is None:
                return 0
            present, total, _ = entry.counts
            missing_bytes = entry.covered.size - entry.covered.present
            left = max(0, total - present)
            return entry.covered.present + missing_bytes * min(
                entry.uncounted, left
            ) // max(1, left)

    def is_exact(self, images: Collection[str], manifest: bytes) -> bool:
        """Return True if an image's cached chunk count is still exact.

        The count is exact if no chunk has arrived since all chunks of the
        manifest were last looked up in the store.

        :param images: the image IDs under which the manifest may be stored
        """
        stored_id = self._store.find_image_id(images, manifest) or ''
        with self._lock:
            entry = self._counted.get((stored_id, manifest))
            return entry is None or not entry.received

    def count(self, images: Collection[str], manifest: bytes) -> ChunkTally:
        """Look up every chunk of a manifest in the store and cache the result.

        :param images: the image IDs under which the manifest may be stored
        :returns: (chunks present, total chunks, stored bytes present)
        """
        key = (
            self._store.find_image_id(images, manifest) or min(images),
            manifest,
        )
        damage = self._store.damage_count()
        began = time.monotonic()
        with self._lock:
            before = self._counted.pop(key, None)
            # Reset before counting, so that concurrent arrivals count as new.
            entry = self._counted[key] = (
                _CountEntry(None, damage)
                if before is None
                else _CountEntry(
                    before.counts,
                    damage,
                    before.covered,
                    before=(
                        before.uncounted,
                        before.stored + before.before[1],
                    ),
                )
            )
            while len(self._counted) > _CACHE_SIZE:
                del self._counted[next(iter(self._counted))]
        counts = present, total, _ = self._store.count(images, manifest)
        covered = (
            Coverage()
            if total and present == total
            else self._store.view(images, manifest).coverage()
        )
        ended = time.monotonic()
        with self._lock:
            # If another count has started since, use this result until it
            # ends.
            latest = self._counted.get(key, entry)
            for target in (entry, latest):
                if target is entry or target.counts is None:
                    target.counts, target.covered = counts, covered
                    target.before = 0, 0
            entry.ended = ended
            entry.recount_at = ended + (ended - began) / _TIME_FRACTION
        return counts
