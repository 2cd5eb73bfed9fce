# SPDX-License-Identifier: Apache-2.0
"""Interfaces for downloading the chunks of image data that a node lacks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple, Protocol

from glance_geo.core.transfer.priority import Priority


class ReadPosition(NamedTuple):
    """The position of a client that is reading an image, used to prioritize
    downloads.

    :ivar reader: identifies the read
    :ivar start: byte offset in the image that the client needs now
    :ivar stop: byte offset at which the read ends
    :ivar needed: number of requested chunks that the client is waiting for;
        the remaining chunks are read-ahead
    :ivar has_begun: the client has already received data, so the read waits
        even for a source that has long been unavailable
    """

    reader: str
    start: int
    stop: int
    needed: int
    has_begun: bool


class ChunkSource(Protocol):
    """Downloads missing chunks on demand, and stores them locally if
    possible.
    """

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool = ...,
        priority: Priority = ...,
        reading: ReadPosition | None = ...,
    ) -> Mapping[bytes, bytes]:
        """Block until the named chunks of an image are available locally.

        The call is safe to retry. Concurrent calls for the same chunk cause
        one transfer.

        :param use_store: if False, return all chunks, regardless of what the
            local store contains
        :param priority: priority of the download
        :param reading: position of the client that needs the chunks
        :returns: a mapping from name to content of the chunks that could not
            be stored; all others are in the local chunk store
        :raises PlacementForbidden: the image's placement does not allow its
            data at this site
        :raises ImageDataUnavailable: no reachable node has the chunks
        """
