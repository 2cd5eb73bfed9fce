# SPDX-License-Identifier: Apache-2.0
"""Encode chunks as deltas against images that both nodes store (the bases).

Each chunk becomes one frame, which is a MessagePack list of pieces. A piece is
ordinary data, or a part of a run of compressed qcow2 clusters. A run is sent
inflated, and the receiver deflates it again, which restores the original
bytes. Deltas refer to byte ranges of the bases, so the receiver parses no
qcow2 tables, and a base may have any format. See decision 0021.
"""

import contextlib
import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, NamedTuple, Protocol

import cachetools
import msgspec
from msgspec import Meta

from glance_geo.core import errors
from glance_geo.core.images import chunker, deltas, qcow2
from glance_geo.core.images.deltas import SimilarityIndex
from glance_geo.core.images.manifest import SEGMENT_MAXIMUM
from glance_geo.core.images.qcow2 import Layout, Span

SLICE_BYTES = chunker.MAXIMUM
"""A larger run is divided into slices of this size, each with one delta."""
# Send a delta only below this fraction of its data. Ordinary stream
# compression achieves about the same ratio.
_MAX_DELTA_RATIO = 0.5
# Send a run inflated only below this fraction of its compressed size, because
# both ends then have to deflate the run.
_MAX_RUN_RATIO = 0.9
# These limit the memory and the work that one frame can demand.
_MAX_PIECES = 128
_MAX_INFLATED_BYTES = 3 * qcow2.MAX_RUN_BYTES
_CACHED_SPANS = 3
# The bytes that a receiver reads from bases or deflates for one response: an
# allowance for its first run, and a multiple of the chunks that it produces.
_WORK_ALLOWANCE, _WORK_PER_BYTE = 40 * qcow2.MAX_RUN_BYTES, 256
# Each request deflates a whole run, so a large run is sent as it is if the
# request needs less than this fraction.
_MIN_NEEDED_FRACTION = 1 / 8

_Size = Annotated[int, Meta(ge=0, le=qcow2.MAX_RUN_BYTES)]
_ClusterBits = Annotated[int, Meta(ge=0, le=qcow2.MAX_CLUSTER_BITS)]


class ImageFile(Protocol):
    """The bytes of an image in the local store."""

    @property
    def image(self) -> str: ...

    @property
    def manifest(self) -> bytes: ...

    def read(self, offset: int, length: int) -> bytes:
        """Return a verified byte range of the image.

        :raises ChunkMissing: a part of the range is not stored on this node
        :raises IndexError: the range extends beyond the end of the image
        """


class _Struct(
    msgspec.Struct, frozen=True, array_like=True, omit_defaults=True
):
    """Encoded as a list, without trailing fields that have their default."""


class BaseSlice(_Struct, frozen=True):
    """Refers to one slice of a ``Span`` of a base.

    :ivar base: the position of the base in the request
    :ivar number: the position of the slice in the inflated span
    """

    base: int
    offset: Annotated[int, Meta(ge=0)]
    length: _Size
    cluster_bits: _ClusterBits = 0
    number: _Size = 0


class Delta(_Struct, frozen=True):
    """One slice: a delta against ``bases``, or else the data itself."""

    data: Annotated[bytes, Meta(max_length=SLICE_BYTES)]
    bases: Annotated[tuple[BaseSlice, ...], Meta(max_length=deltas.BASES)] = ()


class DataPiece(Delta, frozen=True, tag=0):
    """Ordinary data of a chunk."""


class Run(_Struct, frozen=True):
    """A run of inflated clusters.

    :ivar checksum: the CRC-32 of the deflated run. It distinguishes a
        different zlib at the receiver from a faulty sender.
    """

    cluster_bits: Annotated[
        int, Meta(ge=qcow2.MIN_CLUSTER_BITS, le=qcow2.MAX_CLUSTER_BITS)
    ]
    checksum: int
    slices: Annotated[
        list[Delta], Meta(max_length=qcow2.MAX_RUN_BYTES // SLICE_BYTES)
    ]


class RunPiece(_Struct, frozen=True, tag=1):
    """The bytes from ``start`` to ``stop`` of a deflated run.

    :ivar run: None for the response's previous run, if that run extends over
        several chunks
    """

    start: _Size
    stop: _Size
    run: Run | None = None


Piece = DataPiece | RunPiece
_FRAME = msgspec.msgpack.Decoder(
    Annotated[list[Piece], Meta(max_length=_MAX_PIECES)]
)


def encode_frame(pieces: Sequence[Piece]) -> bytes:
    """Return the frame of a chunk that consists of ``pieces``."""
    return msgspec.msgpack.encode(pieces)


def read_slices(image: ImageFile, span: Span) -> list[bytes]:
    """Read a span, inflate it if it is a run, and divide it into slices.

    :raises ChunkMissing, IndexError: see ``ImageFile.read``
    """
    data = image.read(span.offset, span.length)
    if span.cluster_bits:
        data = qcow2.inflate(span, data)
    return _slices(data)


def _slices(data: bytes) -> list[bytes]:
    return [
        data[start : start + SLICE_BYTES]
        for start in range(0, len(data), SLICE_BYTES)
    ]


def reproduce(image: ImageFile, run: Span, slices: Sequence[bytes]) -> bytes:
    """Deflate the slices of a run again.

    :returns: the run's bytes without padding, or b'' if this node's zlib does
        not reproduce the bytes in the image
    """
    deflated = qcow2.deflate(b''.join(slices), run.cluster_bits)
    original = image.read(run.offset, run.length)
    return deflated if original.startswith(deflated) else b''


class _BaseReader:
    """Reads slices of the bases. Consecutive deltas often share a span.

    :ivar loaded_bytes: the data that was read or inflated so far
    """

    def __init__(self, bases: Mapping[int, ImageFile]):
        self._bases = bases
        self.loaded_bytes = 0
        self._cache: cachetools.LRUCache[tuple[int, Span], list[bytes]] = (
            cachetools.LRUCache(_CACHED_SPANS)
        )

    def read(self, ref: BaseSlice) -> bytes:
        span = Span(ref.offset, ref.length, ref.cluster_bits)
        if 0 < span.cluster_bits < qcow2.MIN_CLUSTER_BITS:
            raise IndexError(span)
        slices = self._cache.get((ref.base, span))
        if slices is None:
            slices = read_slices(self._bases[ref.base], span)
            self._cache[ref.base, span] = slices
            self.loaded_bytes += max(span.length, sum(map(len, slices)))
        return slices[ref.number]


class ChunkPlace(NamedTuple):
    """The position of a requested chunk in its image, in bytes.

    :ivar contiguous_end: the response contains all data from ``offset`` up to
        this offset
    """

    offset: int
    contiguous_end: int


class IndexedSlice(NamedTuple):
    """The key of a base's slice in a ``SimilarityIndex``."""

    manifest: bytes
    span: Span
    number: int


class FrameEncoder:
    """Encodes the chunks of one response, in order.

    :param layout: the runs of ``target`` that may be sent inflated
    :param bases: by their position in the request
    :param index: slices of the bases; another thread may still add to it
    """

    def __init__(
        self,
        target: ImageFile,
        layout: Layout,
        bases: Mapping[int, ImageFile],
        index: SimilarityIndex[IndexedSlice],
    ):
        self._target = target
        self._layout = layout
        self._index = index
        self._bases = _BaseReader(bases)
        self._positions = {
            base.manifest: position for position, base in bases.items()
        }
        # The run that was examined last, and the number of its bytes that the
        # receiver has rebuilt.
        self._run = Span(0, 0)
        self._rebuilt = 0

    def encode(self, data: bytes, place: ChunkPlace | None) -> bytes:
        """Return the frame of a chunk.

        :param place: None for a segment of the manifest
        """
        if place is None:
            return encode_frame(list(map(DataPiece, _slices(data))))
        spans = list(
            self._layout.split(place.offset, place.offset + len(data))
        )
        if (
            2 * len(spans) > _MAX_PIECES
            or sum(map(qcow2.inflated_size, spans)) > _MAX_INFLATED_BYTES
        ):
            return encode_frame([DataPiece(data)])
        pieces: list[Piece] = []
        for span in spans:
            offset = max(span.offset, place.offset)
            part = data[offset - place.offset : span.end - place.offset]
            if span.cluster_bits:
                pieces += self._encode_part_of_run(
                    span, part, place._replace(offset=offset)
                )
            else:
                pieces.append(self._encode_data(part))
        return encode_frame(pieces)

    def _encode_data(self, data: bytes) -> DataPiece:
        delta = self._delta(data)
        if len(delta.data) < len(data) * _MAX_DELTA_RATIO:
            return DataPiece(delta.data, delta.bases)
        return DataPiece(data)

    def _encode_part_of_run(
        self, span: Span, part: bytes, place: ChunkPlace
    ) -> Iterator[Piece]:
        run = None
        if span != self._run:
            self._run, self._rebuilt = span, 0
            needed = min(span.end, place.contiguous_end) - place.offset
            # A partial replica can lack the rest of the run.
            with contextlib.suppress(errors.ChunkMissing):
                run, self._rebuilt = self._encode_run(span, needed)
        start = place.offset - span.offset
        length = max(0, min(len(part), self._rebuilt - start))
        if run or length:
            yield RunPiece(start, start + length, run)
        if length < len(part):
            yield DataPiece(part[length:])

    def _encode_run(self, span: Span, needed: int) -> tuple[Run | None, int]:
        """Return a run and its deflated size, or (None, 0) if it is better to
        send the ``needed`` bytes as they are.
        """
        if span.length > max(SLICE_BYTES, needed / _MIN_NEEDED_FRACTION):
            return None, 0
        slices = read_slices(self._target, span)
        encoded = [self._delta(data) for data in slices]
        # The response stream compresses data without a base about as well as
        # deflate did.
        ratio = span.length / max(1, sum(map(len, slices)))
        size = sum(
            len(delta.data) * (1 if delta.bases else ratio)
            for delta in encoded
        )
        if size < needed * _MAX_RUN_RATIO and (
            deflated := reproduce(self._target, span, slices)
        ):
            run = Run(span.cluster_bits, zlib.crc32(deflated), encoded)
            return run, len(deflated)
        return None, 0

    def _delta(self, data: bytes) -> Delta:
        refs = tuple(
            BaseSlice(self._positions[manifest], *span, number)
            for manifest, span, number in self._index.find(data)
        )
        if refs:
            with contextlib.suppress(errors.ChunkMissing):
                bases = [self._bases.read(ref) for ref in refs]
                delta = deltas.encode_delta(data, bases)
                if len(delta) < len(data):
                    return Delta(delta, refs)
        return Delta(data)


def _malformed(reason: str) -> errors.PeerMisbehaved:
    return errors.PeerMisbehaved(
        f'cannot decode a delta-compressed chunk from the peer: {reason}'
    )


class FrameDecoder:
    """Decodes the frames of one response, in order.

    :param bases: the images that the request named
    :ivar inflated_bytes: the size of the clusters that were deflated so far
    """

    def __init__(self, bases: Sequence[ImageFile]):
        self._bases = _BaseReader(dict(enumerate(bases)))
        self._run = b''
        self._work_limit = _WORK_ALLOWANCE
        self.inflated_bytes = 0

    def decode(self, frame: bytes) -> bytes:
        """Return the data of a chunk, which the caller must verify.

        :raises PeerMisbehaved: the frame is malformed or exceeds a limit
        :raises DeltaUnusable: a base is no longer stored, the deltas need too
            much work, or this node's zlib differs from the sender's
        """
        try:
            pieces = _FRAME.decode(frame)
        except (msgspec.DecodeError, RecursionError) as error:
            raise _malformed('the frame is invalid') from error
        limit = self.inflated_bytes + _MAX_INFLATED_BYTES
        chunk = b''
        for piece in pieces:
            if isinstance(piece, DataPiece):
                chunk += self._apply(piece)
            else:
                if piece.run is not None:
                    self._run = self._rebuild(piece.run)
                chunk += self._run[piece.start : piece.stop]
            if len(chunk) > SEGMENT_MAXIMUM or self.inflated_bytes > limit:
                raise _malformed('the frame expands to too much data')
        if not chunk:
            raise _malformed('the chunk is empty')
        self._work_limit += _WORK_PER_BYTE * len(chunk)
        return chunk

    def _rebuild(self, run: Run) -> bytes:
        slices = [self._apply(delta) for delta in run.slices]
        # Each slice can require reading a base, so short ones would multiply
        # the work.
        if any(len(data) < SLICE_BYTES for data in slices[:-1]):
            raise _malformed('a slice is too short')
        self.inflated_bytes += sum(map(len, slices))
        deflated = qcow2.deflate(b''.join(slices), run.cluster_bits)
        if zlib.crc32(deflated) != run.checksum:
            raise errors.DeltaUnusable(
                f'zlib {zlib.ZLIB_RUNTIME_VERSION} on this node does not '
                "reproduce the image's compressed qcow2 clusters"
            )
        return deflated

    def _apply(self, delta: Delta) -> bytes:
        if self._bases.loaded_bytes + self.inflated_bytes > self._work_limit:
            raise errors.DeltaUnusable('the deltas need too much CPU time')
        if not delta.bases:
            return delta.data
        try:
            bases = [self._bases.read(ref) for ref in delta.bases]
        except LookupError as error:
            raise _malformed(
                'it refers to data outside the bases named in the request'
            ) from error
        except (
            errors.ChunkMissing,
            errors.ManifestInvalid,
            errors.StoreUnusable,
        ) as error:
            raise errors.DeltaUnusable(
                f'a similar local image cannot be read: {error}'
            ) from error
        return deltas.decode_delta(delta.data, bases)
