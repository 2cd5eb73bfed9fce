# SPDX-License-Identifier: Apache-2.0
"""The cost of a list request is bounded by the stored data, not by the
request.

Without limits, a request of a few kilobytes makes Glance's SQL API exhaust
memory.
"""

import pytest
from glance.common import exception
from webob.multidict import MultiDict

from glance_geo.db import api
from glance_geo.db.glance_sql.bounds import (
    MAX_FILTERS,
    MAX_SORT_KEYS,
    BoundedAPI,
)
from glance_geo.db.lists.filters import compile_filters
from tests.support.records import stock_comparison
from tests.support.records.callers import ADMIN

stock = stock_comparison.stock  # a fixture

MANY = 5000


class Counting:
    """A data API that records the list requests that it receives."""

    def __init__(self):
        self.asked = []

    def image_get_all(
        self,
        context,
        filters=None,
        marker=None,
        limit=None,
        sort_key=None,
        sort_dir=None,
    ):
        self.asked.append((filters, marker, limit, sort_key, sort_dir))
        return ['a list']

    def image_get(self, context, image_id):
        return image_id


@pytest.mark.parametrize(
    'filters',
    [
        {'tags': 'a' * MANY},
        {'tags': ['a'] * MANY},
        {f'p{number}': 'x' for number in range(MANY)},
        {'properties': {f'p{number}': 'x' for number in range(MANY)}},
        MultiDict([('tags', 'a' * MANY), ('tags', 'a')]),
        MultiDict([('tags', 'a'), ('tags', 'a' * MANY)]),
        {'tags': ['a'] * MAX_FILTERS, 'os': 'x'},
    ],
)
def test_sql_filter_count_is_limited(filters):
    inner = Counting()
    with pytest.raises(
        exception.InvalidParameterValue, match=f'at most {MAX_FILTERS} tags'
    ):
        BoundedAPI(inner).image_get_all(ADMIN, filters)
    assert not inner.asked


@pytest.mark.parametrize('marker', [None, 'x'])
def test_sql_sort_key_count_is_limited(marker):
    inner = Counting()
    with pytest.raises(
        exception.InvalidSortKey, match=f'at most {MAX_SORT_KEYS} sort keys'
    ):
        BoundedAPI(inner).image_get_all(
            ADMIN,
            marker=marker,
            sort_key=['name'] * MANY,
            sort_dir=['asc'] * MANY,
        )
    assert not inner.asked


def test_other_calls_and_lists_reach_sql_as_they_are():
    inner = Counting()
    bounded = BoundedAPI(inner)
    filters = {'tags': ['a'] * (MAX_FILTERS - 1), 'os': 'x', 'name': None}
    keys = ['name'] * MAX_SORT_KEYS
    assert bounded.image_get_all(
        ADMIN, filters, 'm', 5, keys, sort_dir=['asc']
    ) == ['a list']
    assert bounded.image_get_all(ADMIN) == ['a list']
    assert inner.asked == [
        (filters, 'm', 5, keys, ['asc']),
        (None, None, None, None, None),
    ]
    assert bounded.image_get(ADMIN, 'x') == 'x'


def test_sql_accepts_requests_within_the_limits(stock):
    """Glance joins its own tables in addition to those for the filters."""
    assert (
        BoundedAPI(stock).image_get_all(
            ADMIN,
            {
                'deleted': False,
                **{f'p{number}': 'x' for number in range(MAX_FILTERS - 1)},
            },
            sort_key=['name'] * MAX_SORT_KEYS,
            sort_dir=['asc'],
        )
        == []
    )


def test_a_repeated_tag_is_looked_for_once():
    for tags in (['a'] * MANY, 'a' * MANY):
        assert len(compile_filters({'tags': tags}, None)) == 1


def test_geo_backend_accepts_requests_over_the_sql_limits():
    data_api = api.load('memory://')
    image = data_api.image_create(ADMIN, {'status': 'queued', 'name': 'x'})
    data_api.image_tag_set_all(ADMIN, image['id'], ['a'])
    for filters in ({'tags': 'a' * MANY}, {'name': 'in:' + 'x,' * MANY}):
        (listed,) = data_api.image_get_all(
            ADMIN,
            filters={'deleted': False, **filters},
            sort_key=['name', 'id'] * MANY,
            sort_dir=['asc'],
        )
        assert listed['id'] == image['id']
