# SPDX-License-Identifier: Apache-2.0
"""What a caller has read of an image, so that its save undoes nothing.

Glance reads an image, changes some of it, and saves all of it. What came in
between, from another request or another site, would be written over by values
that nobody meant (P4). A save is therefore a three-way merge: only what
differs from what its caller read is written. See decision 0056.
"""

import contextvars
import copy
import datetime
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.records import image_fields

_MERGED = (*image_fields.PLAIN, *image_fields.DATA, 'status')
_ABSENT = object()


class Reading:
    """An image as one caller knows it: as it read it, or saved it last.

    What is None is not known, and is written whole, as Glance's SQL does.
    """

    def __init__(self, image_id: str):
        self.image_id = image_id
        self.tags: set[str] | None = None
        # The last save has deleted the image; see ``image_update``.
        self.is_destroyed = False
        self.forget()

    def forget(self) -> None:
        """Note that a save may or may not have been stored."""
        self._columns: dict[str, Any] = {}
        self._properties: dict[str, Any] | None = None
        self._locations: dict[int, Any] | None = None

    def knows(
        self,
        columns: Mapping[str, Any],
        properties: Mapping[str, Any],
        locations: list | None,
    ) -> None:
        """Note what the caller has now."""
        self._columns = {n: columns[n] for n in _MERGED if n in columns}
        self._properties = dict(properties)
        by_id = {its.get('id'): copy.deepcopy(its) for its in locations or ()}
        # The caller is not told the id of a location that it has added.
        self._locations = None if None in by_id else by_id

    @property
    def status(self) -> str | None:
        """The status that the caller knows."""
        return self._columns.get('status')

    def changed(self, columns: Mapping[str, Any]) -> dict[str, Any]:
        """Return those of some columns that the caller has changed."""
        return {
            name: value
            for name, value in columns.items()
            if self._columns.get(name, _ABSENT) != value
        }

    def untouched(
        self, wanted: Mapping[str, Any], present: Iterable[str]
    ) -> set[str]:
        """Return the properties that the caller neither set nor removed."""
        if (read := self._properties) is None:
            return set()
        return {
            name
            for name in (*wanted, *present)
            if wanted.get(name, _ABSENT) == read.get(name, _ABSENT)
        }

    def locations(self, wanted: list, present: list) -> list:
        """Return the locations that there are, with the caller's changes."""
        if (read := self._locations) is None:
            return wanted
        now = {its['id']: its for its in present}
        urls = {its['url'] for its in wanted}
        own = [
            now.get(its['id']) if its == read.get(its.get('id')) else its
            for its in wanted
        ]
        return [*filter(None, own)] + [
            its
            for its in present
            if its['id'] not in read
            and its['status'] == 'active'
            and its['url'] not in urls
        ]

    def merged_tags(self, wanted: list[str], present: list[str]) -> list[str]:
        """Return the tags that there are, with the caller's changes."""
        if (read := self.tags) is None:
            return wanted
        removed = read - {*wanted}
        kept = [tag for tag in present if tag not in removed]
        return kept + [tag for tag in wanted if tag not in read]


class _Carrier(datetime.datetime):
    """An image's ``created_at``: the one object that Glance hands back in a
    save as it got it, and so tells which of a request's reads is saved."""

    reading: Reading | None = None


# Tags are read and saved by calls of their own, which Glance makes right after
# those for the image.
_just_read: contextvars.ContextVar[Reading | None]
_just_saved: contextvars.ContextVar[Reading | None]
_just_read = contextvars.ContextVar('just_read', default=None)
_just_saved = contextvars.ContextVar('just_saved', default=None)


def attach(image: dict[str, Any]) -> None:
    """Let an image that is about to be returned remember what it is."""
    reading, at = Reading(image['id']), image['created_at']
    properties = {
        its['name']: its['value']
        for its in image['properties']
        if not its['deleted']
    }
    reading.knows(image, properties, image['locations'])
    if at is not None:
        image['created_at'] = _Carrier.combine(at, at.timetz())
        image['created_at'].reading = reading
    _just_read.set(reading)
    saved(None)


def _of(image_id: str, reading: Reading | None) -> Reading:
    if reading is None or reading.image_id != image_id:
        return Reading(image_id)
    return reading


def behind(image_id: str, values: Mapping[str, Any]) -> Reading:
    """Return the reading that a save comes from, or one that knows nothing."""
    return _of(image_id, getattr(values.get('created_at'), 'reading', None))


def saved(reading: Reading | None) -> None:
    """Note whose tags are saved next; None: nobody's that is known."""
    _just_saved.set(reading)


def _take(which: contextvars.ContextVar, image_id: str) -> Reading:
    reading = which.get()
    which.set(None)
    return _of(image_id, reading)


def of_tags_read(image_id: str) -> Reading:
    """Return the reading that tags belong to which are read now."""
    return _take(_just_read, image_id)


def of_tags_saved(image_id: str) -> Reading:
    """Return the reading that tags come from which are saved now."""
    return _take(_just_saved, image_id)


def just_destroyed(image_id: str) -> bool:
    """Return True if the caller's last save has deleted the image."""
    return _take(_just_saved, image_id).is_destroyed
