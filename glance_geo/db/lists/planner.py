# SPDX-License-Identifier: Apache-2.0
"""Query planner for image lists: pure functions that select the index ranges
to read.

A list is produced in one of two ways. If a filter matches few images, their
keys come from that filter's index, and all of them are read, filtered and
sorted. Otherwise the index of the sort key is scanned until the page is full.
The search decides after its first round trip, which counts each filter's index
entries up to ``MAX_CANDIDATES``.

A caller who may see only some images scans one *scope* per reason for
visibility: public, owned by the project, or shared with the project. A scope
is a separate index over that subset of images. All scopes of a sort key use
the same terms, so their scans can be merged.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

from glance.common import utils
from oslo_utils import timeutils

from glance_geo.core.interfaces.backend import Range
from glance_geo.core.records import image_fields
from glance_geo.core.records.families import PROPERTIES, TAGS
from glance_geo.core.records.site_properties import is_site_local
from glance_geo.db.lists.filters import SortOrder, parse_number
from glance_geo.db.records import index_terms

MAX_CANDIDATES = 500
"""A filter is selective if it matches at most this many records."""

_MEMBER_STATUSES = ('pending', 'accepted', 'rejected')
# Nearly all images match these values (None: any value), so counting their
# index entries would be wasted work.
_UNSELECTIVE_VALUES = {
    'status': ('active',),
    'disk_format': None,
    'container_format': None,
}
_SPLIT_INDEXES = {
    f'image.{key}': tuple(
        f'image.{key}/{index_terms.visibility_scope(visibility)}'
        for visibility in index_terms.VISIBILITIES
    )
    for key in index_terms.IMAGE_SORT_KEYS
    if key not in index_terms.UNSCOPED_SORT_KEYS
}

RangeSet = tuple[Range, ...]
"""Index ranges that together contain every image of a list, and possibly more.
"""


@dataclasses.dataclass(frozen=True)
class ListPlan:
    """Query plan for an image list: the index ranges in which its images can
    be found.

    :ivar keys: the only record keys that can match an ID filter; None without
        such a filter
    :ivar choices: for each potentially selective filter, the index ranges that
        contain its matches
    :ivar streams: index ranges that yield the list's order when merged
    :ivar column: the column by which the streams are sorted
    :ivar reverse: the streams are scanned in descending order
    :ivar grouped: the streams are ordered only by the first sort key, so rows
        with equal values need further sorting
    """

    keys: tuple[str, ...] | None
    choices: tuple[RangeSet, ...]
    streams: RangeSet
    column: str
    reverse: bool
    grouped: bool


def scopes(
    owner: str | None,
    is_regular_user: bool,
    visibility: str | None,
    member_status: str,
) -> tuple[str, ...] | None:
    """Return the index scopes that together contain all images that a caller
    may list.

    A scope is an index over a subset of the images, such as the public images
    or those of one owner.

    :param owner: ID of the caller's project
    :param is_regular_user: the caller is not an administrator, or asked to be
        treated as a user
    :param visibility: the list's visibility filter, if any
    :param member_status: the membership status that a shared image must have,
        or ``all``
    :returns: scope names; None if the index of all images must be scanned
    """
    statuses = _MEMBER_STATUSES if member_status == 'all' else (member_status,)
    owned = (index_terms.owner_scope(owner),) if owner is not None else ()
    shared = tuple(
        index_terms.member_scope(owner, status)
        for status in statuses
        if owner is not None
    )
    if visibility not in (None, 'all'):
        if is_regular_user and owner is not None:
            if visibility == 'private':
                return owned
            if visibility == 'shared':
                return owned + shared
        return (index_terms.visibility_scope(visibility),)
    if not is_regular_user or owner is None:
        return None
    extra_visibilities = ('community',) if visibility == 'all' else ()
    return (
        *(
            index_terms.visibility_scope(name)
            for name in ('public', *extra_visibilities)
        ),
        *owned,
        *shared,
    )


def _prefixed(index: str, prefix: bytes) -> Range:
    return Range(index, prefix, index_terms.after(prefix))


def _time_range(column: str, text: str) -> Range | None:
    operator, isotime = utils.split_filter_op(text)
    time_us = image_fields.to_us(
        timeutils.normalize_time(timeutils.parse_isotime(isotime))
    )
    low, high = (
        index_terms.ordered(time_us),
        index_terms.after(index_terms.ordered(time_us)),
    )
    index = f'image.{column}'
    return {
        'eq': Range(index, low, high),
        'gt': Range(index, high),
        'gte': Range(index, low),
        'lt': Range(index, None, low),
        'lte': Range(index, None, high),
    }.get(operator)


def _filter_ranges(key: str, value: Any) -> RangeSet | None:
    """Return the index ranges that contain a filter's matches, or None if no
    index helps.
    """
    if key == 'os_hidden':
        return (
            (_prefixed(index_terms.EQUAL, index_terms.digest(key, True)),)
            if value
            else None
        )
    if value is None or key in ('deleted', 'is_public'):
        return None
    if key in ('checksum', 'os_hash_value'):
        return (_prefixed(index_terms.EQUAL, index_terms.digest(key, value)),)
    if key == 'changes-since':
        since = image_fields.to_us(timeutils.normalize_time(value))
        return (
            Range(
                'image.updated_at',
                index_terms.after(index_terms.ordered(since)),
            ),
        )
    if key in ('size_min', 'size_max'):
        low = index_terms.ordered(int(value))
        return (
            (Range('image.size', low),)
            if key == 'size_min'
            else (
                Range(
                    'image.size',
                    index_terms.ordered(-1),
                    index_terms.after(low),
                ),
            )
        )
    if key in ('created_at', 'updated_at'):
        time_range = _time_range(key, value)
        return None if time_range is None else (time_range,)
    if key in ('name', 'status', 'disk_format', 'container_format'):
        operator, text = utils.split_filter_op(value)
        values = (
            [text]
            if operator == 'eq'
            else utils.split_filter_value_for_quotes(text)
        )
        common = _UNSELECTIVE_VALUES.get(key, ())
        if common is None or any(name in common for name in values):
            return None
        return tuple(
            _prefixed(f'image.{key}', index_terms.ordered(name))
            for name in dict.fromkeys(values)
        )
    if key == 'size':
        size = parse_number(value)
        return (
            (_prefixed('image.size', index_terms.ordered(size)),)
            if isinstance(size, int)
            else ()
        )
    if (
        key in image_fields.COLUMNS
        or key.endswith(('_min', '_max'))
        or is_site_local(key)  # site-specific values are not indexed
    ):
        return None
    return (
        _prefixed(
            index_terms.EQUAL, index_terms.digest(PROPERTIES.field(key), value)
        ),
    )


def _ranges_by_filter(filters: Mapping[str, Any]) -> dict[str, RangeSet]:
    by_filter: dict[str, RangeSet] = {}
    for key, value in filters.items():
        if key == 'tags':
            for tag in value:
                by_filter[TAGS.field(tag)] = (
                    _prefixed(
                        index_terms.EQUAL, index_terms.digest('tag', tag)
                    ),
                )
        elif key == 'properties':
            for name, text in value.items():
                if is_site_local(name):
                    continue
                by_filter[PROPERTIES.field(name)] = (
                    _prefixed(
                        index_terms.EQUAL,
                        index_terms.digest(PROPERTIES.field(name), text),
                    ),
                )
        elif key not in ('id', 'owner'):
            choice = _filter_ranges(key, value)
            if choice is not None:
                by_filter[key] = choice
    return by_filter


def _ids(filters: Mapping[str, Any]) -> tuple[str, ...] | None:
    if filters.get('id') is None:
        return None
    operator, text = utils.split_filter_op(filters['id'])
    ids = (
        [text]
        if operator == 'eq'
        else utils.split_filter_value_for_quotes(text)
    )
    return tuple(f'image/{id}' for id in dict.fromkeys(ids))


def _narrowed(
    index: str, column: str, choices: Mapping[str, RangeSet]
) -> Range:
    """Return an index's range, narrowed by the filters on its sort column."""
    start: bytes | None = None
    stop: bytes | None = None
    for choice in choices.values():
        if len(choice) == 1 and choice[0].index == f'image.{column}':
            low, high = choice[0].start, choice[0].stop
            start = max(
                (bound for bound in (start, low) if bound is not None),
                default=None,
            )
            stop = min(
                (bound for bound in (stop, high) if bound is not None),
                default=None,
            )
    return Range(index, start, stop)


def _stored(ranges: RangeSet) -> RangeSet:
    """Replace each range of a sort index of all images that is not stored with
    the same range in the index of each visibility.
    """
    return tuple(
        dataclasses.replace(part, index=index)
        for part in ranges
        for index in _SPLIT_INDEXES.get(part.index, (part.index,))
    )


def plan(
    filters: Mapping[str, Any],
    order: SortOrder,
    within: tuple[str, ...] | None,
) -> ListPlan:
    """Return the query plan for listing images that are not deleted.

    The plan names the secondary index ranges in which the matching images can
    be found.

    :param filters: Glance's filters, already validated and without
        ``visibility``
    :param within: names of the indexed subsets of images that the caller may
        list, such as the public images or those of one owner; None for all
        images
    """
    choices = _ranges_by_filter(filters)
    column, reverse = order.keys[0], order.directions[0] == 'desc'
    if filters.get('owner') is not None:
        within = (index_terms.owner_scope(filters['owner']),)
    indexes = [
        f'image.{column}' + (f'/{scope}' if scope else '')
        for scope in (within or ('',))
    ]
    streams = tuple(_narrowed(index, column, choices) for index in indexes)
    grouped = order.index is None
    if column == 'created_at' and not grouped:
        # Entries with equal values are ordered by creation time in every
        # index, so an equality filter's range is already sorted.
        equal = [
            choice
            for key, choice in choices.items()
            if len(choice) == 1
            and key
            not in (
                'size_min',
                'size_max',
                'created_at',
                'updated_at',
                'changes-since',
            )
        ]
        if equal and within is None:
            streams = equal[0]
    return ListPlan(
        _ids(filters),
        tuple(map(_stored, choices.values())),
        _stored(streams),
        column,
        reverse,
        grouped,
    )


def marker_term(
    stream: Range, order: SortOrder, marker: Mapping[str, Any], grouped: bool
) -> bytes:
    """Return the index sort key at which a paginated image list resumes.

    :param stream: the secondary index range that is being scanned
    :param order: the sort order of the list
    :param marker: the row of the last image of the previous page, with times
        as datetimes
    :param grouped: the range is ordered only by the list's first sort column,
        so the result covers only that column
    """

    def value(name: str) -> Any:
        column_value = marker[name]
        return (
            image_fields.to_us(column_value)
            if name in image_fields.TIMES
            else column_value
        )

    first = order.keys[0]
    if grouped:
        return index_terms.ordered(value(first))
    rest = (value('created_at'), marker['id'])
    if stream.index == index_terms.EQUAL:
        assert stream.start is not None
        return stream.start + index_terms.ordered(*rest)
    if not stream.index.startswith(f'image.{first}'):
        assert stream.start is not None  # one value of another column
        return stream.start + index_terms.ordered(*rest)
    return index_terms.ordered(value(first), *rest)


def creation_suffix(term: bytes, key: str) -> bytes:
    """Extract the part of an image's index key that orders it by creation.

    :param term: the image's sort key in a secondary index, which ends with the
        encoded ``(created_at, id)``
    :param key: the image's record key, ``image/ID``
    """
    tail = len(index_terms.ordered(0, key.partition('/')[2]))
    return term[-tail:]
