# SPDX-License-Identifier: Apache-2.0
"""Reference counting for the files that an IPFS node keeps for images.

IPFS does not count references, and two images may have the same CID. Each
reference is therefore an entry in the node's mutable file system (MFS),
``/glance-geo/<store>/kept/<CID>.<image>.<nonce>``, which also protects the
file from garbage collection. The pin shows that the file is complete, and is
removed with the last entry.

Adding a reference creates the entry and then checks the pin. Removing one
removes the pin and then checks the entries. Whichever operation finishes last
sees the other's change and pins the file again. Until then, the entry protects
the file.

A deletion request is an empty directory with the same name under ``asked/``.
It takes effect only when the metadata confirms it.
"""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable, Sequence

from glance_geo import logs
from glance_geo.core import errors, units
from glance_geo.core.interfaces.pins import PinReference
from glance_geo.core.ipfs import cids
from glance_geo.core.placement.capacity import (
    UPLOAD_RESERVE_FRACTION,
    Capacity,
)
from glance_geo.store.ipfs.node import PIN, IPFSNode

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_NAME = re.compile(r'(b[a-z2-7]+)\.([0-9a-fA-F-]{36})\.([0-9a-z]{1,64})')


class PinReferences:
    """Records which images of one Glance store need which files of an IPFS
    node.

    A file stays pinned until its last reference is removed.
    """

    orphan_seconds = 3600.0
    """Seconds that a pin may exist without a reference before it is removed.
    """
    gc_seconds = 3600.0
    """Minimum seconds between IPFS garbage collections that free space."""

    def __init__(self, node: IPFSNode, store: str):
        self._node = node
        self._orphans: dict[str, float] = {}
        self._gc_due = 0.0
        self.pin_name = f'{PIN} {store}'
        self._references_dir = f'/{PIN}/{store}/kept'
        self._requests_dir = f'/{PIN}/{store}/asked'

    def all(self) -> list[PinReference]:
        """List which IPFS files are pinned for which images of this store."""
        return self._list_references(self._references_dir)

    def unpin_requests(self) -> list[PinReference]:
        """Return the (image, IPFS file) entries that are waiting to be
        unpinned.

        Their deletion was requested, and takes effect once the image metadata
        confirms that the file is no longer needed.
        """
        return self._list_references(self._requests_dir)

    def _list_references(self, directory: str) -> list[PinReference]:
        references = []
        for name in self._node.entries(directory):
            match = _NAME.fullmatch(name)
            if match is None:
                INCIDENTS.failed(
                    f'{directory} at IPFS node {self._node.address}',
                    f'ignored the entry {name}, which is not a glance_geo '
                    'reference',
                )
                continue
            references.append(PinReference(match[2], match[1], match[3]))
        return references

    @staticmethod
    def _name(ref: PinReference) -> str:
        return f'{ref.cid}.{ref.image}.{ref.nonce}'

    def check_space(self, size: int, is_replica: bool = True) -> None:
        """Check that the IPFS repository has space for a file.

        If the file does not fit, the IPFS node's garbage collection runs
        first, at most once an hour. Kubo itself would exceed its limit.

        :param size: size of the file in bytes; 0 if unknown
        :param is_replica: False for an upload, which may also use the share of
            the repository that is reserved for uploads
        :raises StoreFull: the file does not fit
        """
        used, max_bytes = self._node.space()
        capacity = Capacity(
            used, max_bytes, int(max_bytes * UPLOAD_RESERVE_FRACTION)
        )
        free = capacity.free_for(is_replica)
        if not max_bytes or size <= free:
            return
        if time.monotonic() >= self._gc_due:
            # Rate-limited, because it scans the entire repository.
            self._gc_due = time.monotonic() + self.gc_seconds
            self._node.collect()
            self.check_space(size, is_replica)
            return
        raise errors.StoreFull(
            f'IPFS node {self._node.address} has no space for a file of '
            f'{units.size(size)}: only {units.size(max(0, free))} are '
            f'available. The repository uses {units.size(used)} of the '
            f'{units.size(max_bytes)} that Datastore.StorageMax allows, of '
            f'which {units.size(capacity.reserve)} are reserved for uploads'
        )

    def pin(
        self,
        ref: PinReference,
        stopped: Callable[[], bool] = lambda: False,
        on_progress: Callable[[int], None] = lambda count: None,
    ) -> None:
        """Download and pin an IPFS file, and record that an image needs it.

        Safe to run again: an interrupted download resumes.

        :param ref: identifies the image and the file
        :param stopped: polled regularly; return True to abort the download
        :param on_progress: called with the number of bytes available so far
        :raises ChunkMissing: some blocks of the file could not be found
        """
        cid = cids.parse(ref.cid)
        if not self._node.is_pinned(cid):
            self._node.reconnect()
            self._node.pin(cid, self.pin_name, stopped, on_progress)
        self._node.link(cid, f'{self._references_dir}/{self._name(ref)}')
        if not self._node.is_pinned(cid):
            # Another process released the same file concurrently.
            self._node.pin(cid, self.pin_name)

    def request_unpin(self, ref: PinReference) -> None:
        """Request that an IPFS file is no longer kept for an image.

        The file stays pinned until a later check confirms that the image's
        metadata no longer lists it.

        :param ref: identifies the image and the file
        """
        self._node.make_directory(f'{self._requests_dir}/{self._name(ref)}')

    def unpin(self, ref: PinReference) -> None:
        """Record that an image no longer needs an IPFS file.

        The file is unpinned unless another image or upload still needs it.

        :param ref: identifies the image and the file
        """
        self._node.unlink(f'{self._references_dir}/{self._name(ref)}')
        self.release(ref.cid)
        self._node.unlink(f'{self._requests_dir}/{self._name(ref)}')

    def clear_unpin_request(self, ref: PinReference) -> None:
        """Discard a pending request to unpin an image's IPFS file.

        Neither the pin nor the record that the image needs the file is
        changed.

        :param ref: identifies the image and the file
        """
        self._node.unlink(f'{self._requests_dir}/{self._name(ref)}')

    def release(self, cid: str) -> None:
        """Unpin an IPFS file, unless an image of this store still needs it."""
        if self._is_referenced(cid):
            return
        self._node.unpin(cids.parse(cid))
        if self._is_referenced(cid):
            # Another process added a reference while it still saw the pin.
            self._node.pin(cids.parse(cid), self.pin_name)

    def _is_referenced(self, cid: str) -> bool:
        return any(ref.cid == cid for ref in self.all())

    def repair(self) -> Sequence[str]:
        """Make the IPFS node's pins match the files that images need.

        Needed files that lost their pin are pinned again. A file that this
        store pinned is unpinned once no image has needed it for an hour, for
        example after a crashed upload.

        :returns: the CIDs of needed files that can no longer be found
        """
        referenced = {ref.cid for ref in self.all()}
        pinned = self._node.pins()
        unpinned = referenced - pinned.keys()
        if unpinned:
            # A concurrent ``unpin`` removes the reference before the pin.
            unpinned &= {ref.cid for ref in self.all()}
        lost = []
        for cid in sorted(unpinned):
            LOG.warning(
                'Referenced file %s is not pinned at IPFS node %s; pinning '
                'it again',
                cid,
                self._node.address,
            )
            try:
                self._node.pin(cids.parse(cid), self.pin_name)
            except errors.ChunkMissing as error:
                LOG.error('%s', error)
                lost.append(cid)
        now = time.monotonic()
        orphans = {
            cid
            for cid, name in pinned.items()
            if name == self.pin_name and cid not in referenced
        }
        self._orphans = {cid: self._orphans.get(cid, now) for cid in orphans}
        for cid, since in self._orphans.items():
            if now - since > self.orphan_seconds:
                LOG.info(
                    'Unpinning file %s at IPFS node %s, because no image '
                    'references it',
                    cid,
                    self._node.address,
                )
                self.release(cid)
        return lost
