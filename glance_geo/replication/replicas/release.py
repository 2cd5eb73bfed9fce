# SPDX-License-Identifier: Apache-2.0
"""Releases the bits that metadata has given up, for a collection to free.

A round looks at the images that changed, and at a few more, the next ones each
time: not at all that there are.
"""

import logging
import time
from collections.abc import Collection, Iterable, Iterator

from glance_geo.core import errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    listed_locations,
    read_image_info,
    read_images_under_id,
)
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records.record import Record
from glance_geo.replication.replicas.inventory import ReplicaInventory

LOG = logging.getLogger(__name__)

# Images that each round looks at, though nothing was heard of them; it stops
# earlier after so many chunks.
_PATROL_IMAGES = 200
_PATROL_CHUNKS = 100_000
_UNCHECKED = 1000


def is_forgotten(log: RecordReader, image: str) -> bool:
    """Say whether all that is left of an image is the marker that it was
    deleted: its bits may be at a node that was off, or come with a backup.

    Where nothing is left, its record may come yet, and that is no evidence.
    """
    return any(
        isinstance(found, Record) and found.is_marker
        for found in log.states([f'image/{image}'])
    )


class Releaser:
    """Releases what metadata has given up.

    :param trash_days: days for which bits of some deleted images stay
    """

    def __init__(
        self,
        log: RecordReader,
        store: LocalChunks,
        held: ReplicaInventory,
        trash_days: float,
    ):
        self._log = log
        self._store = store
        self._held = held
        self._trash_us = int(trash_days * 86_400 * 1_000_000)
        # Ids of images to look at in the next round.
        self._due: set[str] = set()
        self._in_trash: set[str] = set()
        self._patrolled = ''

    def postpone(self, names: Collection[str]) -> None:
        """Look at some ids with the next round: a record can't be read."""
        self._due.update(names)

    def release(self, name: str) -> list[ImageInfo]:
        """Release what metadata has given up of the images under an id.

        :returns: those images
        :raises RecordCorrupt, RecordTooNew: what it lists is not known
        """
        records = self._log.images_of(name)
        found, deleted = read_images_under_id(
            records, time.time_ns() // 1000 - self._trash_us
        )
        deleted |= not records and is_forgotten(self._log, name)
        if self._store.release_obsolete(
            name, listed_locations(found), deleted
        ):
            LOG.info(
                'Image %s %s: the next collection frees what this node '
                'has of it',
                name,
                'was deleted'
                if deleted
                else 'does not list some of its data any more',
            )
            # A concurrent change may move the image to the trash later, and a
            # restore relies on the reports of the nodes.
            for bits in found:
                if bits.deleted:
                    self._held.withdraw(bits.image)
        # These are given up by the passing of time alone.
        if any(
            not (bits.ready or bits.deleted)
            and read_image_info(record).deleted
            for record, bits in zip(records, found, strict=True)
        ):
            if name not in self._in_trash:
                LOG.info(
                    'Image %s was deleted while it was changed: its data '
                    'stays in the trash for now',
                    name,
                )
            self._in_trash.add(name)
        else:
            self._in_trash.discard(name)
        return found

    def release_due(self, everything: bool) -> Iterator[str]:
        """Do a round; yield each id that was looked at.

        :param everything: look at all images that are kept
        """
        if not everything:
            self._due |= {*self._in_trash, *self._patrol()}
        while found := self._store.take_unchecked(_UNCHECKED):
            self._due.update(found)
        yield from self._release_all(sorted(self._due))
        last = ''
        while everything and (
            names := self._store.images_after(last, _UNCHECKED)
        ):
            last = names[-1]
            yield from self._release_all(names)

    def _release_all(self, names: Iterable[str]) -> Iterator[str]:
        """Release what was given up under some ids; yield each that could be
        looked at."""
        for name in names:
            try:
                images = self.release(name)
            except (errors.RecordCorrupt, errors.RecordTooNew) as error:
                # What it lists is not known: what it may list stays.
                LOG.debug('Image %s is not checked: %s', name, error)
                self._due.add(name)
                continue
            self._due.discard(name)
            for bits in images:
                if bits.deleted:
                    self._held.withdraw(bits.image)
            yield name

    def _patrol(self) -> list[str]:
        """Verify some images of which nothing was heard, chunk by chunk, the
        next ones each time; return their ids."""
        names: list[str] = []
        left = _PATROL_CHUNKS
        for name in self._store.images_after(self._patrolled, _PATROL_IMAGES):
            if left <= 0:
                return names
            self._patrolled = name
            names.append(name)
            left -= self._held.verify(name)
        if len(names) < _PATROL_IMAGES:
            self._patrolled = ''
        return names
