# SPDX-License-Identifier: Apache-2.0
"""Image lists match those of Glance's own SQL data API on SQLite: the same
images and queries give the same results and errors.
"""

import datetime

import pytest
from glance.common import exception
from hypothesis import example, given, settings
from hypothesis import strategies as st
from webob.multidict import MultiDict

from glance_geo.db import api
from glance_geo.db.lists import planner
from tests.support.records import stock_comparison
from tests.support.records.callers import ADMIN, OWNERS, caller
from tests.support.records.stock_comparison import (
    PHASES,
    SUPPRESSED,
    TIMES,
    clear,
)

stock = stock_comparison.stock  # a fixture

NAMES = (None, '', 'a', 'b', 'ab', 'a,b', 'a:b', '"q"', 'ä', 'x\0y', '5', '10')
TAGS = ('red', 'r', 'e')
SIZES = (None, 0, 5, 10, 2**40, 2**63 - 1)

images = st.fixed_dictionaries(
    {
        'name': st.sampled_from(NAMES),
        'status': st.sampled_from(
            ('active', 'queued', 'killed', 'deactivated', 'pending_delete')
        ),
        'owner': st.sampled_from((*OWNERS, None)),
        'visibility': st.sampled_from(
            ('public', 'private', 'shared', 'community')
        ),
        'size': st.sampled_from(SIZES),
        'virtual_size': st.sampled_from(SIZES),
        'min_ram': st.sampled_from((0, 5, 512)),
        'min_disk': st.sampled_from((0, 5, 2**31 - 1)),
        'protected': st.booleans(),
        'os_hidden': st.booleans(),
        'disk_format': st.sampled_from(('raw', 'qcow2', None)),
        'container_format': st.sampled_from(('bare', None)),
        'checksum': st.sampled_from((None, 'c1', 'c2')),
        'os_hash_algo': st.sampled_from((None, 'sha512')),
        'os_hash_value': st.sampled_from((None, 'h1')),
        'created_at': st.sampled_from(TIMES),
        'updated_at': st.sampled_from(TIMES),
        'tags': st.sets(st.sampled_from(TAGS)),
        'destroyed': st.booleans(),
        'properties': st.dictionaries(
            st.sampled_from(('os', 'a_min', 'Ünï', 'is_public')),
            st.sampled_from(('x', 'y', '', '5')),
        ),
        'members': st.dictionaries(
            st.sampled_from(OWNERS),
            st.sampled_from(('pending', 'accepted', 'rejected')),
        ),
    }
)

NUMBERS = (
    '0',
    '5',
    '5.0',
    ' 5 ',
    '5e0',
    '+5',
    '-0',
    '05',
    '',
    'x',
    '5x',
    '1_0',
    '0x5',
    'nan',
    'inf',
    '-1',
    '1e400',
    '9' * 25,
    str(2**63),
    str(2**63 - 1),
    str(-(2**63)),
    str(-(2**64)),
    '\u0665',
)
TEXTS = (
    '',
    'a',
    'b',
    'eq:a',
    'in:a,b',
    'in:"a,b",ab',
    'in:',
    'in:"a',
    'neq:a',
    'a:b',
    'eq:a:b',
    'ä',
    'active',
    'in:active,queued',
    'raw',
    'in:bare,',
    'x\0y',
    'killed',
    'x' * 300,
    '5',
    'queued',
)
TIME_FILTERS = tuple(
    f'{op}{time}'
    for op in ('', 'gt:', 'gte:', 'lt:', 'lte:', 'eq:', 'neq:', 'in:', 'no:')
    for time in (
        '2026-01-02T00:00:00Z',
        '2026-01-02T01:00:00+01:00',
        '0001-01-01T00:00:00+23:00',
        '9999-12-31T23:59:59-23:00',
        '2026-01-02',
        'x',
        '',
    )
)
OTHERS = (
    'x',
    'y',
    '',
    '5',
    'one',
    'two',
    'c1',
    'h1',
    'sha512',
    'public',
    'true',
    'private',
    'bogus',
)

pairs = st.one_of(
    st.tuples(
        st.sampled_from(('min_ram', 'min_disk', 'size', 'virtual_size')),
        st.sampled_from(NUMBERS),
    ),
    st.tuples(
        st.sampled_from(
            tuple(
                f'{name}_{end}'
                for name in (
                    'size',
                    'min_ram',
                    'min_disk',
                    'virtual_size',
                    'name',
                    'status',
                    'created_at',
                    'protected',
                    'os',
                    'a',
                    'owner',
                    'visibility',
                    '',
                    'properties',
                )
                for end in ('min', 'max')
            )
        ),
        st.sampled_from(NUMBERS),
    ),
    st.tuples(
        st.sampled_from(
            ('name', 'status', 'disk_format', 'container_format', 'id')
        ),
        st.sampled_from(TEXTS),
    ),
    st.tuples(
        st.sampled_from(('created_at', 'updated_at')),
        st.sampled_from(TIME_FILTERS),
    ),
    st.tuples(
        st.sampled_from(
            (
                'owner',
                'checksum',
                'os_hash_algo',
                'os_hash_value',
                'os',
                'Ünï',
                'is_public',
                'visibility',
                'deleted_at',
                'tags',
                'properties',
                'x' * 300,
            )
        ),
        st.sampled_from(OTHERS),
    ),
    st.tuples(st.just('protected'), st.booleans()),
)

queries = st.fixed_dictionaries(
    {
        'pairs': st.lists(pairs, max_size=3),
        'also': st.fixed_dictionaries(
            {},
            optional={
                'tags': st.lists(st.sampled_from((*TAGS, 'none')), max_size=3),
                'properties': st.just({'os': 'x'}),
                'os_hidden': st.booleans(),
                'changes-since': st.sampled_from(TIMES),
                'deleted': st.booleans(),
                'visibility': st.sampled_from(
                    ('public', 'private', 'shared', 'community', 'all')
                ),
            },
        ),
        'live': st.integers(0, 3).map(bool),
        'keys': st.lists(
            st.sampled_from(
                (
                    'name',
                    'status',
                    'container_format',
                    'disk_format',
                    'size',
                    'id',
                    'created_at',
                    'updated_at',
                    'min_ram',
                    'owner',
                    'nosuch',
                )
            ),
            max_size=3,
        ),
        'way': st.sampled_from(('asc', 'desc')),
        'who': st.sampled_from(
            (
                ADMIN,
                caller(None, is_admin=True),
                caller(None),
                *(caller(owner) for owner in OWNERS),
            )
        ),
        'member_status': st.sampled_from(
            ('accepted', 'pending', 'rejected', 'all')
        ),
        'is_public': st.sampled_from((None, None, True, False)),
        'admin_as_user': st.booleans(),
        'few': st.sampled_from((0, 1, 500)),
        'size': st.integers(1, 4),
        'marker': st.sampled_from(
            (None, None, None, 0, 1, 2, 'nosuch', '', 'x' * 40)
        ),
    }
)


def image_id(number):
    return f'00000000-0000-4000-8000-{number:012d}'


def fill(data_api, wanted):
    for number, image in enumerate(wanted):
        values = dict(image)
        tags, members = values.pop('tags'), values.pop('members')
        is_destroyed, id = values.pop('destroyed'), image_id(number)
        data_api.image_create(
            ADMIN,
            {**values, 'properties': dict(values['properties']), 'id': id},
        )
        data_api.image_tag_set_all(ADMIN, id, sorted(tags))
        for member, status in members.items():
            data_api.image_member_create(
                ADMIN, {'image_id': id, 'member': member, 'status': status}
            )
        if is_destroyed:
            data_api.image_destroy(ADMIN, id)


def build_filters(query):
    """Return the filters as the API passes them; for a repeated filter, a
    lookup returns the last value.
    """
    filters = MultiDict(query['pairs'])
    for name, value in query['also'].items():
        filters[name] = value
    if query['live']:
        filters['deleted'] = False
    return filters


def answer(data_api, query, **page):
    """Return the listed images, or the HTTP status to which Glance's API maps
    the error.
    """
    try:
        rows = data_api.image_get_all(
            query['who'],
            filters=build_filters(query),
            sort_key=list(query['keys']),
            sort_dir=[query['way']],
            member_status=query['member_status'],
            is_public=query['is_public'],
            admin_as_user=query['admin_as_user'],
            return_tag=True,
            **page,
        )
    except (
        exception.NotFound,
        exception.InvalidSortKey,
        exception.InvalidFilterRangeValue,
        exception.InvalidParameterValue,
        exception.InvalidFilterOperatorValue,
    ):
        return '400'
    except exception.Forbidden:
        return '403'
    except Exception as error:
        return f'500: {error!r}'
    return [(row['id'], row['name'], sorted(row['tags'])) for row in rows]


def compare(stock, wanted, requests):
    clear(stock)
    ours = api.load('memory://')
    fill(stock, wanted)
    fill(ours, wanted)
    for query in requests:
        check(stock, ours, query)


def check(stock, ours, query):
    """Compare one list without paging, then page by page, then after a marker.

    Glance loses rows when it pages past a row whose sort key is null. Pages
    are therefore compared with the full list, and for a marker only the errors
    are compared.
    """
    marker = query['marker']
    if isinstance(marker, int):
        marker = image_id(marker)
    full_list = answer(stock, query)
    planner.MAX_CANDIDATES, default_limit = (
        query['few'],
        planner.MAX_CANDIDATES,
    )
    try:
        actual = answer(ours, query)
        if failed(full_list):
            assert not failed(actual), (query, full_list, actual)
            return
        assert actual == full_list, (actual, full_list, query)
        if isinstance(full_list, str):
            return
        check_pages(ours, query, full_list)
        stock_page = answer(stock, query, marker=marker, limit=2)
        our_page = answer(ours, query, marker=marker, limit=2)
        if isinstance(stock_page, str) or isinstance(our_page, str):
            assert our_page == stock_page, (our_page, stock_page, query)
    finally:
        planner.MAX_CANDIDATES = default_limit


def failed(answer):
    return isinstance(answer, str) and answer.startswith('500')


def check_pages(data_api, query, full_list):
    rows, marker = [], None
    # The marker image must itself be visible, and only an administrator sees
    # all images.
    while page := answer(data_api, query, marker=marker, limit=query['size']):
        assert not failed(page), (query, page)
        if isinstance(page, str):
            return
        rows += page
        marker = page[-1][0]
        assert len(rows) <= len(full_list), query
    assert rows == full_list, query


def plain(*pairs, **options):
    """Return a default query with the given filters."""
    return {
        'pairs': list(pairs),
        'also': {},
        'live': True,
        'keys': [],
        'way': 'asc',
        'who': ADMIN,
        'member_status': 'accepted',
        'is_public': None,
        'admin_as_user': False,
        'few': 500,
        'size': 2,
        'marker': None,
        **options,
    }


def sample(**values):
    return {
        'name': 'a',
        'status': 'active',
        'owner': 'one',
        'visibility': 'public',
        'size': 5,
        'virtual_size': None,
        'min_ram': 5,
        'min_disk': 5,
        'protected': False,
        'os_hidden': False,
        'disk_format': 'raw',
        'container_format': 'bare',
        'checksum': 'c1',
        'os_hash_algo': None,
        'os_hash_value': None,
        'created_at': TIMES[0],
        'updated_at': TIMES[0],
        'tags': set(),
        'destroyed': False,
        'properties': {},
        'members': {},
        **values,
    }


@example([sample()], [plain(('min_ram', '5')), plain(('min_disk', '5'))])
@example([sample()], [plain(('size_min', '1' + '0' * 23))])
@example([sample()], [plain(('checksum', 'c2'), ('checksum', 'c1'))])
@example(
    [
        sample(created_at=time, updated_at=TIMES[2 - number])
        for number, time in enumerate(TIMES)
    ],
    [
        plain(
            also={'changes-since': TIMES[0] - datetime.timedelta(1)},
            few=1,
            size=1,
        )
    ],
)
@given(
    st.lists(images, max_size=8), st.lists(queries, min_size=3, max_size=12)
)
@settings(max_examples=25, phases=PHASES, suppress_health_check=SUPPRESSED)
def test_image_lists_match_stock_glance(stock, wanted, requests):
    compare(stock, wanted, requests)


@pytest.mark.long
@given(
    st.lists(images, max_size=12), st.lists(queries, min_size=10, max_size=30)
)
@settings(max_examples=1500, phases=PHASES, suppress_health_check=SUPPRESSED)
def test_many_image_lists_match_stock_glance(stock, wanted, requests):
    compare(stock, wanted, requests)
