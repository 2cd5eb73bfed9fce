# SPDX-License-Identifier: Apache-2.0
"""How far a site is with handing on what it has, for who waits for it."""

import collections
import dataclasses
import itertools
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.images.image_info import ImageInfo

# How many images are told.
_TOLD = 100
# How many reasons one line names.
_NAMED = 2


@dataclasses.dataclass
class HandingOn:
    """What of a site's images has to be elsewhere before it leaves.

    :ivar images: how many there are
    :ivar size: their bytes
    :ivar left: image -> bytes of it that no other site has, of those that
        others do not keep yet
    :ivar waits: image -> what it waits for
    :ivar stuck: image -> why an operator has to see to it
    :ivar records_at: a site that has all that was written here
    :ivar looked: whether each image was looked at
    :ivar safe: whether the site may be switched off
    :ivar error: why nothing can be handed on
    """

    images: int = 0
    size: int = 0
    left: dict[str, int] = dataclasses.field(default_factory=dict)
    waits: dict[str, str] = dataclasses.field(default_factory=dict)
    stuck: dict[str, str] = dataclasses.field(default_factory=dict)
    records_at: str | None = None
    looked: bool = False
    safe: bool = False
    error: str | None = None

    @classmethod
    def of(cls, images: Iterable[ImageInfo]) -> 'HandingOn':
        """Return that nothing of some images was handed on yet."""
        left = {bits.image: bits.size or 0 for bits in images}
        return cls(len(left), sum(left.values()), left)

    def end(self, image: str) -> None:
        """Others keep an image, or it is gone."""
        for what in (self.left, self.waits, self.stuck):
            what.pop(image, None)

    def wait(self, image: str, why: str, left: int) -> None:
        """An image is not where it has to be yet.

        :param left: bytes of it that no other site has
        """
        self.left[image], self.waits[image] = left, why
        self.stuck.pop(image, None)

    def stick(self, image: str, why: str) -> None:
        """An operator has to decide about an image."""
        self.stuck[image] = why
        self.waits.pop(image, None)

    @property
    def moved(self) -> int:
        """How many bytes are at other sites."""
        return self.size - sum([*self.left.values()])

    def obstacle(self) -> str | None:
        """Return in one line why the site may not be switched off; None: it
        may."""
        if self.safe:
            return None
        if self.error:
            return self.error
        if not self.looked:
            return 'not every image was looked at yet'
        # What nobody else will see to comes first.
        why = [
            f'{_count(count, "image")}: {cause}'
            for found in (self.stuck, self.waits)
            for cause, count in collections.Counter(
                [*found.values()]
            ).most_common()
        ]
        if not why:
            return 'no other site has all that was written here yet'
        more = len(why) - _NAMED
        return '; '.join(why[:_NAMED]) + (
            f'; and {_count(more, "other reason")}' if more > 0 else ''
        )

    def status(self, rate: int) -> dict[str, Any]:
        """Return how far it is, for the node's status.

        :param rate: bytes a second that reach other sites; 0: none, or that is
            not known
        """
        moved = self.moved
        known = rate if rate and moved < self.size else None
        return {
            'images': self.images,
            'done': self.images - len(self.left),
            'bytes': self.size,
            'bytes_done': moved,
            'bytes_per_second': known,
            'seconds_left': known and round((self.size - moved) / known),
            'pending': _first(self.waits),
            'stuck': _first(self.stuck),
            'waiting': len(self.waits),
            'metadata_synced_to': self.records_at,
            'scanned': self.looked,
            'safe': self.safe,
            'blocked_reason': self.obstacle(),
            'error': self.error,
        }


def _first(found: Mapping[str, str]) -> dict[str, str]:
    return dict(itertools.islice([*found.items()], _TOLD))


def _count(number: int, what: str) -> str:
    return f'{number} {what}{"" if number == 1 else "s"}'
