# SPDX-License-Identifier: Apache-2.0
"""The wire format of chunks that are sent as deltas against other chunks.

A request for chunks may name images that both nodes store, the *bases*. Each
non-empty response frame then starts with the number of base chunks used,
followed by the position of each: the base image, the table of its manifest,
and the index in that table. The rest of the frame is the delta, or the chunk
itself if the number is 0.
"""

import struct
from collections.abc import Iterator, Sequence

from glance_geo.core import errors
from glance_geo.core.images import deltas
from glance_geo.core.transfer.requests import DeltaBase
from glance_geo.replication.rpc import framing

BasePosition = tuple[int, int, int]
"""(number of the base image, table number, index in the table)"""
_POSITION = struct.Struct('<BIH')


def frame(data: bytes, positions: Sequence[BasePosition] = ()) -> bytes:
    """Encode one chunk, whole or as a delta, for a response to a peer.

    A delta is the chunk's difference from similar chunks (base chunks) that
    the peer already stores.

    :param data: the chunk, or the delta if ``positions`` is not empty
    :param positions: identifies each base chunk by its image and its position
        in that image's manifest
    """
    return b''.join(
        (
            bytes([len(positions)]),
            *(_POSITION.pack(*position) for position in positions),
            data,
        )
    )


class DeltaFrameReader:
    """Iterates over a delta-encoded response, yielding the reconstructed
    chunks.

    Frames are read lazily. An empty result means that the peer did not send
    that chunk.

    :param bases: the locally stored images that the request named as delta
        bases
    :raises DeltaBaseMissing: a base chunk is no longer stored locally
    :raises PeerMisbehaved: a frame is malformed, or refers to an unknown base
    """

    def __init__(
        self, frames: framing.FrameReader, bases: Sequence[DeltaBase]
    ):
        self._frames = frames
        self._bases = bases

    @property
    def received(self) -> int:
        """The number of compressed bytes received so far."""
        return self._frames.received

    def __iter__(self) -> Iterator[bytes]:
        for frame in self._frames:
            yield self._chunk(frame) if frame else b''

    def _chunk(self, frame: bytes) -> bytes:
        count = frame[0]
        end = 1 + count * _POSITION.size
        if not count:
            return frame[1:]
        if count > deltas.BASES or len(frame) < end:
            raise errors.PeerMisbehaved(
                'cannot decode a delta-compressed chunk from the peer: the '
                'frame is truncated or refers to too many base chunks (the '
                f'limit is {deltas.BASES})'
            )
        return deltas.decode_delta(
            frame[end:],
            [
                self._read(position)
                for position in _POSITION.iter_unpack(frame[1:end])
            ],
        )

    def _read(self, position: BasePosition) -> bytes:
        base_number, table, index = position
        try:
            return self._bases[base_number].read(table, index)
        except IndexError as error:
            raise errors.PeerMisbehaved(
                'cannot decode a delta-compressed chunk from the peer: it '
                'refers to a chunk outside the bases named in the request '
                '(the images offered for comparison)'
            ) from error
        except (errors.ChunkMissing, errors.StoreUnusable) as error:
            raise errors.DeltaBaseMissing(str(error)) from error
