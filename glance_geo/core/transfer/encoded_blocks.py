# SPDX-License-Identifier: Apache-2.0
"""The encoded form of a block: its chunks as one zstd frame.

If both nodes store a similar image (the *base*), the frame's dictionary is the
data of the base that resembles the block. Compressed qcow2 clusters are then
sent inflated, and the receiver deflates them again, which restores the
original bytes. An encoded block refers to byte ranges of the base, so the
receiver parses no qcow2 tables, and the base may have any format.

The result depends only on the image, the base and the block, so one encoding
serves all receivers. See decision 0021.
"""

import collections
import functools
import itertools
import zlib
from collections.abc import Iterator, Sequence
from typing import Annotated, Protocol

import msgspec
import zstandard
from msgspec import Meta

from glance_geo.core import errors
from glance_geo.core.images import qcow2
from glance_geo.core.images.chunker import Data
from glance_geo.core.images.qcow2 import Layout, Span
from glance_geo.core.images.similarity import SimilarityIndex
from glance_geo.core.transfer.blocks import Block, EncodingName, positions_in

_LEVEL = 7
# Base-2 logarithm of the size of zstd's match table, which must cover the
# dictionary.
_TABLE_LOG = 22
# The most ranges of the base that one block may refer to. The decoder reads
# each of them.
_MAX_REFERENCES = 512
# The most pieces in one block, which bounds the header that a peer can send.
_MAX_PIECES = 1024
# How many times larger than its chunks a block's decoded content may be.
_MAX_EXPANSION = 32
# The absolute limit on that content, which bounds a decoder's memory.
_MAX_WORK_BYTES = 32 * 1024 * 1024
# A run of clusters can only be inflated as a whole. That costs more than it
# saves in a block that contains less than this fraction of the run.
_MIN_RUN_FRACTION = 1 / 3

_Size = Annotated[int, Meta(ge=0, le=_MAX_WORK_BYTES)]
_ClusterBits = Annotated[int, Meta(ge=0, le=qcow2.MAX_CLUSTER_BITS)]
_Reference = tuple[Annotated[int, Meta(ge=0)], _Size, _ClusterBits]


class ImageFile(Protocol):
    """The bytes of an image in the local store."""

    def read_all(self, spans: Sequence[Span]) -> list[bytes]:
        """Return verified byte ranges of the image.

        :raises ChunkMissing: a part of a range is not stored on this node
        :raises IndexError: a range extends beyond the end of the image
        """


class Piece(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """Describes the next ``size`` bytes of a frame's content.

    :ivar cluster_bits: 0 if the bytes belong to the block as they are.
        Otherwise they are inflated clusters, and the block continues with
        their deflated bytes from ``start`` to ``stop``.
    """

    size: _Size
    cluster_bits: _ClusterBits = 0
    start: _Size = 0
    stop: _Size = 0


class EncodedBlock(msgspec.Struct, frozen=True, array_like=True):
    """Some chunks of a block, in the form in which they are cached and sent.

    :ivar mask: selects the chunks
    :ivar references: the spans of the base that form the dictionary
    :ivar deflater: identifies the encoder's zlib; 0 if no cluster is inflated
    """

    mask: int
    pieces: Annotated[list[Piece], Meta(max_length=_MAX_PIECES)]
    references: Annotated[list[_Reference], Meta(max_length=_MAX_REFERENCES)]
    deflater: int
    frame: bytes

    @property
    def name(self) -> EncodingName:
        """The name of the encoding in progress output."""
        if self.deflater:
            return EncodingName.QCOW2_DELTA
        if self.references:
            return EncodingName.DELTA
        return EncodingName.COMPRESSED


def _malformed(reason: str) -> errors.PeerMisbehaved:
    return errors.PeerMisbehaved(f'cannot decode an encoded block: {reason}')


def parse(data: bytes) -> EncodedBlock:
    """Parse an untrusted result of ``encode``.

    :raises PeerMisbehaved: the data is malformed
    """
    try:
        return msgspec.msgpack.decode(data, type=EncodedBlock)
    except (msgspec.DecodeError, RecursionError) as error:
        raise _malformed('its header is invalid') from error


@functools.cache
def deflater() -> int:
    """Return a number that identifies the output of this zlib build."""
    sample = ' '.join(str(n**3 % 9973) for n in range(20_000)).encode()
    return 1 + zlib.crc32(qcow2.deflate(sample, 16))


def inflate_all(image: ImageFile, spans: Sequence[Span]) -> list[bytes]:
    """Read some spans, and inflate those that are runs of clusters."""
    return [
        qcow2.inflate(span, data) if span.cluster_bits else data
        for span, data in zip(spans, image.read_all(spans), strict=True)
    ]


def _work_limit(block: Block, mask: int) -> int:
    """Return the maximum size in bytes of a frame's content, and also of its
    dictionary. This bounds the memory and the time that decoding can take.
    """
    expanded = _MAX_EXPANSION * block.size_of(mask)
    return min(_MAX_WORK_BYTES, 2 * qcow2.MAX_RUN_BYTES + expanded)


def _work_of(spans: Sequence[Span]) -> Iterator[int]:
    """Yield the bytes that must be read or inflated up to each span."""
    return itertools.accumulate(
        max(span.length, qcow2.inflated_size(span)) for span in spans
    )


def _dictionary(
    base: ImageFile | None, references: Sequence[Span]
) -> zstandard.ZstdCompressionDict | None:
    if base is None or not references:
        return None
    return zstandard.ZstdCompressionDict(
        b''.join(inflate_all(base, references)), zstandard.DICT_TYPE_RAWCONTENT
    )


def encode(
    image: ImageFile,
    layout: Layout,
    block: Block,
    mask: int,
    base: ImageFile | None,
    index: SimilarityIndex[Span],
) -> bytes:
    """Encode the chunks of a block that a mask selects.

    :param layout: the runs of clusters in ``image`` that may be inflated
    :param index: the spans of the base; empty if there is no base
    :raises ChunkMissing: a part of either image is not stored on this node
    """
    limit = _work_limit(block, mask)
    parts = list(_split(image, layout, block.spans_of(mask)))
    if len(parts) > _MAX_PIECES or sum(p.size for p, _ in parts) > limit:
        parts = list(_split(image, Layout(), block.spans_of(mask)))
    content = b''.join(data for _, data in parts)
    votes: collections.Counter[Span] = collections.Counter()
    for matches in index.find(content):
        votes.update(matches)
    best = [span for span, _ in votes.most_common(_MAX_REFERENCES)]
    references = sorted(best[: sum(w <= limit for w in _work_of(best))])
    parameters = zstandard.ZstdCompressionParameters.from_level(
        _LEVEL,
        window_log=_MAX_WORK_BYTES.bit_length(),
        hash_log=_TABLE_LOG,
        chain_log=_TABLE_LOG,
    )
    compressor = zstandard.ZstdCompressor(
        dict_data=_dictionary(base, references), compression_params=parameters
    )
    return msgspec.msgpack.encode(
        EncodedBlock(
            mask,
            [piece for piece, _ in parts],
            list(references),
            deflater() if any(p.cluster_bits for p, _ in parts) else 0,
            compressor.compress(content),
        )
    )


def _split(
    image: ImageFile, layout: Layout, ranges: Sequence[Span]
) -> Iterator[tuple[Piece, bytes]]:
    """Yield the pieces for some byte ranges, each with its content."""
    overlaps = [
        (span, wanted)
        for wanted in ranges
        for span in layout.split(wanted.offset, wanted.end)
    ]
    originals = image.read_all([span for span, _ in overlaps])
    for (span, wanted), original in zip(overlaps, originals, strict=True):
        start = max(0, wanted.offset - span.offset)
        stop = min(span.length, wanted.end - span.offset)
        if span.cluster_bits and (
            stop - start >= span.length * _MIN_RUN_FRACTION
        ):
            inflated = qcow2.inflate(span, original)
            deflated = qcow2.deflate(inflated, span.cluster_bits)
            end = min(stop, len(deflated))  # Padding can follow the clusters.
            if start < end and original.startswith(deflated):
                piece = Piece(len(inflated), span.cluster_bits, start, end)
                yield piece, inflated
                start = end
        if start < stop:
            yield Piece(stop - start), original[start:stop]


def decode(
    encoded: EncodedBlock, block: Block, base: ImageFile | None
) -> dict[int, Data]:
    """Return the chunks of an encoded block by position, unverified.

    :raises PeerMisbehaved: the block is malformed or exceeds a limit
    :raises DeltaUnusable: the base is no longer stored, or this node's zlib
        differs from the encoder's
    """
    if encoded.deflater not in (0, deflater()):
        raise errors.DeltaUnusable(
            f'zlib {zlib.ZLIB_RUNTIME_VERSION} on this node does not '
            "reproduce the image's compressed qcow2 clusters"
        )
    if encoded.mask >> len(block.names):
        raise _malformed('it selects chunks that the manifest does not list')
    content = memoryview(_decompress(encoded, block, base))
    parts: list[Data] = []
    for piece in encoded.pieces:
        data, content = content[: piece.size], content[piece.size :]
        parts.append(
            qcow2.deflate(bytes(data), piece.cluster_bits)[
                piece.start : piece.stop
            ]
            if piece.cluster_bits
            else data
        )
    joined = memoryview(b''.join(parts))
    if len(joined) != block.size_of(encoded.mask):
        raise _malformed('its size differs from that in the manifest')
    chunks: dict[int, Data] = {}
    for position in positions_in(encoded.mask):
        length = block.lengths[position]
        chunks[position], joined = joined[:length], joined[length:]
    return chunks


def _decompress(
    encoded: EncodedBlock, block: Block, base: ImageFile | None
) -> bytes:
    references = list(itertools.starmap(Span, encoded.references))
    size = sum(piece.size for piece in encoded.pieces)
    if max((size, *_work_of(references))) > _work_limit(block, encoded.mask):
        raise _malformed('it expands to too much data')
    bits = {span.cluster_bits for span in references}
    bits |= {piece.cluster_bits for piece in encoded.pieces}
    if bits.intersection(range(1, qcow2.MIN_CLUSTER_BITS)):
        raise _malformed('a cluster size is invalid')
    try:
        if zstandard.frame_content_size(encoded.frame) != size:
            raise _malformed('its frame declares the wrong size')
        decompressor = zstandard.ZstdDecompressor(
            _dictionary(base, references)
        )
        return decompressor.decompress(encoded.frame, allow_extra_data=False)
    except zstandard.ZstdError as error:
        raise _malformed(str(error)) from error
    except IndexError as error:
        raise _malformed('it refers to data outside its base') from error
    except (
        errors.ChunkMissing,
        errors.ManifestInvalid,
        errors.StoreUnusable,
    ) as error:
        raise errors.DeltaUnusable(
            f'a similar local image cannot be read: {error}'
        ) from error
