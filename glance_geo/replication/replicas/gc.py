# SPDX-License-Identifier: Apache-2.0
"""Runs garbage collection on a node's chunk store.

A run releases data that the metadata no longer lists, evicts replicas under
disk pressure, frees the space, and checks that the remaining replicas are
still as complete as reported.
"""

import contextlib
from collections.abc import Callable, Collection, Iterable
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.replication.replicas.capacity import CapacityChecker
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.replicas.inventory import ReplicaInventory
from glance_geo.replication.replicas.release import Releaser
from glance_geo.replication.transfer.fetcher import Fetcher


class _ReplicaKeys:
    """A memory-efficient set of (image ID, manifest) pairs.

    The manifests of each image are concatenated into one bytes object.
    """

    def __init__(self) -> None:
        self._manifests: dict[str, bytes] = {}

    def replace(self, image: str, manifests: Iterable[bytes]) -> bool:
        """Replace the manifests of an image; return True if they changed."""
        packed = b''.join(sorted(manifests))
        if packed == self._manifests.get(image, b''):
            return False
        if packed:
            self._manifests[image] = packed
        else:
            del self._manifests[image]
        return True

    def clear(self) -> None:
        """Remove all entries."""
        self._manifests.clear()

    def images(self) -> list[str]:
        """Return the IDs of all images that have an entry."""
        return list(self._manifests)

    def __contains__(self, replica: object) -> bool:
        assert isinstance(replica, tuple)
        image, manifest = replica
        packed = self._manifests.get(image, b'')
        return any(
            packed.startswith(manifest, offset)
            for offset in range(0, len(packed), NAME_BYTES)
        )


class ChunkGarbageCollector:
    """Runs garbage collection on a node's chunk store.

    :param released: called in each run, after data that the metadata no longer
        lists has been marked as garbage
    :param incomplete: called with (image, manifest) for each replica that
        turns out to be incomplete
    :ivar error: why the last garbage collection or check failed, or None
    """

    def __init__(
        self,
        store: LocalChunks,
        fetcher: Fetcher,
        evictor: Evictor,
        capacity: CapacityChecker,
        inventory: ReplicaInventory,
        releaser: Releaser,
        released: Callable[[], None],
        incomplete: Callable[[ImageInfo, bytes], None],
    ):
        self._store = store
        self._fetcher = fetcher
        self._evictor = evictor
        self._capacity = capacity
        self._inventory = inventory
        self._releaser = releaser
        self._released = released
        self._incomplete = incomplete
        self.error: str | None = None
        # The evictable replicas, and whether they changed since the last run.
        self._evictable = _ReplicaKeys()
        self._evictable_changed = True
        self._damage = -1

    def check_consistency(self) -> None:
        """Check the chunk index against the disk, before any replica is
        reported.

        A failure is recorded in ``error``. The next garbage collection repeats
        the check, and logs or clears the error.
        """
        try:
            self._store.check_consistency()
        except errors.GeoError as error:
            self.error = str(error)

    def update_evictable(self, name: str) -> None:
        """Recompute which local replicas of an image can be evicted.

        :param name: the image ID under which the replicas are stored
        """
        self._evictable_changed |= self._evictable.replace(
            name,
            {replica.manifest for replica in self._evictor.evictable([name])},
        )

    def collect(self, always: bool = True) -> Any:
        """Run one garbage collection of the chunk store.

        Marks data that the metadata no longer lists as garbage, evicts
        replicas under disk pressure, and frees the space.

        :param always: check all images, and run even if there is no new
            garbage
        :returns: the chunk store's garbage collection result
        :raises GeoError: the store cannot collect; also recorded in ``error``
        """
        if always:
            self._evictable.clear()
        for name in self._releaser.release_due(always):
            self.update_evictable(name)
        self._released()
        self._evictor.free_space(
            self._evictable.images(), self._capacity.space_needed
        )
        # Run to refresh the statistics, which include the evictable bytes.
        always |= self._evictable_changed
        self._evictable_changed = False
        shards = self._evictor.shards
        trimmed = dict(shards.trimmed)
        try:
            # An open write session protects every chunk written since it
            # began, including those of a replica that was just evicted. A full
            # disk must not prevent the collection.
            with contextlib.suppress(errors.StoreFull):
                self._fetcher.close_sessions()
            result = self._store.collect(
                self._evictable,
                always,
                {key: shard.has for key, shard in trimmed.items()},
            )
            self.error = None
        except errors.GeoError as error:
            self.error = str(error)
            raise
        if result.ran and not result.blocked:
            # These replicas may have been counted while they were complete.
            for image, _ in trimmed:
                self._recount(image)
            shards.mark_freed(trimmed)
        self._evict_unreadable(result.blocked)
        damage = self._store.damage_count()
        if always or damage < 0 or damage != self._damage:
            self.recheck_replicas()
            self._damage = damage
        return result

    def _recount(self, name: str) -> None:
        """Recount the replicas under an image ID, and pull missing required
        chunks.

        The placement may have changed in the meantime.
        """
        self._inventory.verify(name)
        for image_info in map(
            read_image_info, self._inventory.images_of(name)
        ):
            for manifest in image_info.manifests:
                if not self._inventory.report(image_info, manifest):
                    self._incomplete(image_info, manifest)

    def recheck_replicas(self) -> None:
        """Find incomplete local replicas, and have them downloaded again.

        Also updates this node's reports to other sites on how much of each
        image it stores.
        """
        for image_info, manifest in self._inventory.refresh_reports():
            self._incomplete(image_info, manifest)

    def _evict_unreadable(self, blocked: Collection[str]) -> None:
        """Evict replicas with an unreadable manifest, unless they are
        required.

        They block garbage collection, because their live chunks are unknown.
        """
        for replica in self._evictor.evictable(blocked):
            try:
                self._evictor.evict(replica)
            except errors.GeoError as error:
                self._inventory.mark_damaged(
                    replica.image,
                    replica.manifest,
                    f'its manifest cannot be read, and {error}',
                )
