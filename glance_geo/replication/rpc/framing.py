# SPDX-License-Identifier: Apache-2.0
"""What crosses the link: the frames of the peers' protocol, both ends.

Bodies of requests are MessagePack maps. Answers that carry records or chunks
are one zstd stream of frames: u32 length, then that many bytes; a length of
0xFFFFFFFF is followed by a last frame, whose presence tells that the stream
is whole. Receivers bound every length before they take it.
"""

import functools
import itertools
import struct
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgpack
import zstandard

from glance_geo.core import errors

BITS, PARTS = OF_BITS = '/v1/chunks', '/v1/parts'
"""The calls for chunks."""
REQUEST_MAXIMUM = 4 * 1024 * 1024
RECORD_MAXIMUM = 16 * 1024 * 1024
PAGE = 2000
"""Records that one answer brings, about."""
FRAMES_MAXIMUM = 100_000
"""Of one page: records, and word of those that can't be sent, once for each of
their writes."""
RECORDS_PASSED = 1024 * 1024 * 1024
BLOB_MAXIMUM = 8 * 1024 * 1024
# Each empty list is a byte on the wire, and 64 in memory.
_CONTAINERS_MAXIMUM = 65536
_LENGTH = struct.Struct('<I')
_LAST = 0xFFFFFFFF
_READ = 256 * 1024
# Most answers bring little or nothing. Where the length is known, compressing
# that costs an eighth of the time.
_SHORT = 16 * 1024
FETCH = 'fetch'
"""What a bootstrap asks first: the site has not begun anew yet."""
LEVEL = 3
LEVEL_MAXIMUM = 12
# Of what a stream is compressed with.
_WINDOW_BITS = 22
_TABLE_BITS = 20
_LEVELS = ((30e6, 1), (15e6, 4), (4e6, 6), (1e6, 9))


DIFFERENCES_BELOW = 15e6
"""Bytes per second of a link up to which chunks are told by the difference
from others."""


def pack(document: Any) -> bytes:
    return bytes(msgpack.packb(document, use_bin_type=True))


def unpack(data: bytes, maximum: int = REQUEST_MAXIMUM) -> Any:
    """Return a MessagePack document.

    :raises PeerMisbehaved: too long, no MessagePack, or much more than its
        length says
    """
    if len(data) > maximum:
        raise errors.PeerMisbehaved(f'message of {len(data)} bytes')
    count = itertools.count(1)

    def one_more(container: Any) -> Any:
        if next(count) > _CONTAINERS_MAXIMUM:
            raise ValueError('too many lists and maps')
        return container

    try:
        return msgpack.unpackb(
            data,
            raw=False,
            strict_map_key=False,
            list_hook=one_more,
            object_hook=one_more,
        )
    except Exception as error:  # whatever the bytes make it raise
        raise errors.PeerMisbehaved(
            f'message does not parse: {error}'
        ) from error


def level_for(rate: float | None) -> int:
    """Return the zstd level that fits a link.

    Each level compresses faster, on one core, than the links it is for
    carry, so that a slow level is never what makes a link look slow.

    :param rate: bytes per second that came over it last; None: not known
    """
    for least, level in _LEVELS:
        if rate is not None and rate >= least:
            return level
    return LEVEL if rate is None else LEVEL_MAXIMUM


@functools.lru_cache
def _parameters(level: int, bits: int) -> zstandard.ZstdCompressionParameters:
    """Return how a stream of many is compressed at a time: what the highest
    levels would take by themselves is forty megabytes for each.

    :param bits: of its length, at most
    """
    usual = zstandard.ZstdCompressionParameters.from_level(
        level, source_size=1 << bits
    )
    return zstandard.ZstdCompressionParameters.from_level(
        level,
        source_size=1 << bits,
        window_log=min(usual.window_log, _WINDOW_BITS),
        hash_log=min(usual.hash_log, _TABLE_BITS),
        chain_log=min(usual.chain_log, _TABLE_BITS),
    )


def frames(
    items: Iterable[bytes],
    last: bytes | Callable[[], bytes],
    level: int = LEVEL,
    size: int | None = None,
) -> Iterator[bytes]:
    """Yield the compressed stream of some frames and the last one.

    :param last: or what returns it, once all others were taken
    :param size: how many bytes the frames have, about, if that is known
    """
    pieces = _framed(items, last)
    begun = bytearray()
    for piece in pieces:
        begun += piece
        if len(begun) > _SHORT:
            break
    else:
        yield zstandard.ZstdCompressor(level=level).compress(begun)
        return
    compressor = (
        zstandard.ZstdCompressor(level=level)
        if size is None
        else zstandard.ZstdCompressor(
            compression_params=_parameters(level, max(size, 1).bit_length())
        )
    ).compressobj()
    for piece in itertools.chain((bytes(begun),), pieces):
        data = compressor.compress(piece)
        if data:
            yield data
    yield compressor.flush()


def _framed(
    items: Iterable[bytes], last: bytes | Callable[[], bytes]
) -> Iterator[bytes]:
    for item in items:
        yield _LENGTH.pack(len(item)) + item
    if callable(last):
        last = last()
    yield _LENGTH.pack(_LAST) + _LENGTH.pack(len(last)) + last


class _Inflated:
    """Reads exact lengths from a compressed stream of byte pieces."""

    def __init__(self, pieces: Iterable[bytes]):
        source: Any = _Pieces(pieces)
        self._source = source
        self._reader = zstandard.ZstdDecompressor(
            max_window_size=8 * 1024 * 1024
        ).stream_reader(source, read_size=_READ)

    @property
    def taken(self) -> int:
        """How many compressed bytes were read."""
        return int(self._source.taken)

    def exactly(self, length: int) -> bytes:
        parts = []
        while length:
            try:
                data = self._reader.read(min(length, _READ))
            except zstandard.ZstdError as error:
                raise errors.PeerMisbehaved(f'stream: {error}') from error
            if not data:
                raise errors.Unreachable('the stream ended early')
            parts.append(data)
            length -= len(data)
        return b''.join(parts)

    def skip(self, length: int) -> None:
        for start in range(0, length, _READ):
            self.exactly(min(_READ, length - start))


class _Pieces:
    """A file-like view of an iterator of byte pieces."""

    def __init__(self, pieces: Iterable[bytes]):
        self._pieces = iter(pieces)
        self._left = b''
        self.taken = 0

    def read(self, size: int) -> bytes:
        if not self._left:
            self._left = next(self._pieces, b'')
            self.taken += len(self._left)
        data, self._left = self._left[:size], self._left[size:]
        return data


class FrameReader:
    """Iterates over the frames of an answer; ``last`` is set at the end.

    :param passes: so many bytes of frames that are longer than allowed are
        passed over: each comes as an empty frame, and holds up no other;
        none may be empty by itself then
    :ivar most: how many frames were asked for; None: as many as there are
    :ivar count: how many came
    :raises PeerMisbehaved: a frame is longer than allowed, or one too many
    :raises Unreachable: the stream ended before its last frame
    """

    def __init__(self, pieces: Iterable[bytes], maximum: int, passes: int = 0):
        self._inflated = _Inflated(pieces)
        self._maximum = maximum
        self._passes = passes
        self._no_empty = passes > 0
        self.most: int | None = None
        self.count = 0
        self.last: bytes | None = None

    @property
    def received(self) -> int:
        """How many bytes came, as they cross the link."""
        return self._inflated.taken

    def __iter__(self) -> Iterator[bytes]:
        while True:
            (length,) = _LENGTH.unpack(self._inflated.exactly(4))
            final = length == _LAST
            if final:
                (length,) = _LENGTH.unpack(self._inflated.exactly(4))
            else:
                # Compressed, millions of frames of nothing take no room.
                self.count += 1
                self._check(self.count, length)
            if self._maximum < length <= self._passes and not final:
                self._passes -= length
                self._inflated.skip(length)
                yield b''
                continue
            if length > self._maximum:
                raise errors.PeerMisbehaved(f'a frame of {length} bytes')
            data = self._inflated.exactly(length)
            if final:
                self.last = data
                return
            yield data

    def _check(self, count: int, length: int) -> None:
        if self._no_empty and not length:
            raise errors.PeerMisbehaved('an empty frame')
        if self.most is not None and count > self.most:
            raise errors.PeerMisbehaved(
                f'more frames than the {self.most} that were asked for'
            )
