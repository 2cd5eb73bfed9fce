# SPDX-License-Identifier: Apache-2.0
"""Record which chunks a node sent to which peers while several fetch an image.

The log lets a node send each chunk about once, however many peers need it. A
peer that requests a chunk that was already sent is referred to the node that
received it. A referral cannot block a download: the peer can name the nodes
that failed to deliver, and then receives the chunk directly.
"""

import itertools
from collections.abc import Collection
from typing import NamedTuple

from glance_geo.core.transfer.bitmaps import (
    ChunkBitmaps,
    add,
    lowest_bits,
    remove,
)

# A node that has sent no request for this long is no longer fetching.
_FETCHING_SECONDS = 10.0
_MAX_REPORTED_ENTRIES = 512
_MAX_LOG_ENTRIES = 32768


class SentChunks(NamedTuple):
    """A log entry that lists which chunks of an image a node has been sent.

    :ivar node: the recipient, which may be this node itself
    :ivar part: number of a group of 64 consecutive chunks in the manifest
    :ivar mask: one bit for each sent chunk of that group
    """

    node: str
    part: int
    mask: int


class SeedingLog:
    """Records which chunks of one image this node has sent to which peers.

    Peers that download the image at the same time are referred to each other,
    so that each chunk is sent about once. Times are in seconds.

    :param local_node: the name of this node
    """

    def __init__(self, local_node: str):
        self._local_node = local_node
        self._sent: dict[int, dict[str, int]] = {}
        self._requested_at: dict[str, float] = {}
        # The sent chunks in order. The oldest entries are dropped, and only
        # counted.
        self._log: list[SentChunks] = []
        self._dropped = self._reported = 0

    @property
    def nodes(self) -> Collection[str]:
        """The names of the nodes that have requested chunks of this image."""
        return self._requested_at.keys()

    def count_other_nodes(self, node: str | None, now: float) -> int:
        """Return how many nodes other than ``node`` requested chunks in the
        last 10 s.
        """
        return sum(
            now - requested_at < _FETCHING_SECONDS
            for other, requested_at in self._requested_at.items()
            if other != node
        )

    def register_request(self, node: str, now: float) -> int:
        """Record that a node has requested chunks of this image.

        :param now: current time in seconds
        :returns: the number of other nodes that requested chunks in the last
            10 seconds
        """
        self._requested_at[node] = now
        return self.count_other_nodes(node, now)

    def allocate(
        self,
        node: str,
        requested: ChunkBitmaps,
        limit: int,
        excluded_nodes: Collection[str],
        now: float,
    ) -> tuple[ChunkBitmaps, list[SentChunks]]:
        """Choose which requested chunks to send to a node, and log them as
        sent.

        While other nodes are fetching, chunks that were already sent to them
        are not sent again, and the requester is referred to those nodes.

        :param requested: positions of the requested chunks
        :param limit: maximum number of chunks to send
        :param excluded_nodes: nodes that failed the requester, or that it may
            not ask
        :returns: (the chunks to send, the referrals to other nodes)
        """
        is_shared = self.register_request(node, now) > 0
        allocated: ChunkBitmaps = {}
        referrals: list[SentChunks] = []
        for part, mask in requested.items():
            sent = self._sent.setdefault(part, {})
            for other, sent_mask in sent.items() if is_shared else ():
                if (
                    mask & sent_mask
                    and other != node
                    and other not in excluded_nodes
                ):
                    referrals.append(SentChunks(other, part, mask & sent_mask))
                    mask &= ~sent_mask
            mask = lowest_bits(mask, limit)
            if mask:
                limit -= mask.bit_count()
                allocated[part] = mask
                add(sent, node, mask)
                self._append(node, part, mask)
        return allocated, referrals

    def record_received(self, part: int, mask: int) -> None:
        """Log that this node received some chunks and can now serve them.

        :param part: number of a group of 64 chunk positions
        :param mask: one bit for each received chunk of that group
        """
        self._append(self._local_node, part, mask)

    def _append(self, node: str, part: int, mask: int) -> None:
        if self._log and self._dropped + len(self._log) > self._reported:
            last = self._log[-1]
            if last[:2] == (node, part):
                self._log[-1] = SentChunks(node, part, last.mask | mask)
                return
        self._log.append(SentChunks(node, part, mask))
        if len(self._log) > _MAX_LOG_ENTRIES:
            self._dropped += len(self._log) // 2
            del self._log[: len(self._log) // 2]

    def cancel_allocation(self, node: str, part: int, mask: int) -> None:
        """Record that chunks chosen for sending to a node were not sent.

        Other peers are then no longer referred to that node for these chunks.

        :param part: number of a group of 64 consecutive chunks in the manifest
        :param mask: one bit for each unsent chunk of that group
        """
        remove(self._sent.get(part, {}), node, mask)

    def entries_since(
        self, node: str, seen: int
    ) -> tuple[list[SentChunks], int]:
        """Return new log entries that show ``node`` which other nodes have
        chunks.

        :param seen: the cursor from the previous call, or 0 to read from the
            start
        :returns: (up to 512 entries, without those about ``node``; the new
            cursor)
        """
        if seen > self._dropped + len(self._log):
            # The cursor is from an earlier log, such as one before a restart.
            seen = 0
        start = max(0, seen - self._dropped)
        entries = list(
            itertools.islice(self._log, start, start + _MAX_REPORTED_ENTRIES)
        )
        cursor = self._dropped + start + len(entries)
        self._reported = max(self._reported, cursor)
        return [entry for entry in entries if entry.node != node], cursor
