# SPDX-License-Identifier: Apache-2.0
"""Check that the chunks that a peer requests belong to the image that it
names.
"""

import threading
from collections.abc import Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import ChunkView


class ManifestMembers:
    """Lets a sender verify that requested chunks belong to a given manifest.

    The check prevents a peer from obtaining the chunks of other images.

    :param cache_size: number of manifests whose chunk sets are cached
    """

    def __init__(self, cache_size: int = 4):
        self._cache_size = cache_size
        self._lock = threading.Lock()
        self._sets: dict[bytes, frozenset[bytes]] = {}
        self._partial: set[bytes] = set()

    def find_unlisted(
        self, view: ChunkView, name: bytes, names: Sequence[bytes]
    ) -> list[bytes]:
        """Return the requested chunks that do not belong to a manifest.

        If the manifest is only partly stored on this node, chunks that only
        its missing pieces list are returned too.

        :param view: the local chunks of the image
        :param name: hash of the manifest
        :param names: hashes of the requested chunks
        """
        members = self._sets.get(name)
        unlisted = [n for n in names if members is None or n not in members]
        # Reread only an incomplete manifest, of which more may have arrived.
        # Otherwise, a peer could force a read with each invalid request.
        if unlisted and (members is None or name in self._partial):
            members, is_complete = self._read(view, name)
            with self._lock:
                self._sets.pop(name, None)
                self._sets[name] = members
                (self._partial.discard if is_complete else self._partial.add)(
                    name
                )
                while len(self._sets) > self._cache_size:
                    oldest = next(iter(self._sets))
                    self._sets.pop(oldest)
                    self._partial.discard(oldest)
            unlisted = [n for n in names if n not in members]
        return unlisted

    @staticmethod
    def _read(view: ChunkView, name: bytes) -> tuple[frozenset[bytes], bool]:
        """Return (the manifest's known chunk names, whether the manifest is
        complete).
        """
        members, is_complete = {name}, True
        try:
            root = view.manifest()
        except errors.ChunkMissing:
            return frozenset(members), False
        for ref in root.distinct:
            members.add(ref.name)
            try:
                members.update(
                    extent.name for extent in view.segment(ref) if extent.name
                )
            except errors.ChunkMissing:
                is_complete = False
        return frozenset(members), is_complete
