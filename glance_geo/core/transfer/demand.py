# SPDX-License-Identifier: Apache-2.0
"""Track which chunks of an image a node still needs, and at which priority."""

from collections.abc import Iterator, Mapping

from glance_geo.core.transfer.bitmaps import ChunkBitmaps, add, count, remove
from glance_geo.core.transfer.priority import Priority


class ChunkDemand:
    """The chunks of one image that still have to be downloaded.

    Each reader (a client that is downloading the image) has an ordered window
    of chunks that it needs next. Planned chunks are background work, and are
    requested only when no reader's chunks remain to be requested. Readers are
    served round-robin, because one reader's window alone can saturate a link.
    """

    def __init__(self) -> None:
        self._planned: ChunkBitmaps = {}
        self._planned_priority = Priority.PLACEMENT
        self._readers: dict[str, ChunkBitmaps] = {}
        self._priorities: dict[str, Priority] = {}

    def plan(
        self,
        positions: Mapping[int, int],
        priority: Priority = Priority.PLACEMENT,
    ) -> None:
        """Add chunks to download in the background, after those that readers
        need.

        :param positions: positions of the chunks in the manifest
        :param priority: all background chunks share the most urgent priority
            given
        """
        if self._planned:
            priority = min(priority, self._planned_priority)
        self._planned_priority = priority
        for part, mask in positions.items():
            add(self._planned, part, mask)

    def cancel(self, part: int, mask: int) -> None:
        """Cancel the background download of some chunks.

        Chunks that a client needs for a read in progress are still downloaded.

        :param part: number of a group of 64 consecutive chunks in the manifest
        :param mask: one bit for each chunk of that group to cancel
        """
        remove(self._planned, part, mask)

    def set_reader_window(
        self,
        reader: str,
        positions: ChunkBitmaps,
        priority: Priority = Priority.READ,
    ) -> None:
        """Replace the ordered set of chunks that a reader needs next.

        :param reader: identifies a client that is reading the image
        :param positions: positions of the chunks; empty to remove the reader
        """
        if positions:
            self._readers[reader] = dict(positions)
            self._priorities[reader] = priority
        else:
            self._readers.pop(reader, None)
            self._priorities.pop(reader, None)

    def count(self, reader: str) -> int:
        """Return how many chunks a reading client is still waiting for.

        :param reader: identifies a client that is reading the image; the
            result is 0 for an unknown client
        """
        return count(self._readers.get(reader, {}))

    def discard(self, part: int, mask: int) -> None:
        """Stop requesting chunks that have arrived or were abandoned.

        The chunks are removed both from the needs of reading clients and from
        the background download.

        :param part: number of a group of 64 consecutive chunks in the manifest
        :param mask: one bit for each chunk of that group to remove
        """
        for reader, positions in list(self.in_order()):
            remove(positions, part, mask)
            # Readers never unregister, so drop a reader that needs no chunks.
            if reader is not None and not positions:
                self.set_reader_window(reader, {})

    def in_order(self) -> Iterator[tuple[str | None, ChunkBitmaps]]:
        """Yield the missing chunks in the order in which to request them.

        There is one (reader ID, chunk positions) pair for each client that is
        reading the image, in round-robin order. The last pair has the reader
        ID None and contains the chunks to download in the background.
        """
        yield from self._readers.items()
        yield None, self._planned

    def rotate_reader(self, reader: str) -> None:
        """Give other reading clients their turn at the next chunk request.

        Clients that read the image are served round-robin.

        :param reader: identifies the client that was just served, which moves
            to the end of the order
        """
        self._readers[reader] = self._readers.pop(reader)

    def has(self, part: int, mask: int) -> bool:
        """Return True if any of the given chunks still has to be downloaded.

        :param part: number of a group of 64 chunk positions
        :param mask: one bit for each chunk of that group to test
        """
        return any(
            mask & positions.get(part, 0) for _, positions in self.in_order()
        )

    def all(self) -> ChunkBitmaps:
        """Return the positions of all chunks that must still be downloaded.

        These are the chunks that reading clients need, and those of the
        background download.
        """
        needed = dict(self._planned)
        for window in self._readers.values():
            for part, mask in window.items():
                add(needed, part, mask)
        return needed

    def __bool__(self) -> bool:
        return any(positions for _, positions in self.in_order())

    @property
    def has_readers(self) -> bool:
        """True if at least one reader of the image still needs chunks."""
        return any(self._readers.values())

    @property
    def priority(self) -> Priority:
        """The priority for the next chunk request.

        This is the most urgent priority among the readers that need chunks, or
        the priority of the background work if there is no such reader.
        """
        return min(
            (
                self._priorities[reader]
                for reader, window in self._readers.items()
                if window
            ),
            default=self._planned_priority,
        )
