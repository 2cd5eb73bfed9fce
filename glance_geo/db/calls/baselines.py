# SPDX-License-Identifier: Apache-2.0
"""Prevents lost updates when Glance saves an image.

Glance reads an image, changes some values and saves all of them. A plain save
would overwrite changes that another request or site made in between (promise
P4). This module remembers the values of each read as a *baseline*, so that a
save becomes a three-way merge: only values that differ from the baseline are
written. See decision 0011.
"""

import contextlib
import contextvars
import copy
import datetime
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core.records import image_fields
from glance_geo.core.records.record import Record

_MERGED = (*image_fields.PLAIN, *image_fields.DATA, 'status')
_ABSENT = object()
# Differs from every value, so the next save writes the caller's value.
_UNKNOWN = object()


class ImageBaseline:
    """An image's values as one request last read or saved them.

    Glance saves all values of an image at once. Comparing them with this
    baseline reveals which values the request changed, so that concurrent
    changes are not overwritten (a three-way merge). If the baseline lacks the
    properties, locations or tags, a save overwrites them completely, as
    Glance's SQL data API does.
    """

    def __init__(self, image_id: str):
        self.image_id = image_id
        self.tags: set[str] | None = None
        # Set if the last save deleted the image; see ``image_update``.
        self.tombstone: Record | None = None
        # True if the last save did not advance ``updated_at``.
        self.kept_updated_at = False
        self._columns: dict[str, Any] = {}
        self._properties: dict[str, Any] | None = None
        self._locations: dict[int | str, Any] | None = None

    def remember(
        self,
        columns: Mapping[str, Any],
        properties: Mapping[str, Any],
        locations: list | None,
    ) -> None:
        """Remember the image values that the caller has just read or saved, as
        the base for its next save.
        """
        self._columns = {
            name: columns[name] for name in _MERGED if name in columns
        }
        self._properties = dict(properties)
        self._locations = {
            _location_key(location): copy.deepcopy(location)
            for location in locations or ()
        }

    def remember_attempt(
        self,
        columns: Mapping[str, Any],
        properties: Mapping[str, Any],
        locations: list | None,
    ) -> None:
        """Note a failed save, which may or may not have been stored.

        The next save writes the values that this one tried to change, so that
        the caller can repeat or revert its changes. The other values are still
        merged, because another request may have changed them.
        """
        attempt = ImageBaseline(self.image_id)
        attempt.remember(columns, properties, locations)
        for name in self.changed_columns(columns):
            self._columns.pop(name, None)
        self._properties = _mark_differences(
            self._properties, attempt._properties
        )
        self._locations = _mark_differences(
            self._locations, attempt._locations
        )

    @property
    def status(self) -> str | None:
        """The image status that the caller last read or saved; None if
        unknown.
        """
        return self._columns.get('status')

    def changed_columns(self, columns: Mapping[str, Any]) -> dict[str, Any]:
        """Return the entries of ``columns`` that differ from the values that
        the caller last read or saved.
        """
        return {
            name: value
            for name, value in columns.items()
            if self._columns.get(name, _ABSENT) != value
        }

    def untouched_properties(
        self, to_save: Mapping[str, Any], stored: Iterable[str]
    ) -> set[str]:
        """Return the names of the image properties that the caller neither set
        nor removed since its read.

        :param to_save: all properties that the caller is saving
        :param stored: names of the properties that are stored now
        """
        if (read := self._properties) is None:
            return set()
        return {
            name
            for name in (*to_save, *stored)
            if to_save.get(name, _ABSENT) == read.get(name, _ABSENT)
        }

    def touched_properties(
        self, to_save: Mapping[str, Any]
    ) -> set[str] | None:
        """Return the names of the image properties that the caller set or
        removed since its read, or None if the baseline lacks the properties.
        """
        if (read := self._properties) is None:
            return None
        return {*to_save, *read} - self.untouched_properties(to_save, read)

    def merged_locations(self, to_save: list, stored: list) -> list:
        """Merge the caller's location changes into an image's stored
        locations.

        The changes are the differences between ``to_save`` and the locations
        that the caller read earlier, so concurrent changes are preserved. If
        the baseline lacks those locations, ``to_save`` is returned unchanged.

        :param to_save: all locations that the caller is saving
        :param stored: the locations that are stored now
        """
        if (read := self._locations) is None:
            return to_save
        stored_by_key = {
            location[name]: location
            for location in stored
            for name in ('id', 'url')
        }
        urls = {location['url'] for location in to_save}
        merged = [
            stored_by_key.get(_location_key(location))
            if location == read.get(_location_key(location))
            else location
            for location in to_save
        ]
        return [*filter(None, merged)] + [
            location
            for location in stored
            if location['id'] not in read
            and location['url'] not in read
            and location['status'] == 'active'
            and location['url'] not in urls
        ]

    def merged_tags(self, to_save: list[str], stored: list[str]) -> list[str]:
        """Merge the caller's tag changes into an image's stored tags.

        The changes are the differences between ``to_save`` and the tags that
        the caller read earlier, so concurrent changes are preserved. If the
        baseline lacks those tags, ``to_save`` is returned unchanged.

        :param to_save: all tags that the caller is saving
        :param stored: the tags that are stored now
        """
        if (read := self.tags) is None:
            return to_save
        removed = read - {*to_save}
        remaining = [tag for tag in stored if tag not in removed]
        return remaining + [tag for tag in to_save if tag not in read]


def _location_key(location: Mapping[str, Any]) -> int | str:
    # The caller does not learn the ID of a location that it has added.
    return location.get('id') or location['url']


def _mark_differences(first: dict | None, second: dict | None) -> dict | None:
    """Combine two possible states: a value is unknown where they differ."""
    if first is None or second is None:
        return None
    return {
        key: value
        if first.get(key, _ABSENT) == second.get(key, _ABSENT)
        else _UNKNOWN
        for key, value in (first | second).items()
    }


class _BaselineCarrier(datetime.datetime):
    """An image's ``created_at`` value with the baseline of the read attached.

    It is the only object that Glance passes back unchanged in a save, so it
    identifies which of a request's reads is being saved.
    """

    baseline: ImageBaseline | None = None


# Glance reads and saves tags in separate calls, directly after the calls for
# the image. These variables pass the baseline on to the tag calls.
_just_read: contextvars.ContextVar[ImageBaseline | None]
_just_saved: contextvars.ContextVar[ImageBaseline | None]
_just_read = contextvars.ContextVar('just_read', default=None)
_just_saved = contextvars.ContextVar('just_saved', default=None)
_assigned = contextvars.ContextVar('assigned', default=frozenset[str]())


@contextlib.contextmanager
def assigning(names: Iterable[str]) -> Iterator[None]:
    """Mark image attributes and properties as set explicitly by the user, for
    the saves within the block.
    """
    token = _assigned.set(frozenset(names))
    try:
        yield
    finally:
        _assigned.reset(token)


def assigned_names() -> frozenset[str]:
    """Return the attributes and properties that the current PATCH request
    names, whether or not their values change; empty for other requests.
    """
    return _assigned.get()


def attach(image: dict[str, Any]) -> None:
    """Record the baseline of an image row that is about to be returned to
    Glance, and attach it to the row.

    The baseline travels in the row's ``created_at`` value. A later save uses
    it to detect which values the caller changed.
    """
    baseline, created_at = ImageBaseline(image['id']), image['created_at']
    properties = {
        prop['name']: prop['value']
        for prop in image['properties']
        if not prop['deleted']
    }
    baseline.remember(image, properties, image['locations'])
    if created_at is not None:
        image['created_at'] = _BaselineCarrier.combine(
            created_at, created_at.timetz()
        )
        image['created_at'].baseline = baseline
    _just_read.set(baseline)
    remember_save(None)


def _matching_or_empty(
    image_id: str, baseline: ImageBaseline | None
) -> ImageBaseline:
    if baseline is None or baseline.image_id != image_id:
        return ImageBaseline(image_id)
    return baseline


def baseline_for_save(
    image_id: str, values: Mapping[str, Any]
) -> ImageBaseline:
    """Return an image's values as the caller read them before this save.

    The save uses this baseline to write only the values that the caller
    changed. The baseline is empty if ``values`` carries none for this image.

    :param values: the values that Glance passed to ``image_update``; the
        baseline is attached to their ``created_at`` object
    """
    return _matching_or_empty(
        image_id, getattr(values.get('created_at'), 'baseline', None)
    )


def remember_save(baseline: ImageBaseline | None) -> None:
    """Remember the values of a just-saved image for Glance's next call.

    Glance updates an image's tags, or deletes the image, in a separate data
    API call directly after the save. A context variable passes the baseline to
    that call.

    :param baseline: the image's values as saved; None clears the variable
    """
    _just_saved.set(baseline)


def remember_creation(image_id: str) -> None:
    """Remember that a just-created image has no tags.

    Glance stores the tags in its next call, which must keep the tags that
    other requests have added in between.
    """
    baseline = ImageBaseline(image_id)
    baseline.tags = set()
    remember_save(baseline)


def _take(variable: contextvars.ContextVar, image_id: str) -> ImageBaseline:
    baseline = variable.get()
    variable.set(None)
    return _matching_or_empty(image_id, baseline)


def pop_last_read(image_id: str) -> ImageBaseline:
    """Return and forget the baseline of this request's last image read.

    Glance reads an image's tags in a separate call directly after the image.
    That call adds the tags to the baseline (the values as read), so that a
    later save can detect the caller's changes. The baseline is empty if the
    last read was not for this image.
    """
    return _take(_just_read, image_id)


def pop_last_save(image_id: str) -> ImageBaseline:
    """Return and forget the baseline of this request's last image save.

    Glance saves an image's tags in a separate call directly after the image.
    That call uses the baseline (the values that the caller last read or saved)
    to write only the changed tags. The baseline is empty if the last save was
    not for this image.
    """
    return _take(_just_saved, image_id)


def pop_tombstone(image_id: str) -> Record | None:
    """Return an image's record if the caller's last ``image_update`` already
    deleted the image, and otherwise None.

    The remembered save is cleared, so a second call returns None.
    """
    return _take(_just_saved, image_id).tombstone
