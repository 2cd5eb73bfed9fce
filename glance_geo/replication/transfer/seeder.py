# SPDX-License-Identifier: Apache-2.0
"""A sender's state about the images that peers download from this node.

All state is bounded, and expires soon after the last request for an image.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images import qcow2
from glance_geo.core.images.qcow2 import Layout
from glance_geo.core.interfaces.chunks import ChunkView
from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.seeding_log import SeedingLog
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.local_image import LocalImage
from glance_geo.replication.transfer.manifest_index import create_table_cache

# The numbers of manifests for which a log and a set of chunk names are kept.
_MAX_LOGS = 64
_MAX_NAME_SETS = 4
# The memory for each cache of layouts, for one layout, and for one run.
_LAYOUT_CACHE_BYTES, _LAYOUT_BYTES, _RUN_BYTES = 9_000_000, 400, 16
_IDLE_SECONDS = 120.0


class _ListedNames(NamedTuple):
    """The chunk names in the locally stored pieces of a manifest.

    :ivar is_complete: all pieces of the manifest are stored
    """

    names: frozenset[bytes]
    is_complete: bool


class Seeder:
    """Tracks the images that this node is sending to peers. Thread-safe.

    :param node: the name of this node
    :ivar tables: the parsed manifest segments of those images
    """

    def __init__(self, runtime: Runtime, node: str):
        self._node = node
        self.tables = create_table_cache(runtime)
        self._logs = ExpiringCache[bytes, SeedingLog](
            runtime, _MAX_LOGS, _IDLE_SECONDS
        )
        self._listed = ExpiringCache[bytes, _ListedNames](
            runtime, _MAX_NAME_SETS, _IDLE_SECONDS
        )
        self._layouts, self._reported_layouts = (
            ExpiringCache[bytes, Layout](
                runtime,
                _LAYOUT_CACHE_BYTES,
                _IDLE_SECONDS,
                lambda layout: _LAYOUT_BYTES + _RUN_BYTES * len(layout),
            )
            for _ in range(2)
        )
        self._clock = runtime.clock
        # Concurrent requests would each parse the same tables.
        self._parsing = runtime.limit(2, per_owner=1)

    def layout(self, image: LocalImage) -> Layout:
        """Return the runs of compressed qcow2 clusters in an image.

        :returns: if the qcow2 tables are not stored, the layout that a
            provider reported, or else an empty one
        """
        with self._parsing.slot(self._clock, image.manifest):
            layout = self._layouts.get(image.manifest)
            if layout is None:
                try:
                    layout = qcow2.read_layout(image.read, image.size)
                except errors.ChunkMissing:
                    reported = self._reported_layouts.get(image.manifest)
                    return reported or Layout()
                self._layouts.put(image.manifest, layout)
        return layout

    def record_layout(self, manifest: bytes, layout: Layout) -> None:
        """Keep a provider's layout of an image that this node is downloading.

        This node can then send deltas before it has the qcow2 tables.
        """
        self._reported_layouts.put(manifest, layout)

    def open_log(self, manifest: bytes) -> AbstractContextManager[SeedingLog]:
        """Lock and yield the log of which peers were sent an image's chunks.

        The log is used to refer peers that download the image concurrently to
        each other. It is created if needed.

        :param manifest: hash of the image's manifest
        """
        return self._logs.locked(manifest, lambda: SeedingLog(self._node))

    def record_received(
        self, manifest: bytes, positions: ChunkBitmaps
    ) -> None:
        """Log chunks that this node received, so that peers learn it has them.

        Does nothing unless a peer has recently requested chunks of the
        manifest.

        :param positions: the received chunks. Maps the number of a group of 64
            consecutive manifest entries to a bit mask that selects entries of
            the group.
        """
        if positions and manifest in self._logs:
            with self.open_log(manifest) as seeding_log:
                for position in positions.items():
                    seeding_log.record_received(*position)

    def find_unlisted(
        self, view: ChunkView, manifest: bytes, names: Sequence[bytes]
    ) -> list[bytes]:
        """Return the requested chunks that do not belong to a manifest.

        The check prevents a peer from obtaining the chunks of other images. If
        the manifest is only partly stored on this node, chunks that only its
        missing pieces list are returned too.

        :param view: the local chunks of the image
        :param manifest: hash of the manifest
        :param names: hashes of the requested chunks
        """
        listed = self._listed.get(manifest) or _ListedNames(frozenset(), False)
        # Reread only an incomplete manifest, of which more may have arrived.
        # Otherwise, a peer could force a read with each invalid request.
        if not listed.is_complete and not listed.names.issuperset(names):
            listed = _read_names(view, manifest)
            self._listed.put(manifest, listed)
        return [name for name in names if name not in listed.names]


def _read_names(view: ChunkView, manifest: bytes) -> _ListedNames:
    names, is_complete = {manifest}, True
    try:
        root = view.manifest()
    except errors.ChunkMissing:
        return _ListedNames(frozenset(names), False)
    for ref in root.distinct:
        names.add(ref.name)
        try:
            names.update(
                extent.name for extent in view.segment(ref) if extent.name
            )
        except errors.ChunkMissing:
            is_complete = False
    return _ListedNames(frozenset(names), is_complete)
