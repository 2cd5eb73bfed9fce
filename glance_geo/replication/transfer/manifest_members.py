# SPDX-License-Identifier: Apache-2.0
"""Which chunks belong to a manifest."""

import threading
from collections.abc import Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import ChunkView


class ManifestMembers:
    """Which chunks belong to a manifest, for a sender to check (P7).

    Keeps the sets of the manifests asked for last.
    """

    def __init__(self, keep: int = 4):
        self._keep = keep
        self._lock = threading.Lock()
        self._sets: dict[bytes, frozenset[bytes]] = {}
        self._partial: set[bytes] = set()

    def strangers(
        self, view: ChunkView, name: bytes, names: Sequence[bytes]
    ) -> list[bytes]:
        """Return those of the names that are not part of a manifest."""
        known = self._sets.get(name)
        outside = [n for n in names if known is None or n not in known]
        # Perhaps more of the manifest has arrived since, if it was not all:
        # who asks for strangers again and again must not have it read each
        # time.
        if outside and (known is None or name in self._partial):
            known, whole = self._read(view, name)
            with self._lock:
                self._sets.pop(name, None)
                self._sets[name] = known
                (self._partial.discard if whole else self._partial.add)(name)
                while len(self._sets) > self._keep:
                    gone = next(iter(self._sets))
                    self._sets.pop(gone)
                    self._partial.discard(gone)
            outside = [n for n in names if n not in known]
        return outside

    @staticmethod
    def _read(view: ChunkView, name: bytes) -> tuple[frozenset[bytes], bool]:
        """Return the chunks of what is here of a manifest; is that all?"""
        members, whole = {name}, True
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
                whole = False
        return frozenset(members), whole
