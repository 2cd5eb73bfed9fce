# SPDX-License-Identifier: Apache-2.0
"""Chunks that come as the difference from others, as they cross a link.

Who asks for chunks may name images that both ends have, *bases*. Each frame
that is not empty then begins with the number of chunks by which one is told,
and the place of each: which of the images, which table of its manifest, which
name there. The difference from them follows; or, if there are none, the chunk.
"""

import struct
from collections.abc import Iterator, Sequence

from glance_geo.core import errors
from glance_geo.core.images import deltas
from glance_geo.core.transfer.requests import DeltaBase
from glance_geo.replication.rpc import framing

Place = tuple[int, int, int]
"""(which of the bases, table, name)"""
_PLACE = struct.Struct('<BIH')


def frame(data: bytes, places: Sequence[Place] = ()) -> bytes:
    """Return a frame.

    :param data: a chunk; or, with places, its difference from those there
    """
    return b''.join(
        (bytes([len(places)]), *(_PLACE.pack(*its) for its in places), data)
    )


class Joined:
    """The chunks of an answer; its frames are read as they are taken.

    :raises BaseMissing: a chunk by which one is told is not here any more
    :raises PeerMisbehaved: a frame is none, or tells by what was not named
    """

    def __init__(
        self, frames: framing.FrameReader, bases: Sequence[DeltaBase]
    ):
        self._frames = frames
        self._bases = bases

    @property
    def received(self) -> int:
        """How many bytes came, as they cross the link."""
        return self._frames.received

    def __iter__(self) -> Iterator[bytes]:
        for frame in self._frames:
            yield self._chunk(frame) if frame else b''

    def _chunk(self, frame: bytes) -> bytes:
        count = frame[0]
        end = 1 + count * _PLACE.size
        if not count:
            return frame[1:]
        if count > deltas.BASES or len(frame) < end:
            raise errors.PeerMisbehaved('a difference from too many chunks')
        return deltas.decode_delta(
            frame[end:],
            [self._read(place) for place in _PLACE.iter_unpack(frame[1:end])],
        )

    def _read(self, place: Place) -> bytes:
        which, table, index = place
        try:
            return self._bases[which].read(table, index)
        except IndexError as error:
            raise errors.PeerMisbehaved(
                'a difference from a chunk that was not named'
            ) from error
        except (errors.ChunkMissing, errors.StoreUnusable) as error:
            raise errors.DeltaBaseMissing(str(error)) from error
