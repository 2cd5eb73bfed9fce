# SPDX-License-Identifier: Apache-2.0
"""Releases image data that metadata no longer lists, for garbage collection.

To stay cheap, a round checks only the changed images and the next few of a
rotating scan over all stored images.
"""

import logging
from collections.abc import Collection, Iterable, Iterator

from glance_geo.core import errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    listed_locations,
    read_images_under_id,
)
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import RecordReader, SiteRecords
from glance_geo.core.records import trash
from glance_geo.core.records.record import Record
from glance_geo.replication.replicas.inventory import ReplicaInventory

LOG = logging.getLogger(__name__)

# Limits on the unchanged images, and their chunks, checked in each round.
_PATROL_IMAGES = 200
_PATROL_CHUNKS = 100_000
# Each image costs five requests, which cross the WAN to a shared backend.
_SHARED_PATROL_IMAGES = 4
_UNCHECKED = 1000


def has_only_deletion_marker(records: RecordReader, image: str) -> bool:
    """Return True if only a deletion marker remains of an image.

    The data of such an image can still be on a node that was offline or
    restored from a backup. A missing record is no evidence of a deletion,
    because the record may still arrive.
    """
    return any(
        isinstance(record, Record) and record.is_marker
        for record in records.states([f'image/{image}'])
    )


class Releaser:
    """Marks local data of deleted images and removed locations as garbage.

    :ivar in_trash: the IDs under which this node stores images in the trash,
        each with the observed time of its earliest deletion
    """

    def __init__(
        self,
        records: SiteRecords,
        store: LocalChunks,
        inventory: ReplicaInventory,
    ):
        self._records = records
        self._store = store
        self._inventory = inventory
        # Ids of images to look at in the next round.
        self._due: set[str] = set()
        self.in_trash: dict[str, int] = {}
        self._patrolled = ''

    def postpone(self, names: Collection[str]) -> None:
        """Defer the check for obsolete data of some images to the next run.

        Used when an image record is currently unreadable.

        :param names: the image IDs under which the data is stored
        """
        self._due.update(names)

    def release(self, name: str) -> None:
        """Mark an image's local data as garbage if no metadata lists it.

        The next garbage collection frees the space.

        :param name: the image ID under which the data is stored
        :raises RecordCorrupt, RecordTooNew: a record is unreadable, so nothing
            is marked
        """
        image_records = self._records.images_of(name)
        images, deleted = read_images_under_id(
            image_records, self._records.trash_since_us
        )
        deleted |= not image_records and has_only_deletion_marker(
            self._records, name
        )
        listed = listed_locations(images)
        if self._store.release_obsolete(name, listed, deleted):
            LOG.info(
                'Image %s %s: the next garbage collection frees that data '
                'on this node',
                name,
                'was deleted'
                if deleted
                else 'no longer lists some of its data',
            )
        for image_info in images:
            self._release_deleted(
                name, image_info, {pair[0] for pair in listed}
            )
        # Trash expires without any record change, so remember these images.
        if deletions := [
            receipt.observed_us
            for record, image_info in zip(image_records, images, strict=True)
            if image_info.trashed and (receipt := trash.receipt_of(record))
            for manifest in image_info.manifests
            if self._store.find_image_id([name], manifest)
        ]:
            if name not in self.in_trash:
                LOG.info(
                    'Image %s is in the trash: this node keeps its data until '
                    'the trash period ends, or an upload needs the space',
                    name,
                )
            self.in_trash[name] = min(deletions)
        else:
            self.in_trash.pop(name, None)

    def _release_deleted(
        self, name: str, image_info: ImageInfo, in_use: Collection[bytes]
    ) -> None:
        """Release a deleted image's data, even if its ID has other users."""
        for location in image_info.released:
            manifest = location.manifest
            if manifest not in in_use and self._store.find_image_id(
                [name], manifest
            ):
                self._store.drop_replica(name, manifest, [location.nonce])
                self._inventory.report_evicted(name)
        if image_info.deleted:
            self._inventory.withdraw(image_info.image)

    def release_due(self, everything: bool) -> Iterator[str]:
        """Mark local data that the metadata no longer lists as garbage.

        :param everything: True checks all stored images. False checks only the
            changed and postponed images, those whose trash period has ended,
            and the next few of a rotating scan.
        :returns: the ID of each checked image
        """
        if not everything:
            self._due.update(self._patrol())
            self._due.update(
                name
                for name, observed_us in self.in_trash.copy().items()
                if observed_us <= self._records.trash_since_us
            )
        while unchecked := self._store.take_unchecked(_UNCHECKED):
            self._due.update(unchecked)
        yield from self._release_all(sorted(self._due))
        last = ''
        while everything and (
            names := self._store.images_after(last, _UNCHECKED)
        ):
            last = names[-1]
            yield from self._release_all(names)

    def _release_all(self, names: Iterable[str]) -> Iterator[str]:
        """Release obsolete data under each ID; yield the IDs that were
        readable.
        """
        for name in names:
            try:
                self.release(name)
            except errors.UNREADABLE_RECORD as error:
                # The record may still list the data, so keep it.
                LOG.debug(
                    'Cannot check image %s for obsolete data: %s', name, error
                )
                self._due.add(name)
                continue
            self._due.discard(name)
            yield name

    def _patrol(self) -> list[str]:
        """Recount the next few images of the rotating scan; return their
        IDs.
        """
        names: list[str] = []
        left = _PATROL_CHUNKS
        count = (
            _SHARED_PATROL_IMAGES
            if self._records.replicates
            else _PATROL_IMAGES
        )
        for name in self._store.images_after(self._patrolled, count):
            if left <= 0:
                return names
            self._patrolled = name
            names.append(name)
            left -= self._inventory.verify(name)
        if len(names) < count:
            self._patrolled = ''
        return names
