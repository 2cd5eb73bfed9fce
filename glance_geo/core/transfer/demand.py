# SPDX-License-Identifier: Apache-2.0
"""Which of an image's chunks a node lacks and wants, and for whom."""

from collections.abc import Iterator, Mapping

from glance_geo.core.transfer.bitmaps import ChunkBitmaps, add, count, remove
from glance_geo.core.transfer.priority import Priority


class ChunkDemand:
    """What readers need next, each in its order, and what is planned: that
    comes when no reader lacks anything.

    Readers take turns: what one of them needs can be more than a link ever
    brings in time.
    """

    def __init__(self) -> None:
        self._planned: ChunkBitmaps = {}
        self._planned_for = Priority.PLACEMENT
        self._readers: dict[str, ChunkBitmaps] = {}
        self._purposes: dict[str, Priority] = {}

    def plan(
        self, parts: Mapping[int, int], purpose: Priority = Priority.PLACEMENT
    ) -> None:
        """Have some chunks brought, when no reader lacks any."""
        if self._planned:
            purpose = min(purpose, self._planned_for)
        self._planned_for = purpose
        for part, mask in parts.items():
            add(self._planned, part, mask)

    def cancel(self, part: int, mask: int) -> None:
        """Have some chunks not brought, unless a reader needs them."""
        remove(self._planned, part, mask)

    def read(
        self,
        reader: str,
        parts: ChunkBitmaps,
        purpose: Priority = Priority.READ,
    ) -> None:
        """Have brought what a reader needs next, in order.

        :param parts: in place of what it needed before; none: it has gone
        """
        if parts:
            self._readers[reader] = dict(parts)
            self._purposes[reader] = purpose
        else:
            self._readers.pop(reader, None)
            self._purposes.pop(reader, None)

    def count(self, reader: str) -> int:
        """Return how many chunks a reader lacks."""
        return count(self._readers.get(reader, {}))

    def settle(self, part: int, mask: int) -> None:
        """Some chunks are here, whoever brought them, or not wanted."""
        for reader, places in list(self.in_order()):
            remove(places, part, mask)
            # Nobody says that a reader has gone.
            if reader is not None and not places:
                self.read(reader, {})

    def in_order(self) -> Iterator[tuple[str | None, ChunkBitmaps]]:
        """Yield each reader and what it needs, and then what is planned, for
        no reader."""
        yield from self._readers.items()
        yield None, self._planned

    def had_turn(self, reader: str) -> None:
        """Something was asked for, for a reader: others come before it now."""
        self._readers[reader] = self._readers.pop(reader)

    def has(self, part: int, mask: int) -> bool:
        """Whether some of those chunks are to be brought."""
        return any(mask & its.get(part, 0) for _, its in self.in_order())

    def all(self) -> ChunkBitmaps:
        """Return all that is wanted."""
        found = dict(self._planned)
        for window in self._readers.values():
            for part, mask in window.items():
                add(found, part, mask)
        return found

    def __bool__(self) -> bool:
        return any(its for _, its in self.in_order())

    @property
    def is_read(self) -> bool:
        """Whether some reader lacks something."""
        return any(self._readers.values())

    @property
    def purpose(self) -> Priority:
        """What most is to be asked for: it is that of the most urgent of those
        who lack something."""
        return min(
            (
                self._purposes[reader]
                for reader, window in self._readers.items()
                if window
            ),
            default=self._planned_for,
        )
