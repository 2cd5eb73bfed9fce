# SPDX-License-Identifier: Apache-2.0
"""Splits image data into content-defined chunks and holes, for deduplication.

Blocks of 64 KiB of zeros, aligned to the start of the image, become holes.
FastCDC (Xia et al., 2020) cuts the data between the holes into chunks of 32
KiB on average. The boundaries depend only on the data, not on the sizes of the
pieces in which it arrives.
"""

from collections.abc import Generator, Iterator

import pyfastcdc

from glance_geo.core import errors

ZERO_BLOCK = 64 * 1024
AVERAGE = 32 * 1024
MAXIMUM = 128 * 1024
_ZEROS = bytes(ZERO_BLOCK)

Data = bytes | memoryview


def check_library() -> None:
    """Check that pyfastcdc uses its compiled extension. Its pure-Python
    fallback is 400 times slower.

    :raises StoreUnusable: the compiled extension is not installed
    """
    if '.cy' not in pyfastcdc.FastCDC.__module__:
        raise errors.StoreUnusable(
            'pyfastcdc is using its pure-Python fallback, which is too '
            'slow: install a binary wheel of pyfastcdc for this platform'
        )


class Hole(int):
    """A run of zero bytes in an image. The integer value is its length."""


class Chunker:
    """Splits a stream of image data, supplied in pieces of any size, into
    chunks and holes.

    ``feed`` and ``finish`` yield each ``Hole`` and each chunk's data in stream
    order. To avoid copying, chunk data is usually a view of the input.
    """

    def __init__(self) -> None:
        self._cdc = pyfastcdc.FastCDC(AVERAGE, max_size=MAXIMUM)
        self._tail = b''  # input shorter than ZERO_BLOCK
        self._uncut = b''  # data that has not been cut yet
        self._hole = 0

    def feed(self, data: bytes) -> Iterator[Hole | Data]:
        """Process the next piece of the stream, and yield the chunks and holes
        whose boundaries are now final.
        """
        if self._tail:
            data = self._tail + data
        aligned = len(data) - len(data) % ZERO_BLOCK
        self._tail = data[aligned:]
        begin = 0
        for start in range(0, aligned, ZERO_BLOCK):
            # ``startswith`` does not copy, and stops at the first non-zero
            # byte.
            if data.startswith(_ZEROS, start):
                yield from self._data(data, begin, start, final=True)
                begin = start + ZERO_BLOCK
                self._hole += ZERO_BLOCK
        yield from self._data(data, begin, aligned, final=False)

    def finish(self) -> Iterator[Hole | Data]:
        """End the stream and yield the remaining chunks and holes. The chunker
        cannot be used afterwards.
        """
        tail, self._tail = self._tail, b''
        if tail and not tail.strip(b'\0'):
            yield from self._data(b'', 0, 0, final=True)
            self._hole += len(tail)
        else:
            yield from self._data(tail, 0, len(tail), final=True)
        if self._hole:
            yield Hole(self._hole)

    def _data(
        self, data: Data, start: int, stop: int, final: bool
    ) -> Iterator[Hole | Data]:
        """Process data[start:stop], which contains no hole.

        :param final: a hole or the end of the stream follows
        """
        if start == stop and not (final and self._uncut):
            return
        if self._hole:
            yield Hole(self._hole)
            self._hole = 0
        view = memoryview(data)[start:stop]
        if self._uncut:
            # Copy only as many new bytes as are needed to find the chunk
            # boundaries in the uncut data.
            rest, size = self._uncut, len(self._uncut)
            joined = rest + view[:MAXIMUM]
            done = yield from self._cut(
                joined, final and len(view) <= MAXIMUM, size
            )
            if done < size:
                self._uncut = joined[done:]
                return
            view = view[done - size :]
        done = yield from self._cut(view, final, len(view))
        self._uncut = bytes(view[done:])

    def _cut(
        self, run: Data, final: bool, enough: int
    ) -> Generator[Data, None, int]:
        """Yield chunks until at least ``enough`` bytes are cut, and return the
        number of bytes cut.

        FastCDC looks ahead by up to MAXIMUM bytes. With less data available,
        later input could still move a boundary, so cutting stops.
        """
        done = 0
        if final or len(run) >= MAXIMUM:
            for chunk in self._cdc.cut_buf(run):
                if done >= enough or (
                    not final and len(run) - chunk.offset < MAXIMUM
                ):
                    break
                done = chunk.offset + chunk.length
                yield run[chunk.offset : done]
        return done
