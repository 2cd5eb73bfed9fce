# SPDX-License-Identifier: Apache-2.0
"""Whom a node gave which chunks of one manifest, while several nodes fetch it.

So a node gives each chunk about once, however many want it: who comes for one
that was given to another is told who has it, and asks there. Nobody waits for
what does not come: whoever names the nodes that it asked in vain gets the
chunk.
"""

import itertools
from collections.abc import Collection
from typing import NamedTuple

from glance_geo.core.transfer.bitmaps import ChunkBitmaps, add, first, remove

# Who asked for nothing for so long does not fetch any more.
_FETCHING_SECONDS = 10.0
_TOLD = 512
_REMEMBERED = 32768


class SentChunks(NamedTuple):
    """Chunks of one part that a node was given."""

    node: str
    part: int
    mask: int


class SeedingLog:
    """Of one manifest. Times are in seconds, and told.

    :param own: the name of this node
    """

    def __init__(self, own: str):
        self._own = own
        self._given: dict[int, dict[str, int]] = {}
        self._asked: dict[str, float] = {}
        # What was given, in order; what it had before has been forgotten.
        self._log: list[SentChunks] = []
        self._forgotten = self._told = 0

    @property
    def nodes(self) -> Collection[str]:
        """Those that asked for some of it."""
        return self._asked.keys()

    def others(self, node: str | None, now: float) -> int:
        """Return how many nodes fetch at this moment, beside one."""
        return sum(
            now - at < _FETCHING_SECONDS
            for each, at in self._asked.items()
            if each != node
        )

    def begins(self, node: str, now: float) -> int:
        """A node begins to fetch; return how many others do."""
        self._asked[node] = now
        return self.others(node, now)

    def give(
        self,
        node: str,
        wanted: ChunkBitmaps,
        most: int,
        without: Collection[str],
        now: float,
    ) -> tuple[ChunkBitmaps, list[SentChunks]]:
        """Return what a node is to be given of what it wants, and who has some
        of the rest.

        :param most: how many chunks it wants
        :param without: nodes that it asked in vain, or may not ask
        """
        is_shared = self.begins(node, now) > 0
        found: ChunkBitmaps = {}
        elsewhere: list[SentChunks] = []
        for part, mask in wanted.items():
            given = self._given.setdefault(part, {})
            for other, its in given.items() if is_shared else ():
                if mask & its and other != node and other not in without:
                    elsewhere.append(SentChunks(other, part, mask & its))
                    mask &= ~its
            mask = first(mask, most)
            if mask:
                most -= mask.bit_count()
                found[part] = mask
                add(given, node, mask)
                self._note(node, part, mask)
        return found, elsewhere

    def got(self, part: int, mask: int) -> None:
        """Note that some chunks came to this node: now it can give them."""
        self._note(self._own, part, mask)

    def _note(self, node: str, part: int, mask: int) -> None:
        if self._log and self._forgotten + len(self._log) > self._told:
            last = self._log[-1]
            if last[:2] == (node, part):
                self._log[-1] = SentChunks(node, part, last.mask | mask)
                return
        self._log.append(SentChunks(node, part, mask))
        if len(self._log) > _REMEMBERED:
            self._forgotten += len(self._log) // 2
            del self._log[: len(self._log) // 2]

    def take_back(self, node: str, part: int, mask: int) -> None:
        """Note that a node did not get what it was to be given."""
        remove(self._given.get(part, {}), node, mask)

    def news(self, node: str, seen: int) -> tuple[list[SentChunks], int]:
        """Return what others were given, and this one has, and how much of
        that the node has seen then.

        :param seen: as this returned it last; 0: nothing
        """
        if seen > self._forgotten + len(self._log):
            seen = 0  # of a ledger before this one: the node began anew
        start = max(0, seen - self._forgotten)
        some = list(itertools.islice(self._log, start, start + _TOLD))
        told = self._forgotten + start + len(some)
        self._told = max(self._told, told)
        return [each for each in some if each.node != node], told
