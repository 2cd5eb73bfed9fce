# SPDX-License-Identifier: Apache-2.0
"""The interface for storing image data in an IPFS node.

IPFS keeps only the data that is pinned. ``FilePins`` manages the pins of an
ipfs store's files.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from typing import Protocol


@dataclasses.dataclass(frozen=True, order=True)
class PinReference:
    """A reference that keeps a file pinned in IPFS on behalf of an image.

    :ivar cid: IPFS content identifier of the file
    :ivar nonce: the unique value in the image's location URI that identifies
        the upload, or ``copy`` for a replica that was downloaded from another
        site
    """

    image: str
    cid: str
    nonce: str


class FilePins(Protocol):
    """Manages the files that are pinned in the local IPFS node for one store.

    Every method is safe to retry, and raises ``Unreachable`` if the IPFS node
    does not respond.
    """

    def all(self) -> list[PinReference]:
        """Return an entry for each use of a pinned IPFS file by an image.

        A file stays pinned while at least one such reference to it exists.
        """

    def unpin_requests(self) -> list[PinReference]:
        """Return the pin references whose removal has been requested.

        A pin reference records that an image uses an IPFS file, and keeps the
        file pinned.
        """

    def check_space(self, size: int) -> None:
        """Check that the IPFS node has space for a file of ``size`` bytes.

        :raises StoreFull: the file does not fit; the message contains the
            sizes
        """

    def pin(
        self,
        ref: PinReference,
        stopped: Callable[[], bool] = ...,
        on_progress: Callable[[int], None] = ...,
    ) -> None:
        """Pin an image's file, and block until the IPFS node has all of it.

        :param ref: names the image and the file; it is stored, and keeps the
            file pinned until it is removed
        :param stopped: polled during the download; True aborts it
        :param on_progress: called during the download with the number of bytes
            present so far
        :raises ChunkMissing: part of the file could not be found
        """

    def unpin(self, ref: PinReference) -> None:
        """Remove an image's pin reference to an IPFS file.

        The file itself is unpinned if no other reference to it remains.
        """

    def clear_unpin_request(self, ref: PinReference) -> None:
        """Discard the pending request to unpin an image's IPFS file.

        :param ref: identifies the image and the file
        """

    def repair(self) -> Sequence[str]:
        """Make the IPFS node's pins match the files that images reference.

        Referenced files that are not pinned are pinned again, and files that
        no image references are unpinned.

        :returns: the CIDs of referenced files that could no longer be found
        """
