# SPDX-License-Identifier: Apache-2.0
"""Encodes and decodes the messages and frame streams of the peer protocol.

A request body is a MessagePack map. A response with records is one
zstd stream of frames, each a little-endian u32 length followed by that many
bytes. The length 0xFFFFFFFF introduces a final frame (the trailer), which
proves that the stream is complete. Receivers check every length against a
limit before reading.
"""

import itertools
import struct
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgpack
import zstandard

from glance_geo.core import errors

REQUEST_MAXIMUM = 4 * 1024 * 1024
RECORD_MAXIMUM = 16 * 1024 * 1024
PAGE = 2000
"""Approximate number of records in one response."""
FRAMES_MAXIMUM = 100_000
"""Maximum frames in one page: the records, plus one placeholder for each write
to a record that cannot be sent.
"""
RECORD_SKIP_LIMIT = 1024 * 1024 * 1024
# An empty list takes 1 byte on the wire but 64 bytes in memory.
_CONTAINERS_MAXIMUM = 65536
_LENGTH = struct.Struct('<I')
_LAST = 0xFFFFFFFF
_READ = 256 * 1024
# Most responses are short or empty. Compressing them in one call, with a known
# length, takes an eighth of the time.
_SHORT = 16 * 1024
FETCH: Final = 'fetch'
"""The ``bootstrap`` value of a site that downloads records before it
reinitializes.
"""
_LEVEL = 3


def pack(message: Any) -> bytes:
    """Encode a message as MessagePack."""
    return bytes(msgpack.packb(message, use_bin_type=True))


def unpack(data: bytes, maximum: int = REQUEST_MAXIMUM) -> Any:
    """Decode an untrusted MessagePack message.

    :param maximum: maximum size of ``data`` in bytes
    :raises PeerMisbehaved: the data is too long, is not valid MessagePack, or
        contains too many lists and maps
    """
    if len(data) > maximum:
        raise errors.PeerMisbehaved(
            f'the MessagePack message is too large ({len(data)} bytes); the '
            f'limit is {maximum} bytes'
        )
    count = itertools.count(1)

    def count_container(container: Any) -> Any:
        if next(count) > _CONTAINERS_MAXIMUM:
            raise ValueError(
                'the data contains too many lists and maps; the limit is '
                f'{_CONTAINERS_MAXIMUM} per message'
            )
        return container

    try:
        return msgpack.unpackb(
            data,
            raw=False,
            strict_map_key=False,
            list_hook=count_container,
            object_hook=count_container,
        )
    except Exception as error:  # malformed input can raise many types
        raise errors.PeerMisbehaved(
            f'cannot parse the message as MessagePack: {error}'
        ) from error


def frames(
    items: Iterable[bytes],
    last: bytes | Callable[[], bytes],
    is_flush_due: Callable[[], bool] = lambda: False,
) -> Iterator[bytes]:
    """Encode items as length-prefixed frames, and yield the zstd-compressed
    stream.

    :param last: the final frame, or a function that returns it after all items
        are consumed
    :param is_flush_due: called after each item. If it returns True, all data
        so far is yielded, followed by b'' to make the server send that data.
    """
    pieces = _framed(items, last)
    head = bytearray()
    for piece in pieces:
        head += piece
        if len(head) > _SHORT or is_flush_due():
            break
    else:
        yield zstandard.ZstdCompressor(_LEVEL).compress(head)
        return
    compressor = zstandard.ZstdCompressor(_LEVEL).compressobj()
    for piece in itertools.chain((bytes(head),), pieces):
        data = compressor.compress(piece)
        if data:
            yield data
        if is_flush_due():
            yield compressor.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK)
            yield b''
    yield compressor.flush()


def _framed(
    items: Iterable[bytes], last: bytes | Callable[[], bytes]
) -> Iterator[bytes]:
    for item in items:
        yield _LENGTH.pack(len(item)) + item
    if callable(last):
        last = last()
    yield _LENGTH.pack(_LAST) + _LENGTH.pack(len(last)) + last


class _Body:
    """Reads exact numbers of uncompressed bytes from a response."""

    def __init__(self, pieces: Iterable[bytes]):
        source: Any = _Pieces(pieces)
        self._reader = zstandard.ZstdDecompressor(
            max_window_size=8 * 1024 * 1024
        ).stream_reader(source, read_size=_READ)

    def exactly(self, length: int) -> bytes:
        parts = []
        while length:
            try:
                data = self._reader.read(min(length, _READ))
            except zstandard.ZstdError as error:
                raise errors.PeerMisbehaved(
                    f'cannot decompress the response stream: {error}'
                ) from error
            if not data:
                raise errors.Unreachable(
                    'the response stream ended early, before all expected '
                    'data was read'
                )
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
        self._piece, self._position = b'', 0

    def read(self, size: int) -> bytes:
        if self._position == len(self._piece):
            self._piece, self._position = next(self._pieces, b''), 0
        data = self._piece[self._position : self._position + size]
        self._position += len(data)
        return data


class FrameReader:
    """Iterates over the frames of a compressed response from a peer.

    :param pieces: the compressed response body
    :param maximum: maximum size of a frame in bytes
    :param skip_limit: total bytes of oversized frames to skip instead of
        failing. A skipped frame is yielded as empty, so if this is positive
        the peer must not send empty frames.
    :ivar max_frames: maximum number of frames; None means no limit
    :ivar count: number of frames received so far
    :ivar last: the final frame (trailer), set when iteration ends
    :raises PeerMisbehaved: a frame is too large, or there are too many
    :raises Unreachable: the stream ended before its final frame
    """

    def __init__(
        self, pieces: Iterable[bytes], maximum: int, skip_limit: int = 0
    ):
        self._body = _Body(pieces)
        self._maximum = maximum
        self._skip_limit = skip_limit
        self._no_empty = skip_limit > 0
        self.max_frames: int | None = None
        self.count = 0
        self.last: bytes | None = None

    def __iter__(self) -> Iterator[bytes]:
        while True:
            (length,) = _LENGTH.unpack(self._body.exactly(4))
            final = length == _LAST
            if final:
                (length,) = _LENGTH.unpack(self._body.exactly(4))
            else:
                # Count the frames: millions of empty ones compress to almost
                # nothing.
                self.count += 1
                self._check(self.count, length)
            if self._maximum < length <= self._skip_limit and not final:
                self._skip_limit -= length
                self._body.skip(length)
                yield b''
                continue
            if length > self._maximum:
                raise errors.PeerMisbehaved(
                    'the response contains a frame that is too large '
                    f'({length} bytes); the limit is {self._maximum} bytes'
                )
            data = self._body.exactly(length)
            if final:
                self.last = data
                return
            yield data

    def _check(self, count: int, length: int) -> None:
        if self._no_empty and not length:
            raise errors.PeerMisbehaved(
                'the response is malformed: it contains an empty frame '
                'where data was expected'
            )
        if self.max_frames is not None and count > self.max_frames:
            raise errors.PeerMisbehaved(
                'the response contains more frames than the '
                f'{self.max_frames} that were requested'
            )
