# SPDX-License-Identifier: Apache-2.0
"""How much of each image is here: counted once, then kept as chunks come.

Looking for every chunk of a manifest takes seconds where there are millions,
and what is asked is asked every few seconds of a transfer.
"""

import dataclasses
import threading
import time
from collections.abc import Collection

from glance_geo.core.images.manifest import Coverage
from glance_geo.core.interfaces.chunks import ChunkCounts

Held = tuple[int, int, int]
"""(chunks here, chunks in all, stored bytes here)"""

# Looking takes at most this share of the time.
_SHARE = 0.05
# A transfer that pauses is counted after so many seconds at the earliest.
_PAUSE_SECONDS = 5.0
_REMEMBERED = 1000


class Budget:
    """How often something may be done: so many times at once, and then once
    in so many seconds."""

    def __init__(self, burst: int, seconds: float):
        self._burst = burst
        self._seconds = seconds
        self._left = float(burst)
        self._at = time.monotonic()

    def allows(self, kept: int = 0) -> bool:
        """Say whether it may be done now.

        :param kept: for how many times more there must be enough left
        """
        now = time.monotonic()
        self._left = min(
            self._burst, self._left + (now - self._at) / self._seconds
        )
        self._at = now
        return self._left >= 1 + kept

    def take(self, kept: int = 0) -> bool:
        """Say whether it may be done now; then it counts as done."""
        if not self.allows(kept):
            return False
        self._left -= 1
        return True


@dataclasses.dataclass
class _Counted:
    """What was found when all of a manifest was looked for.

    :ivar found: None while that is not known
    :ivar covered: the same in bytes of the image, if it is not whole
    :ivar came: chunks that came since, as far as they were told of
    :ivar stored: their stored bytes
    :ivar before: what had come, and its stored bytes, when a look began that
        has not ended: it is not in ``found`` yet
    :ivar asked: ``came`` when it was asked last
    :ivar ended: when that was done, by the monotonic clock
    :ivar again: when it may be done again
    """

    found: Held | None
    damage: int
    covered: Coverage = Coverage()
    ended: float = 0.0
    again: float = 0.0
    came: int = 0
    stored: int = 0
    before: tuple[int, int] = 0, 0
    asked: int = 0

    @property
    def more(self) -> int:
        """How many chunks came that are not in ``found``."""
        return self.came + self.before[0]


class HeldCounts:
    """Counts of what the chunk store holds. Safe for several threads."""

    def __init__(self, store: ChunkCounts):
        self._store = store
        self._lock = threading.Lock()
        self._counted: dict[tuple[str, bytes], _Counted] = {}

    def came(
        self, image: str, manifest: bytes, chunks: int, stored: int
    ) -> None:
        """Some of an image's chunks came that were not here."""
        with self._lock:
            known = self._counted.get((image, manifest))
            if known is not None:
                known.came += chunks
                known.stored += stored

    def of(self, images: Collection[str], manifest: bytes) -> Held:
        """Return how much of a manifest is here, as some ids keep it.

        While chunks come, what was counted and what came since, which may be
        less than there is. That all is here is said only once every chunk
        was looked for.
        """
        holder = self._store.find_image_id(images, manifest)
        if holder is None:
            return 0, 0, 0
        whole = self._store.cached_count(holder, manifest)
        if whole is None:
            return self._kept(holder, manifest) or self.count(images, manifest)
        with self._lock:
            self._counted.pop((holder, manifest), None)
        return whole

    def is_here(self, images: Collection[str], manifest: bytes) -> bool:
        """Say whether something of a manifest is kept here."""
        return self._store.find_image_id(images, manifest) is not None

    def is_whole(self, images: Collection[str], manifest: bytes) -> bool:
        """Say whether all chunks of a manifest are here."""
        here, total, _ = self.of(images, manifest)
        return total > 0 and here == total

    def _kept(self, holder: str, manifest: bytes) -> Held | None:
        """Return what is known without looking; None if it is time to look."""
        damage = self._store.damage_count()
        with self._lock:
            known = self._counted.get((holder, manifest))
            if (
                known is None
                or known.found is None
                or damage < 0
                or known.damage != damage
            ):
                return None
            here, total, stored = known.found
            now = time.monotonic()
            pauses = (
                known.came == known.asked
                and now >= known.ended + _PAUSE_SECONDS
            )
            # No more can have come than was told: then it is whole, and a look
            # for that is the last one.
            if total and known.came and here + known.came >= total:
                return None
            if known.came and now >= known.again and (not total or pauses):
                return None
            known.asked = known.came
            return (
                min(here + known.more, max(here, total - 1)),
                total,
                stored + known.stored + known.before[1],
            )

    def data(self, images: Collection[str], manifest: bytes) -> int:
        """Return how many bytes of an image are here that is not whole.

        While chunks come, they count as if all had one size.
        """
        holder = self._store.find_image_id(images, manifest) or ''
        with self._lock:
            known = self._counted.get((holder, manifest))
            if known is None or known.found is None:
                return 0
            here, total, _ = known.found
            away = known.covered.size - known.covered.present
            left = max(0, total - here)
            return known.covered.present + away * min(known.more, left) // max(
                1, left
            )

    def is_exact(self, images: Collection[str], manifest: bytes) -> bool:
        """Say whether nothing came since all of a manifest was looked for."""
        holder = self._store.find_image_id(images, manifest) or ''
        with self._lock:
            known = self._counted.get((holder, manifest))
            return known is None or not known.came

    def count(self, images: Collection[str], manifest: bytes) -> Held:
        """Return how much of a manifest is here, by looking for all of it."""
        key = (
            self._store.find_image_id(images, manifest) or min(images),
            manifest,
        )
        damage = self._store.damage_count()
        began = time.monotonic()
        with self._lock:
            before = self._counted.pop(key, None)
            # Before it is looked for: what comes meanwhile counts as new.
            known = self._counted[key] = (
                _Counted(None, damage)
                if before is None
                else _Counted(
                    before.found,
                    damage,
                    before.covered,
                    before=(before.more, before.stored + before.before[1]),
                )
            )
            while len(self._counted) > _REMEMBERED:
                del self._counted[next(iter(self._counted))]
        found = here, total, _ = self._store.count(images, manifest)
        covered = (
            Coverage()
            if total and here == total
            else self._store.view(images, manifest).coverage()
        )
        ended = time.monotonic()
        with self._lock:
            # Another look may have begun since: until that ends, this counts.
            latest = self._counted.get(key, known)
            for each in (known, latest):
                if each is known or each.found is None:
                    each.found, each.covered = found, covered
                    each.before = 0, 0
            known.ended = ended
            known.again = ended + (ended - began) / _SHARE
        return found
