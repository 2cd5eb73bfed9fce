# SPDX-License-Identifier: Apache-2.0
"""Room in a chunk store, and how it is shared out: pure functions.

The end of the disk is a limit like the one that an operator sets. The last
part of what the store may take is kept for uploads: copies from other sites
stop before it, and those that nobody wants here make room earlier still.
"""

import dataclasses

UPLOAD_SHARE = 0.05
"""Share of a store that is kept for uploads by default."""

# Copies that nobody wants here are removed once copies fill this share of
# their room.
_FULL = 0.95


@dataclasses.dataclass(frozen=True)
class Capacity:
    """Bytes that the packs of a store take and may take.

    :ivar used: they take now
    :ivar most: they may take, by the store's limit or by the end of the disk
    :ivar reserve: what of that is kept for uploads
    :ivar awaited: what is to come, and has no room yet
    """

    used: int
    most: int
    reserve: int = 0
    awaited: int = 0

    @property
    def uploads(self) -> int:
        """Bytes that uploads may still take."""
        return self.most - self.used

    @property
    def copies(self) -> int:
        """Bytes that copies from other sites may still take."""
        return self.uploads - self.reserve

    @property
    def wanted(self) -> int:
        """Bytes that the packs should take at most, so that awaited copies
        fit."""
        ours = self.most - self.reserve
        return max(0, min(int(ours * _FULL), ours - self.awaited))

    @property
    def free(self) -> int:
        """Bytes that may come before other copies have to go."""
        return min(self.copies, self.wanted - self.used)

    @property
    def is_tight(self) -> bool:
        """Whether copies should go that could, and packs be rewritten."""
        return self.used > self.wanted


# Sites are told of room in steps, and not at all of less than 64 MiB.
_LEAST = 1 << 26


def told(free: int, before: int | None) -> int:
    """Return the room for copies that a site tells all others, in bytes: what
    it told before as long as that is about right, since each change goes to
    all sites.

    :param before: None: it told nothing yet
    """
    if free < _LEAST:
        return 0
    if before and 3 * before <= 4 * free <= 6 * before:
        return before
    step = 1 << (free.bit_length() - 2)
    return free // step * step


def stored_size(missing: int, data: int, stored: int | None) -> int:
    """Return the estimated size in the store of chunks that are not here yet,
    in bytes.

    :param missing: bytes of those chunks
    :param data: bytes of all the image's chunks
    :param stored: what all of them take where the image is whole; None:
        nobody tells, and they count as they are
    """
    if stored is None or not data:
        return missing
    return min(missing, -(-missing * stored // data))
