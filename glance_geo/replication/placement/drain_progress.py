# SPDX-License-Identifier: Apache-2.0
"""Tracks the progress of a site drain and summarizes it for operators."""

import collections
import dataclasses
import itertools
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.images.image_info import ImageInfo

# Maximum number of images listed in the status.
_MAX_LISTED = 100
# Maximum number of reasons in the one-line summary.
_MAX_REASONS = 2


@dataclasses.dataclass
class DrainProgress:
    """Progress of copying a site's images elsewhere before it is switched off.

    :ivar images: total number of images to hand off
    :ivar size: total size of those images in bytes
    :ivar remaining: image ID -> bytes that no other site has, for images that
        are not safe yet
    :ivar pending: image ID -> the event that its handoff is waiting for
    :ivar stuck: image ID -> why its handoff needs an operator's action
    :ivar metadata_synced_to: a site that has applied all local writes
    :ivar scanned: whether every image has been checked
    :ivar safe: whether the site can be switched off
    :ivar error: the error that prevents the whole drain, if any
    """

    images: int = 0
    size: int = 0
    remaining: dict[str, int] = dataclasses.field(default_factory=dict)
    pending: dict[str, str] = dataclasses.field(default_factory=dict)
    stuck: dict[str, str] = dataclasses.field(default_factory=dict)
    metadata_synced_to: str | None = None
    scanned: bool = False
    safe: bool = False
    error: str | None = None

    @classmethod
    def for_images(cls, images: Iterable[ImageInfo]) -> 'DrainProgress':
        """Return the initial progress of copying images to other sites.

        :param images: the images that must be safe elsewhere before this site
            is switched off; all of them start as not yet copied
        """
        remaining = {
            image_info.image: image_info.size or 0 for image_info in images
        }
        return cls(len(remaining), sum(remaining.values()), remaining)

    def mark_done(self, image: str) -> None:
        """Mark an image as done: it is safe at another site, or was
        deleted.
        """
        for mapping in (self.remaining, self.pending, self.stuck):
            mapping.pop(image, None)

    def mark_pending(self, image: str, reason: str, remaining: int) -> None:
        """Mark an image as still waiting to be handed off to another site.

        :param reason: what the handoff is waiting for, shown to operators
        :param remaining: bytes of the image that no other site has yet
        """
        self.remaining[image], self.pending[image] = remaining, reason
        self.stuck.pop(image, None)

    def mark_stuck(self, image: str, reason: str) -> None:
        """Record that an image cannot be handed off until an operator acts."""
        self.stuck[image] = reason
        self.pending.pop(image, None)

    @property
    def transferred_bytes(self) -> int:
        """The number of bytes of image data that other sites already have."""
        return self.size - sum([*self.remaining.values()])

    def blocked_reason(self) -> str | None:
        """Return one line on why the site cannot be switched off, or None if
        it can.
        """
        if self.safe:
            return None
        if self.error:
            return self.error
        if not self.scanned:
            return 'not all images have been checked yet'
        # List the reasons that need an operator's action first.
        reasons = [
            f'{_count(count, "image")}: {cause}'
            for by_image in (self.stuck, self.pending)
            for cause, count in collections.Counter(
                [*by_image.values()]
            ).most_common()
        ]
        if not reasons:
            return (
                'no other site has received all metadata written at this '
                'site yet'
            )
        more = len(reasons) - _MAX_REASONS
        return '; '.join(reasons[:_MAX_REASONS]) + (
            f'; and {_count(more, "other reason")}' if more > 0 else ''
        )

    def status(self, rate: int) -> dict[str, Any]:
        """Return the drain progress as a JSON-compatible dictionary.

        :param rate: bytes per second that reach other sites; 0 if idle or
            unknown
        """
        transferred = self.transferred_bytes
        active_rate = rate if rate and transferred < self.size else None
        return {
            'images': self.images,
            'done': self.images - len(self.remaining),
            'bytes': self.size,
            'bytes_done': transferred,
            'bytes_per_second': active_rate,
            'seconds_left': active_rate
            and round((self.size - transferred) / active_rate),
            'pending': _first(self.pending),
            'stuck': _first(self.stuck),
            'waiting': len(self.pending),
            'metadata_synced_to': self.metadata_synced_to,
            'scanned': self.scanned,
            'safe': self.safe,
            'blocked_reason': self.blocked_reason(),
            'error': self.error,
        }


def _first(reasons: Mapping[str, str]) -> dict[str, str]:
    return dict(itertools.islice([*reasons.items()], _MAX_LISTED))


def _count(number: int, noun: str) -> str:
    return f'{number} {noun}{"" if number == 1 else "s"}'
