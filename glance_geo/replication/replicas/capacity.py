# SPDX-License-Identifier: Apache-2.0
"""Whether an image fits that placement wants here, looked at before it comes.

What can't fit is not begun: it would fill the store, drive out other copies,
and leave uploads without room.
"""

import time

from glance_geo.core import errors, units
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.manifest import Coverage
from glance_geo.core.images.replica_reports import is_complete_replica
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement.capacity import Capacity, stored_size
from glance_geo.core.replicas import read_reports
from glance_geo.replication.cluster import membership

# Which copies could go is known as of the last collection, and what is dead
# takes a look at all packs.
_LOOK_SECONDS = 20.0
_MANY = 1 << 62


class Fitting:
    """Looks whether images fit, and remembers those that do not.

    :ivar lacking: image -> bytes of room that it needs
    """

    def __init__(self, log: RecordReader, store: LocalChunks):
        self._log = log
        self._store = store
        self.lacking: dict[str, int] = {}
        self._due = 0.0

    def check(
        self, bits: ImageInfo, manifest: bytes, part: float = 1.0
    ) -> None:
        """Return if there is room for what is missing of an image.

        Before its manifest is here, that is not known: chunks of other images
        may be its too. Then only what fits in no case is refused.

        :param part: how much of it is to come, from 0 to 1
        :raises DoesNotFit: with the figures
        """
        room = self._store.capacity()
        if not room.limit:
            return  # it takes nothing at all, and says why itself
        need, found, stored = self._needed(bits, manifest)
        need = int(part * need)
        if not found.size:
            # Nobody's word makes it larger than it is.
            whole = int(part * min(bits.size or 0, stored or bits.size or 0))
            if (
                room.free_for_replicas <= 0
                or whole > room.limit - room.reserve
            ):
                need = max(1, whole)
        if need <= room.free_for_replicas:
            self.lacking.pop(bits.image, None)
            return
        self.lacking[bits.image] = need
        raise errors.InsufficientSpace(_text(need, room))

    def _needed(
        self, bits: ImageInfo, manifest: bytes
    ) -> tuple[int, Coverage, int | None]:
        """Return how many bytes what is missing of an image takes, as far as
        is known; what is here; and what all takes elsewhere."""
        found = self._store.view(bits.names, manifest).coverage()
        stored = self._stored_elsewhere(bits, manifest)
        return stored_size(found.missing, found.data, stored), found, stored

    def check_free(
        self, bits: ImageInfo | None = None, manifest: bytes = b''
    ) -> None:
        """Return if no other copy has to make room: for what is missing of an
        image, or for what is here by now.

        :raises DoesNotFit: with the figures
        """
        need = 0 if bits is None else self._needed(bits, manifest)[0]
        room = self._store.capacity()
        if need > room.free:
            raise errors.InsufficientSpace(
                f'other copies would have to make room for it: {_taken(room)}'
            )

    def _stored_elsewhere(
        self, bits: ImageInfo, manifest: bytes
    ) -> int | None:
        """Return the stored bytes of an image where it is whole; None if
        nobody tells."""
        sites = sorted(
            self._log.list('site'), key=lambda record: record.id != bits.home
        )
        return next(
            (
                int(told.report['stored'])
                for told in read_reports(
                    self._log, bits, membership.nodes_at(sites)
                )
                if told.report['manifest'] == manifest.hex()
                and is_complete_replica(told.report)
            ),
            None,
        )

    def find_fitting(self) -> list[str]:
        """Return the images that fit by now, and have room made for the one
        that needs least, if that can be."""
        if not self.lacking:
            self._store.awaited = 0
            return []
        free, lacking = (
            self._store.capacity().free_for_replicas,
            dict(self.lacking),
        )
        if time.monotonic() >= self._due:
            self._due = time.monotonic() + _LOOK_SECONDS
            could = self._could_free()
            self._store.awaited = min(
                (need for need in lacking.values() if free < need <= could),
                default=0,
            )
        return [image for image, need in lacking.items() if need <= free]

    def _could_free(self) -> int:
        """Return the room for copies if all went that may go."""
        room = self._store.capacity()
        return int(
            room.limit
            - room.reserve
            - self._store.live_bytes()
            + self._store.statistics().get('evictable_bytes', 0)
        )

    def may_fit(self, image: str) -> bool:
        """Say whether an image that does not fit will, once room is made."""
        return self.lacking.get(image, _MANY) <= self._could_free()

    def forget(self, image: str) -> None:
        """An image is not wanted any more, or whole."""
        self.lacking.pop(image, None)


def _text(need: int, room: Capacity) -> str:
    return (
        f'it takes {units.size(need)} more, and there is room for '
        f'{units.size(max(0, room.free_for_replicas))} of copies: {_taken(room)}'
    )


def _taken(room: Capacity) -> str:
    return (
        f'the store takes {units.size(room.used)} of {units.size(room.limit)}, '
        f'of which {units.size(room.reserve)} are kept for uploads'
    )
