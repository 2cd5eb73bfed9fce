# SPDX-License-Identifier: Apache-2.0
"""Task and namespace lists match those of Glance's own SQL data API on
SQLite.
"""

import datetime

from glance.common import exception
from glance.db.sqlalchemy import models_metadef
from hypothesis import example, given, settings
from hypothesis import strategies as st
from oslo_db.exception import DBError, InvalidSortKey
from webob.exc import HTTPException
from webob.multidict import MultiDict

from glance_geo.db import api
from tests.support.records import stock_comparison
from tests.support.records.callers import ADMIN, OWNERS, caller
from tests.support.records.stock_comparison import PHASES, SUPPRESSED

stock = stock_comparison.stock  # a fixture

LATER = datetime.datetime(2126, 1, 1)

tasks = st.fixed_dictionaries(
    {
        'type': st.sampled_from(('import', 'export')),
        'status': st.sampled_from(('pending', 'success', 'failure')),
        'owner': st.sampled_from(OWNERS),
        'expires_at': st.sampled_from((None, LATER)),
        'created_at': st.sampled_from(stock_comparison.TIMES),
    }
)
task_filters = st.one_of(
    st.tuples(st.just('type'), st.sampled_from(('import', 'x'))),
    st.tuples(
        st.just('status'), st.sampled_from(('pending', 'success', 'x', None))
    ),
    st.tuples(st.just('owner'), st.sampled_from(('one', 'x'))),
    st.tuples(st.just('nosuch'), st.just('x')),
    st.tuples(st.just('deleted'), st.booleans()),
)


def queries(filters, *sort_keys):
    return st.fixed_dictionaries(
        {
            'filters': st.lists(filters, max_size=3),
            'marker': st.sampled_from((None, None, 0, 1, 2, 'nosuch')),
            'limit': st.sampled_from((None, 1, 2)),
            'sort_key': st.sampled_from(
                ('created_at', 'id', 'nosuch', *sort_keys)
            ),
            'sort_dir': st.sampled_from(('asc', 'desc')),
        }
    )


task_queries = queries(task_filters, 'status')

namespaces = st.fixed_dictionaries(
    {
        'visibility': st.sampled_from(('public', 'private')),
        'owner': st.sampled_from(OWNERS),
        'types': st.sets(st.sampled_from(('A', 'B'))),
    }
)
namespace_filters = st.one_of(
    st.tuples(
        st.just('visibility'),
        st.sampled_from(('public', 'private', 'x', None)),
    ),
    st.tuples(
        st.just('resource_types'), st.sampled_from(('A', 'A,B', '', 'x', ','))
    ),
)
namespace_queries = queries(namespace_filters, 'namespace', 'owner')
contexts = st.sampled_from((ADMIN, *(caller(owner) for owner in OWNERS)))


def admin_request(*filters):
    """Return an administrator's default request with the given filters."""
    return ADMIN, {
        'filters': list(filters),
        'marker': None,
        'limit': None,
        'sort_key': 'created_at',
        'sort_dir': 'asc',
    }


def answer(call, context, query, name, **overrides):
    """Return the field ``name`` of each listed row, or the name of Glance's
    error.
    """
    # Pass the filters as the API does: a client may repeat a filter.
    query = {**query, 'filters': MultiDict(query['filters'])}
    try:
        return [row[name] for row in call(context, **{**query, **overrides})]
    except exception.GlanceException as error:
        return type(error).__name__
    except (HTTPException, DBError, InvalidSortKey):
        return 'Glance has no error for it'


@example(
    [
        {
            'type': 'import',
            'status': 'pending',
            'owner': 'one',
            'expires_at': None,
            'created_at': stock_comparison.TIMES[0],
        }
    ],
    [admin_request(('status', 'success'), ('status', 'pending'))],
)
@given(
    st.lists(tasks, max_size=6),
    st.lists(st.tuples(contexts, task_queries), min_size=5, max_size=15),
)
@settings(max_examples=15, phases=PHASES, suppress_health_check=SUPPRESSED)
def test_task_lists_match_stock_glance(stock, wanted, requests):
    ours = api.load('memory://')
    stock_comparison.clear(stock)
    for data_api in (stock, ours):
        for number, values in enumerate(wanted):
            data_api.task_create(ADMIN, {**values, 'id': f't{number}'})
    for context, query in requests:
        marker = query['marker']
        query = {
            **query,
            'marker': f't{marker}' if isinstance(marker, int) else marker,
        }
        expected, actual = (
            answer(implementation.task_get_all, context, query, 'id')
            for implementation in (stock, ours)
        )
        assert actual == expected, (context, query)


@example(
    [{'visibility': 'public', 'owner': 'one', 'types': set()}],
    [admin_request(('visibility', 'x'), ('visibility', 'public'))],
)
@given(
    st.lists(namespaces, max_size=5),
    st.lists(st.tuples(contexts, namespace_queries), min_size=5, max_size=15),
)
@settings(max_examples=15, phases=PHASES, suppress_health_check=SUPPRESSED)
def test_namespace_lists_match_stock_glance(stock, wanted, requests):
    ours = api.load('memory://')
    engine = stock.get_engine()
    models_metadef.BASE_DICT.metadata.drop_all(engine)
    models_metadef.BASE_DICT.metadata.create_all(engine)
    ids = {}
    for data_api in (stock, ours):
        for number, values in enumerate(wanted):
            values = dict(values)
            types = values.pop('types')
            row = data_api.metadef_namespace_create(
                ADMIN,
                {**values, 'namespace': f'N{number}', 'protected': False},
            )
            ids[data_api, number] = row['id']
            for name in sorted(types):
                data_api.metadef_resource_type_association_create(
                    ADMIN,
                    f'N{number}',
                    {'name': name, 'prefix': 'p', 'properties_target': 't'},
                )
    for context, query in requests:
        expected, actual = (
            answer(
                implementation.metadef_namespace_get_all,
                context,
                query,
                'namespace',
                marker=(
                    None
                    if query['marker'] is None
                    else ids.get((implementation, query['marker']), 12345)
                ),
            )
            for implementation in (stock, ours)
        )
        if query['sort_key'] == 'id' and isinstance(expected, list):
            if query['limit'] is None and query['marker'] is None:
                assert sorted(actual) == sorted(expected)
            continue  # each implementation assigns its own ids
        assert actual == expected, (context, query)
