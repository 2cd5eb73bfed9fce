# SPDX-License-Identifier: Apache-2.0
"""Filtering, sorting and paging of image rows, with the semantics of Glance's
SQL data API.

``compile_filters`` validates Glance's filters and converts them to predicates.
``SortOrder`` sorts rows and identifies the index that provides an order.
Nothing here reads the database.
"""

import dataclasses
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from glance.common import exception, utils
from oslo_utils import timeutils

from glance_geo.core.records import image_fields
from glance_geo.core.records.image_fields import Row

Predicate = Callable[[Row], bool]

_OPERATOR_COLUMNS = ('name', 'id', 'status', 'container_format', 'disk_format')
_NUMBERS = ('size', 'virtual_size', 'min_ram', 'min_disk')
_FLAGS = ('protected', 'os_hidden', 'deleted')
# The strings that SQL treats as numbers when it compares them with a numeric
# column.
_NUMBER = re.compile(
    r'[ \t\n\v\f\r]*([+-]?[0-9]+|'
    r'[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)'
    r'(?:[eE][+-]?[0-9]+)?)[ \t\n\v\f\r]*'
)
# If a client repeats one of these filters, Glance applies both the first and
# the last value.
_FIRST_AND_LAST_FILTERS = ('visibility', 'checksum', 'os_hash_value')
_STATUSES = (
    'active',
    'saving',
    'queued',
    'pending_delete',
    'deleted',
    'deactivated',
    'importing',
    'uploading',
)


def _has_property(name: str, value: Any) -> Predicate:
    return lambda row: any(
        prop['name'] == name and prop['value'] == value and not prop['deleted']
        for prop in row['properties']
    )


def _equals(column: str, value: Any) -> Predicate:
    return lambda row: row[column] == value


def _has_tag(tag: str) -> Predicate:
    return lambda row: tag in row['tags']


def _changed_since(since: Any) -> Predicate:
    try:
        since = timeutils.normalize_time(since)
    except (AttributeError, OverflowError):
        raise exception.InvalidParameterValue(
            f'Bad "changes-since" filter {since!r}.'
        ) from None
    return lambda row: (
        row['updated_at'] is not None and row['updated_at'] > since
    )


def parse_number(value: Any) -> int | float | None:
    """Convert a filter value to a number as SQL would, or return None if the
    string is not numeric.

    A value that is not a string is returned unchanged.
    """
    if not isinstance(value, str):
        return value
    match = _NUMBER.fullmatch(value)
    if match is None:
        return None
    text = match[1]
    try:
        return int(text)
    except ValueError:
        # Like SQL, use a double for a non-integer or an integer with thousands
        # of digits.
        double = float(text)
    return int(double) if double.is_integer() else double


def _equal_number(column: str, value: Any) -> Predicate:
    expected = parse_number(value)
    return lambda row: expected is not None and row[column] == expected


def _range(key: str, text: Any) -> Predicate:
    column, is_minimum = key[:-4], key.endswith('_min')
    limit: Any
    try:
        limit = int(text)
    except ValueError:
        raise exception.InvalidFilterRangeValue(
            'Unable to filter on a range with a non-numeric value.'
        ) from None
    if column not in image_fields.COLUMNS:
        raise exception.InvalidFilterRangeValue(
            f'Unable to filter on a range of {column!r}: images have no such '
            'attribute.'
        )
    if column in image_fields.TIMES:
        # In SQL, every number sorts before every timestamp.
        return lambda row: row[column] is not None and is_minimum
    if column not in _NUMBERS and column not in _FLAGS:
        limit = str(limit)  # SQL compares a text column as text
    if is_minimum:
        return lambda row: row[column] is not None and row[column] >= limit
    return lambda row: row[column] is not None and row[column] <= limit


def _time(column: str, text: str) -> Predicate:
    operator, isotime = utils.split_filter_op(text)
    try:
        threshold = timeutils.normalize_time(timeutils.parse_isotime(isotime))
    except (ValueError, OverflowError):
        raise exception.InvalidParameterValue(
            f'Bad "{column}" query filter format. '
            'Use ISO 8601 DateTime notation.'
        ) from None
    utils.evaluate_filter_op(threshold, operator, threshold)  # validates
    return lambda row: (
        row[column] is not None
        and utils.evaluate_filter_op(row[column], operator, threshold)
    )


def _operator(column: str, text: Any) -> Predicate:
    operator, value = utils.split_filter_op(text)
    if operator == 'in':
        values = frozenset(utils.split_filter_value_for_quotes(value))
        return lambda row: row[column] in values
    if operator == 'eq':
        return _equals(column, value)
    raise exception.InvalidFilterOperatorValue(
        f"Unable to filter by unknown operator '{operator}'."
    )


def resolve_repeated_filters(
    filters: Mapping[str, Any],
) -> tuple[dict[str, Any], list[tuple[str, Any]]]:
    """Resolve repeated query parameters among an image list's filters, as
    Glance does.

    :param filters: a mapping or a webob MultiDict, in which a name may occur
        more than once
    :returns: the last value of each filter, and the extra (name, first value)
        pairs that images must also match
    """
    pairs = list(filters.items())  # a webob MultiDict includes repeats
    last = dict(pairs)
    first = dict(reversed(pairs))
    return last, [
        (name, first[name])
        for name in _FIRST_AND_LAST_FILTERS
        if name in last and first[name] != last[name]
    ]


def _column_or_property(key: str, value: Any) -> Predicate:
    """Return the predicate for a filter on a column or, if no column has this
    name, on a property.
    """
    if key.endswith(('_min', '_max')):
        return _range(key, value)
    if key in ('created_at', 'updated_at'):
        return _time(key, value)
    if key in _OPERATOR_COLUMNS:
        return _operator(key, value)
    if key in _NUMBERS:
        return _equal_number(key, value)
    if key in image_fields.COLUMNS:
        return _equals(key, value)
    return _has_property(key, value)


def compile_filters(
    filters: Mapping[str, Any], is_public: bool | None
) -> list[Predicate]:
    """Convert Glance's image list filters to predicates that an image row must
    all satisfy.

    :param is_public: True selects only public images, False only other images,
        None both
    :raises InvalidFilterRangeValue, InvalidParameterValue,
        InvalidFilterOperatorValue: a filter is invalid, as in Glance's SQL
        data API
    """
    checks: list[Predicate] = []
    if is_public is not None:
        checks.append(lambda row: (row['visibility'] == 'public') == is_public)
    for key, value in filters.items():
        if key == 'properties':
            if not isinstance(value, Mapping):
                raise exception.InvalidParameterValue(
                    'Unable to filter on "properties": use the property\'s '
                    'name as the query parameter instead.'
                )
            checks.extend(_has_property(*item) for item in value.items())
        elif key == 'tags':
            # Check each tag once, however often the client repeats it.
            checks.extend(_has_tag(tag) for tag in set(value))
        elif key == 'changes-since':
            checks.append(_changed_since(value))
        elif key == 'deleted':
            checks.append(_equals('deleted', bool(value)))
            if not value:
                checks.append(lambda row: row['status'] in _STATUSES)
        elif key in ('os_hidden', 'checksum', 'os_hash_value'):
            checks.append(_equals(key, value))
        elif value is not None:
            checks.append(_column_or_property(key, value))
    return checks


def visibility_check(
    owner: str | None,
    is_regular_user: bool,
    visibility: str | None,
    member_status: str,
    memberships: Callable[[Row], Iterable[Row]],
) -> Predicate:
    """Return a predicate that is true for the image rows that a project may
    see in a list.

    :param owner: ID of the caller's project
    :param is_regular_user: the caller is not an administrator, or asked to be
        treated as a user
    :param visibility: the list's visibility filter, if any
    :param member_status: the membership status that a shared image must have,
        or ``all``
    :param memberships: returns an image's memberships that are not deleted
    """

    def is_listed(row: Row) -> bool:
        if visibility is not None:
            if visibility not in ('all', row['visibility']):
                return False
        elif row['visibility'] == 'community' and (
            owner is None or row['owner'] != owner
        ):
            return False
        if not is_regular_user or row['visibility'] in ('public', 'community'):
            return True
        if owner is not None and row['owner'] == owner:
            return True
        if row['visibility'] != 'shared':
            return False
        return any(
            (owner is None)
            or (
                member['member'] == owner
                and member_status in ('all', member['status'])
            )
            for member in memberships(row)
        )

    return is_listed


@dataclasses.dataclass(frozen=True)
class SortOrder:
    """The sort order of an image list: column names, each with ``asc`` or
    ``desc``. The columns include tie-breakers, so the order is total.
    """

    keys: tuple[str, ...]
    directions: tuple[str, ...]

    @classmethod
    def from_request(
        cls, keys: Iterable[str] | None, directions: Iterable[str] | None
    ) -> 'SortOrder':
        """Build a sort order from a request's sort keys and directions, with
        Glance's defaults.

        ``created_at`` and ``id`` are appended as tie-breakers. The default
        direction is descending.

        :raises InvalidSortKey: a key is not an image column
        :raises ValueError: a direction is neither ``asc`` nor ``desc``
        """
        keys = list(keys or ['created_at'])
        directions = list(directions or [])
        default = 'desc'
        if len(directions) == 1:
            default = directions[0]
        if len(directions) < 2:
            directions = [default] * len(keys)
        for key in ('created_at', 'id'):
            if key not in keys:
                keys.append(key)
                directions.append(default)
        if any(key not in image_fields.COLUMNS for key in keys):
            raise exception.InvalidSortKey()
        if any(direction not in ('asc', 'desc') for direction in directions):
            raise ValueError("Unknown sort direction, must be 'desc' or 'asc'")
        return cls(tuple(keys), tuple(directions))

    @property
    def index(self) -> tuple[str, bool] | None:
        """The index that lists images in exactly this order, as (column,
        descending); None if no index does.
        """
        # Index terms are (column, created_at, id), all in the same direction.
        column = self.keys[0]
        expected = {
            'created_at': ('created_at', 'id'),
            'id': ('id', 'created_at'),
        }.get(column, (column, 'created_at', 'id'))
        if self.keys != expected or len(set(self.directions)) != 1:
            return None
        return column, self.directions[0] == 'desc'

    def sort(self, rows: list[Row]) -> None:
        """Sort image rows in place. None is smaller than every other value."""
        for key, direction in reversed(
            list(zip(self.keys, self.directions, strict=True))
        ):
            rows.sort(
                key=lambda row, key=key: (  # type: ignore[misc]
                    row[key] is not None,
                    row[key],
                ),
                reverse=direction == 'desc',
            )

    def is_after(self, row: Row, marker: Row) -> bool:
        """Return True if ``row`` sorts strictly after ``marker`` in this
        order.
        """
        for key, direction in zip(self.keys, self.directions, strict=True):
            row_value = (row[key] is not None, row[key])
            marker_value = (marker[key] is not None, marker[key])
            if row_value != marker_value:
                return (
                    (row_value > marker_value)
                    if direction == 'asc'
                    else (row_value < marker_value)
                )
        return False
