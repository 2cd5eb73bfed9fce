# SPDX-License-Identifier: Apache-2.0
"""Encodes and decodes the messages and frame streams of the peer protocol.

A request body is a MessagePack map. A response with records or chunks is one
zstd stream of frames, each a little-endian u32 length followed by that many
bytes. The length 0xFFFFFFFF introduces a final frame (the trailer), which
proves that the stream is complete. Receivers check every length against a
limit before reading.

A request for chunks may name images that both nodes store, the *bases*. Each
non-empty response frame then has the format of ``core.transfer.delta_frames``.

A request may instead ask for chunks as they are stored. The response then
starts with ``GGS1``, and its frames follow without stream compression. Each
non-empty frame has a codec (u8), the uncompressed size (u32), and the stored
bytes. A provider that lacks this encoding responds with a zstd stream.
"""

import functools
import itertools
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import msgpack
import zstandard

from glance_geo.core import errors
from glance_geo.core.images.compression import Payload, StoredChunk
from glance_geo.core.interfaces.sources import Batches
from glance_geo.core.transfer.delta_frames import FrameDecoder, ImageFile
from glance_geo.core.transfer.encoding import DEFAULT_LEVEL, EncodingName

REQUEST_MAXIMUM = 4 * 1024 * 1024
RECORD_MAXIMUM = 16 * 1024 * 1024
PAGE = 2000
"""Approximate number of records in one response."""
FRAMES_MAXIMUM = 100_000
"""Maximum frames in one page: the records, plus one placeholder for each write
to a record that cannot be sent.
"""
RECORD_SKIP_LIMIT = 1024 * 1024 * 1024
BLOB_MAXIMUM = 8 * 1024 * 1024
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
LEVEL = DEFAULT_LEVEL
LEVEL_MAXIMUM = 12
# Base-2 logarithms of the maximum zstd window and table sizes.
_WINDOW_LOG = 22
_TABLE_LOG = 20
_MAX_BATCH = 128
_STORED_MAGIC = b'GGS1'
_STORED_HEADER = struct.Struct('<BI')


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


@functools.lru_cache
def _parameters(
    level: int, size_log: int
) -> zstandard.ZstdCompressionParameters:
    """Return zstd parameters with bounded memory use.

    Many streams are compressed at once, and the highest levels would use 40 MB
    each by default.

    :param size_log: base-2 logarithm of the maximum stream length
    """
    defaults = zstandard.ZstdCompressionParameters.from_level(
        level, source_size=1 << size_log
    )
    return zstandard.ZstdCompressionParameters.from_level(
        level,
        source_size=1 << size_log,
        window_log=min(defaults.window_log, _WINDOW_LOG),
        hash_log=min(defaults.hash_log, _TABLE_LOG),
        chain_log=min(defaults.chain_log, _TABLE_LOG),
    )


def frames(
    items: Iterable[bytes],
    last: bytes | Callable[[], bytes],
    level: int = LEVEL,
    size: int | None = None,
    is_flush_due: Callable[[], bool] = lambda: False,
) -> Iterator[bytes]:
    """Encode items as length-prefixed frames, and yield the zstd-compressed
    stream.

    :param last: the final frame, or a function that returns it after all items
        are consumed
    :param level: zstd compression level
    :param size: approximate total size of the items in bytes, if known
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
        yield zstandard.ZstdCompressor(level=level).compress(head)
        return
    compressor = (
        zstandard.ZstdCompressor(level=level)
        if size is None
        else zstandard.ZstdCompressor(
            compression_params=_parameters(level, max(size, 1).bit_length())
        )
    ).compressobj()
    for piece in itertools.chain((bytes(head),), pieces):
        data = compressor.compress(piece)
        if data:
            yield data
        if is_flush_due():
            yield compressor.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK)
            yield b''
    yield compressor.flush()


def stored_frame(chunk: StoredChunk) -> bytes:
    """Encode a chunk as an item for ``stored_frames``."""
    return _STORED_HEADER.pack(chunk.codec, chunk.raw) + chunk.stored


def stored_frames(
    items: Iterable[bytes], last: bytes | Callable[[], bytes]
) -> Iterator[bytes]:
    """Like ``frames``, but for stored chunks, which are already compressed."""
    yield _STORED_MAGIC
    yield from _framed(items, last)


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
        self._source = _Pieces(pieces)
        self._reader: Any = self._source

    def open(self, accepts_stored: bool) -> bool:
        """Detect the encoding; return True if the response consists of stored
        chunks. Call this once, before reading.
        """
        if accepts_stored and self._source.skip_prefix(_STORED_MAGIC):
            return True
        self._reader = zstandard.ZstdDecompressor(
            max_window_size=8 * 1024 * 1024
        ).stream_reader(self._reader, read_size=_READ)
        return False

    @property
    def bytes_read(self) -> int:
        """The number of compressed bytes read so far."""
        return self._source.bytes_read

    def buffered_frame(self, maximum: int) -> bytes | None:
        """See ``_Pieces.buffered_frame``; None for a compressed stream."""
        if self._reader is self._source:
            return self._source.buffered_frame(maximum)
        return None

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
        self.bytes_read = 0

    def _next(self) -> bytes:
        piece = next(self._pieces, b'')
        self.bytes_read += len(piece)
        return piece

    def skip_prefix(self, prefix: bytes) -> bool:
        """Consume ``prefix`` and return True, if the data starts with it."""
        head = b''
        while len(head) < len(prefix) and (piece := self._next()):
            head += piece
        self._piece = head.removeprefix(prefix)
        return head.startswith(prefix)

    def read(self, size: int) -> bytes:
        if self._position == len(self._piece):
            self._piece, self._position = self._next(), 0
        data = self._piece[self._position : self._position + size]
        self._position += len(data)
        return data

    def buffered_frame(self, maximum: int) -> bytes | None:
        """Consume and return the next frame, if it has arrived completely and
        has at most ``maximum`` bytes.
        """
        start = self._position + _LENGTH.size
        length = int.from_bytes(self._piece[self._position : start], 'little')
        if length > maximum or start + length > len(self._piece):
            return None
        self._position = start + length
        return self._piece[start : self._position]


class FrameReader:
    """Iterates over the frames of a compressed response from a peer.

    :param pieces: the compressed response body
    :param maximum: maximum size of a frame in bytes
    :param skip_limit: total bytes of oversized frames to skip instead of
        failing. A skipped frame is yielded as empty, so if this is positive
        the peer must not send empty frames.
    :ivar max_frames: maximum number of frames; None means no limit
    :ivar accepts_stored: the request asked for stored chunks
    :ivar is_stored: the frames are stored chunks; set when iteration starts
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
        self.accepts_stored = self.is_stored = False
        self.count = 0
        self.last: bytes | None = None

    @property
    def received(self) -> int:
        """The number of compressed bytes received so far."""
        return self._body.bytes_read

    def __iter__(self) -> Iterator[bytes]:
        if not self.received:  # A later iteration continues the stream.
            self.is_stored = self._body.open(self.accepts_stored)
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

    def buffered(self) -> Iterator[bytes]:
        """Continue an iteration, but only with the stored chunks that can be
        read without waiting for the network.
        """
        while self.count != self.max_frames and (
            (frame := self._body.buffered_frame(self._maximum)) is not None
        ):
            self.count += 1
            yield frame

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


def _parse_stored(frame: bytes) -> StoredChunk:
    stored = frame[_STORED_HEADER.size :]
    if stored:
        codec, raw = _STORED_HEADER.unpack_from(frame)
        # These bytes go to disk as they are. Padding must not let a peer use
        # more space than the uncompressed chunk would.
        if len(stored) <= raw <= BLOB_MAXIMUM:
            return StoredChunk(codec, stored, raw)
    raise errors.PeerMisbehaved(
        'the response contains a stored chunk with an invalid size'
    )


class ChunkFrameReader(Batches[Payload]):
    """Iterates over the chunks of a response in any encoding, unverified.

    Frames are read lazily. An empty result means that the peer did not send
    that chunk.

    :param bases: the locally stored images that the request named as delta
        bases
    :ivar chunk_bytes: the size of the chunks from a compressed stream so far
    :raises DeltaUnusable, PeerMisbehaved: see ``FrameDecoder.decode``
    """

    def __init__(self, frames: FrameReader, bases: Sequence[ImageFile]):
        self._frames = frames
        self._decoder = FrameDecoder(bases) if bases else None
        self.chunk_bytes = 0

    @property
    def received(self) -> int:
        """The number of compressed bytes received so far."""
        return self._frames.received

    @property
    def inflated_bytes(self) -> int:
        """The size of the qcow2 clusters that arrived inflated."""
        return self._decoder.inflated_bytes if self._decoder else 0

    @property
    def encoding(self) -> EncodingName:
        """The encoding of the chunks so far."""
        if self._frames.is_stored:
            return EncodingName.STORED
        if self.inflated_bytes:
            return EncodingName.QCOW2_DELTA
        return EncodingName.DELTA if self._decoder else EncodingName.COMPRESSED

    def batches(self) -> Iterator[Sequence[Payload]]:
        for frame in self._frames:
            if self._frames.is_stored:
                more = itertools.islice(
                    self._frames.buffered(), _MAX_BATCH - 1
                )
                yield [item and _parse_stored(item) for item in (frame, *more)]
                continue
            if frame and self._decoder:
                frame = self._decoder.decode(frame)
            self.chunk_bytes += len(frame)
            yield [frame]
