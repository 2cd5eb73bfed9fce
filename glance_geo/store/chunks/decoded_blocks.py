# SPDX-License-Identifier: Apache-2.0
"""Lets the concurrent readers of an image decode each block only once.

A decoded block stays in memory until every running read that is behind it has
taken it. Readers that fall behind therefore need less CPU time, and catch up.
Blocks are shared only among the reads of one image, so they reveal nothing
about other projects (guarantee P7), and nothing outlives the last read.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import threading
from collections.abc import Callable, Hashable, Iterator, Sequence
from concurrent.futures import Executor, Future

Content = Sequence[bytes | int]
"""The data of a block, in order. An integer stands for that many zeros."""
Decode = Callable[[], Content | None]

# About 64 MiB per process.
_CAPACITY = 32


@dataclasses.dataclass(eq=False)
class _Read:
    """A running read, with the image offsets that it has yet to take."""

    image: Hashable
    remaining: range


def _run(decode: Decode, future: Future[Content | None]) -> None:
    try:
        future.set_result(decode())
    except Exception as error:
        future.set_exception(error)


class DecodedBlocks:
    """The decoded blocks that running reads still need. Thread-safe."""

    def __init__(self) -> None:
        # Reentrant, because the garbage collector can end an abandoned read.
        self._lock = threading.RLock()
        self._reads: set[_Read] = set()
        self._blocks: dict[tuple[Hashable, range], Future[Content | None]] = {}

    def __len__(self) -> int:
        return len(self._blocks)

    @contextlib.contextmanager
    def reader(
        self, image: Hashable, span: range
    ) -> Iterator[Callable[[range, Decode, Executor], Future[Content | None]]]:
        """Register a sequential read of the image offsets ``span``.

        :returns: a context manager that yields a function. Given the offsets
            of the next block, a function that decodes it and an executor, it
            returns the future result of this or another read's decoding.
        """
        read = _Read(image, span)
        with self._lock:
            self._reads.add(read)
        try:
            yield functools.partial(self._take, read)
        finally:
            with self._lock:
                self._reads.remove(read)
                self._trim()

    def _take(
        self, read: _Read, span: range, decode: Decode, executor: Executor
    ) -> Future[Content | None]:
        new: Future[Content | None] = Future()
        with self._lock:
            future = self._blocks.setdefault((read.image, span), new)
            read.remaining = range(span.stop, read.remaining.stop)
            self._trim()
        if future is new:
            try:
                executor.submit(_run, decode, new)
            except RuntimeError:  # no new thread, and other reads may wait
                _run(decode, new)
        return future

    def _trim(self) -> None:
        """Drop the blocks that no read needs, and the oldest of too many."""
        reads = list(self._reads)
        needed = [
            ((image, span), future)
            for (image, span), future in self._blocks.items()
            if any(
                read.image == image and span.start in read.remaining
                for read in reads
            )
        ]
        self._blocks = dict(needed[-_CAPACITY:])
