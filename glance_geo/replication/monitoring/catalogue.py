# SPDX-License-Identifier: Apache-2.0
"""Which images there are, which are on their way, and what has conflicts.

The follower shows it each record that changes, so neither a scrape nor a
browser has to read all records.
"""

import heapq
import itertools
import threading
from typing import NamedTuple

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import collisions, image_fields, validation
from glance_geo.core.records.limits import display_name
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import conflicts, resolved_values

PAGE = 20
"""How many images are shown at a time."""
_MOVING_MAXIMUM = 10_000
_NAME_LENGTH = 255
_REVIEWED = 100


class View(NamedTuple):
    """The images that somebody wants to see.

    :ivar search: a part of their name, or the beginning of their id
    :ivar page: counted from 0
    """

    search: str = ''
    page: int = 0


def _why_invalid(record: Record) -> str | None:
    names = validation.invalid_fields(record)
    return f'invalid value of {display_name(names[0])}' if names else None


class Catalogue:
    """An index in memory. Safe for several threads.

    :ivar lists_images: whether it keeps more than conflicts. That takes about
        300 bytes for each image, and only the status page needs it
    """

    def __init__(self, log: SiteRecords):
        self._log = log
        self.lists_images = False
        self._lock = threading.RLock()
        self._images: dict[str, tuple[int, str]] = {}
        # In both, the values number the news, and the latest is last.
        self._conflicts: dict[str, int] = {}
        self._moving: dict[str, int] = {}
        self._invalid: set[str] = set()
        self._news = itertools.count()

    def note(self, record: Record) -> None:
        """Take note of a record that is new or changed. May be repeated."""
        # Peers validate only the records that the agents replicate.
        if not self._log.replicates and _why_invalid(record):
            with self._lock:
                self._invalid.add(record.key)
        if record.kind in collisions.USER_KEYED_KINDS:
            self._note_conflicts(record.key, self._is_in_conflict(record))
        if self.lists_images and record.kind == 'image':
            self._note_image(record)
        if self.lists_images and record.kind == 'holding':
            holding = resolved_values(record).get('holding') or {}
            if holding.get('pull'):
                self._note_moving(holding['image'])

    def invalid(self) -> dict[str, str]:
        """Return key -> reason for some stored records that peers reject.

        The records are read again, so the list is empty once they have been
        corrected or removed.
        """
        with self._lock:
            keys = heapq.nsmallest(_REVIEWED, self._invalid)
            reasons = {
                record.key: why
                for record in (self._log.states(keys) if keys else ())
                if isinstance(record, Record) and (why := _why_invalid(record))
            }
            self._invalid -= {*keys} - reasons.keys()
        return reasons

    # -- conflicts --------------------------------------------------------
    def _is_in_conflict(self, record: Record) -> bool:
        return bool(
            conflicts(record) or image_fields.is_displaced(record)
        ) and not self._log.is_deleted_or_expired(record)

    def _note_conflicts(self, key: str, has_some: bool) -> None:
        with self._lock:
            self._conflicts.pop(key, None)
            if has_some:
                self._conflicts[key] = next(self._news)

    def conflicts(self) -> list[str]:
        """Return the keys of the records that have conflicts."""
        with self._lock:
            return list(self._conflicts)

    def review(self) -> None:
        """Read some records with conflicts again, others each time: an audit
        may end a conflict without a write that the follower sees."""
        with self._lock:
            keys = dict(itertools.islice(self._conflicts.items(), _REVIEWED))
        if not keys:
            return
        still = {
            record.key
            for record in self._log.states(list(keys))
            if isinstance(record, Record) and self._is_in_conflict(record)
        }
        with self._lock:
            for key, news in keys.items():
                # What the follower has noted meanwhile is newer.
                if self._conflicts.get(key) == news:
                    self._note_conflicts(key, key in still)

    # -- images -----------------------------------------------------------
    def _note_image(self, record: Record) -> None:
        if self._log.is_deleted_or_expired(record):
            self.forget(record.id)
            return
        values = resolved_values(record)
        created = values.get('created_at')
        with self._lock:
            self._images[record.id] = (
                created if isinstance(created, int) else 0,
                str(values.get('name') or '')[:_NAME_LENGTH].casefold(),
            )

    def forget(self, image: str) -> None:
        """List an image no more: it is gone."""
        with self._lock:
            self._images.pop(image, None)

    def find(self, view: View) -> tuple[int, list[str]]:
        """Return how many images match, and the ids on a page, newest
        first."""
        search = view.search.casefold()
        with self._lock:
            images = self._images.copy()
        found = [
            (-created, name, image)
            for image, (created, name) in images.items()
            if search in name or image.startswith(search)
        ]
        first = heapq.nsmallest((view.page + 1) * PAGE, found)
        return len(found), [image for *_, image in first[view.page * PAGE :]]

    # -- what moves -------------------------------------------------------
    def _note_moving(self, image: str) -> None:
        with self._lock:
            self._moving.pop(image, None)
            self._moving[image] = next(self._news)
            if len(self._moving) > _MOVING_MAXIMUM:
                del self._moving[next(iter(self._moving))]

    def moving(self) -> list[str]:
        """Return a page of the images that some site may be fetching, those
        with the latest news first."""
        with self._lock:
            return list(itertools.islice(reversed(self._moving), PAGE))

    def news(self, image: str) -> int | None:
        """Return the number of the latest news that an image moves."""
        return self._moving.get(image)

    def settled(self, image: str, news: int | None) -> None:
        """Note that no site fetches an image, unless later news says so."""
        with self._lock:
            if self._moving.get(image) == news:
                self._moving.pop(image, None)
