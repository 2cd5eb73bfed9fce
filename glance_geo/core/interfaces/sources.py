# SPDX-License-Identifier: Apache-2.0
"""Sources of the chunks that a node lacks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.provider import SourceRank


class ChunkProvider(Protocol):
    """Somebody who may have the chunks that are missing here."""

    @property
    def label(self) -> str:
        """Name of the provider, for errors: ``site paris``, ``the swarm``."""

    def chunks(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        purpose: Priority = ...,
    ) -> AbstractContextManager[Iterable[bytes]]:
        """Return, in order, each chunk's bytes; b'' for one it does not give.

        :param names: of the chunks; may be ``core.transfer.asked.PlacedNames``

        An answer may say, as ``received``, how many bytes came for it on the
        link by now.

        :raises Unreachable, PeerRefused, PeerMisbehaved: it gives none
        """


class Candidate(NamedTuple):
    """Somebody who may have an image's bits.

    :ivar node: its name, or of what is no node, its label
    :ivar rank: how much it has; None: nothing is known
    """

    node: str
    provider: ChunkProvider
    rank: SourceRank | None


class ReadPosition(NamedTuple):
    """Where somebody reads an image.

    :ivar reader: names the read
    :ivar start: place in the image that is needed now, in bytes
    :ivar stop: where the read ends
    :ivar needed: how many of the names that are asked for are waited for; what
        comes after is fetched ahead
    :ivar has_begun: what comes before this was read: the rest is waited for
    """

    reader: str
    start: int
    stop: int
    needed: int
    has_begun: bool


class ChunkSource(Protocol):
    """Something that can bring missing chunks, to be kept here if that can
    be."""

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        kept: bool = ...,
        purpose: Priority = ...,
        reading: ReadPosition | None = ...,
    ) -> Mapping[bytes, bytes]:
        """Return when every named chunk is in the local chunk store, or else
        name -> bytes of those that can't be kept there.

        May be repeated; concurrent calls for one chunk cause one transfer.

        :param kept: False: all are given, whatever the store has
        :param reading: for whom
        :raises BitsElsewhere: placement refuses these bits to this site
        :raises BitsUnavailable: no reachable node has them
        """
