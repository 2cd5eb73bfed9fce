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
    read_image_info,
    read_images_under_id,
)
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import RecordReader, SiteRecords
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
    """Marks local data of deleted images and removed locations as garbage."""

    def __init__(
        self,
        site: str,
        records: SiteRecords,
        store: LocalChunks,
        inventory: ReplicaInventory,
    ):
        self._site = site
        self._records = records
        self._store = store
        self._inventory = inventory
        # Ids of images to look at in the next round.
        self._due: set[str] = set()
        self._in_trash: set[str] = set()
        self._patrolled = ''

    def postpone(self, names: Collection[str]) -> None:
        """Defer the check for obsolete data of some images to the next run.

        Used when an image record is currently unreadable.

        :param names: the image IDs under which the data is stored
        """
        self._due.update(names)

    def release(self, name: str) -> list[ImageInfo]:
        """Mark an image's local data as garbage if no metadata lists it.

        The next garbage collection frees the space.

        :param name: the image ID under which the data is stored
        :returns: the images that store data under this ID; there can be
            several after an ID collision
        :raises RecordCorrupt, RecordTooNew: a record is unreadable, so nothing
            is marked
        """
        image_records = self._records.images_of(name)
        images, deleted = read_images_under_id(
            image_records, self._records.trash_since_us, self._site
        )
        deleted |= not image_records and has_only_deletion_marker(
            self._records, name
        )
        if self._store.release_obsolete(
            name, listed_locations(images), deleted
        ):
            LOG.info(
                'Image %s %s: the next garbage collection frees that data '
                'on this node',
                name,
                'was deleted'
                if deleted
                else 'no longer lists some of its data',
            )
            # A concurrent change may move the image to the trash later, and a
            # restore relies on the reports of the nodes.
            for image_info in images:
                if image_info.deleted:
                    self._inventory.withdraw(image_info.image)
        # Trash expires without any record change, so remember these images.
        if any(
            not (image_info.ready or image_info.deleted)
            and read_image_info(record).deleted
            and any(
                self._inventory.has_replica(image_info, manifest)
                for manifest in image_info.manifests
            )
            for record, image_info in zip(image_records, images, strict=True)
        ):
            if name not in self._in_trash:
                LOG.info(
                    'Image %s is in the trash: this node keeps its data until '
                    'the retention period ends',
                    name,
                )
            self._in_trash.add(name)
        else:
            self._in_trash.discard(name)
        return images

    def release_due(self, everything: bool) -> Iterator[str]:
        """Mark local data that the metadata no longer lists as garbage.

        :param everything: True checks all stored images. False checks only the
            changed and postponed images, those in the trash, and the next few
            of a rotating scan.
        :returns: the ID of each checked image
        """
        if not everything:
            self._due |= {*self._in_trash, *self._patrol()}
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
                images = self.release(name)
            except (errors.RecordCorrupt, errors.RecordTooNew) as error:
                # The record may still list the data, so keep it.
                LOG.debug(
                    'Cannot check image %s for obsolete data: %s', name, error
                )
                self._due.add(name)
                continue
            self._due.discard(name)
            for image_info in images:
                if image_info.deleted:
                    self._inventory.withdraw(image_info.image)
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
