# SPDX-License-Identifier: Apache-2.0
"""A sender's view of the nodes that download an image from it at one time.

The sender gives each block to one of them, and refers the others to the
swarm, as BitTorrent's super-seeding does. A node can insist on a block, so a
wrong referral costs only time.
"""

from collections.abc import Iterable

MAX_MEMBERS = 12
"""The maximum number of other nodes that a response names."""
MAX_LISTED_BLOCKS = 256
"""The maximum number of blocks in a response's list of blocks."""
# A node has left the swarm after this long without a request.
_IDLE_SECONDS = 30.0


def listed_from(number: int, blocks: Iterable[int]) -> list[int]:
    """Return the first blocks at or after ``number``, for a response."""
    return sorted(n for n in blocks if n >= number)[:MAX_LISTED_BLOCKS]


class Swarm:
    """The recent callers for one image, and their blocks. Not thread-safe."""

    def __init__(self) -> None:
        self._seen_at: dict[str, float] = {}
        self._receivers: dict[int, str] = {}

    def join(self, node: str, now: float) -> list[str]:
        """Record a request, and return the latest other members.

        :param now: monotonic time in seconds
        """
        self._seen_at = {
            other: seen_at
            for other, seen_at in self._seen_at.items()
            if other != node and now - seen_at < _IDLE_SECONDS
        }
        others = list(self._seen_at)[-MAX_MEMBERS:]
        self._seen_at[node] = now
        return others

    def assign(self, node: str, number: int) -> bool:
        """Give a block to a member, unless another member has got it."""
        if self._receivers.get(number) not in self._seen_at:
            self._receivers[number] = node
        return self._receivers[number] == node

    def assigned_to_others(self, node: str, number: int) -> dict[int, str]:
        """Return the blocks from ``number`` on that other members have got,
        each with that member.
        """
        others = self._seen_at.keys() - {node}
        blocks = self._receivers.items() if others else ()
        listed = listed_from(number, (n for n, to in blocks if to in others))
        return {n: self._receivers[n] for n in listed}
