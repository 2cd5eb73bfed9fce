# SPDX-License-Identifier: Apache-2.0
"""Files and chunks in a node of IPFS."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from typing import Protocol

from glance_geo.core.interfaces.chunks import ChunkView


@dataclasses.dataclass(frozen=True, order=True)
class PinReference:
    """A reference that makes a node of IPFS keep a file for an image.

    :ivar nonce: of the location that lists it, or ``copy``
    """

    image: str
    cid: str
    nonce: str


class FilePins(Protocol):
    """Files that the node's IPFS keeps for one store, as its agent sees them.

    Every method may be repeated, and raises ``Unreachable`` when the node of
    IPFS does not answer.
    """

    def all(self) -> list[PinReference]:
        """Return the references to the files that the node keeps."""

    def unpin_requests(self) -> list[PinReference]:
        """Return the deletions that were asked for."""

    def check_space(self, size: int) -> None:
        """Return if a copy of so many bytes fits.

        :raises StoreFull: it does not; the text has the figures
        """

    def pin(
        self,
        ref: PinReference,
        stopped: Callable[[], bool] = ...,
        came: Callable[[int], None] = ...,
    ) -> None:
        """Keep a file: all of it is at the node when this returns.

        :param came: told how many bytes of it are here, as they come
        :raises ChunkMissing: some of it could not be found
        """

    def unpin(self, ref: PinReference) -> None:
        """Give a reference up, and the file with its last one."""

    def clear_unpin_request(self, ref: PinReference) -> None:
        """Forget that a removal was asked for."""

    def repair(self) -> Sequence[str]:
        """Pin again what references keep and is not pinned, and unpin what
        no reference keeps.

        :returns: the CIDs of what could not be found any more
        """


class ChunkPublisher(Protocol):
    """Offers the chunks of whole images to others.

    Raises ``Unreachable`` when the node of IPFS does not answer.
    """

    def published(self) -> set[tuple[str, bytes]]:
        """Return (image, manifest) of what is offered."""

    def publish(
        self,
        image: str,
        manifest: bytes,
        view: ChunkView,
        stopped: Callable[[], bool],
    ) -> None:
        """Offer an image; may be repeated."""

    def withdraw(self, image: str, manifest: bytes) -> None:
        """Offer an image no longer; may be repeated."""
