# SPDX-License-Identifier: Apache-2.0
"""Data API calls take few round trips and read few records, however many
images there are.
"""

import functools

import pytest

from glance_geo.db.api import DataAPI, NoAgent
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from tests.support.records.callers import ADMIN, caller

ROUND_TRIPS = (
    'get_many',
    'scan_and_get',
    'fetch_many',
    'put',
    'delete',
    'indexes',
    'last_number',
)


class CountingBackend(MemoryBackend):
    """Counts the round trips and the records read, as on a server."""

    calls = touched = 0
    _is_in_call = False

    def __init__(self):
        super().__init__()
        for name in ROUND_TRIPS:
            setattr(
                self, name, functools.partial(self._call, getattr(self, name))
            )

    def _call(self, method, *arguments, **options):
        was_in_call, self._is_in_call = self._is_in_call, True
        self.calls += not was_in_call
        result = method(*arguments, **options)
        self._is_in_call = was_in_call
        return result

    def get_many(self, keys):
        self.touched += len(keys)
        return super().get_many(keys)

    def count(self):
        counts, self.calls, self.touched = (self.calls, self.touched), 0, 0
        return counts


SORT_KEYS = (
    'name',
    'status',
    'container_format',
    'disk_format',
    'size',
    'id',
    'created_at',
    'updated_at',
)


@pytest.fixture(scope='module')
def many():
    """A backend with many images: project ``one`` owns one in a thousand, and
    a hundred other projects own the rest.
    """

    backend = CountingBackend()
    store = RecordStore(backend, 'local')
    # Project usage is recounted every ten seconds. Freeze the clock so that no
    # measured call triggers a recount.
    store._limiter._projects._now = lambda: 0.0
    data_api = DataAPI(store, NoAgent())
    for number in range(6000):
        is_owned = number % 1000 == 7
        data_api.image_create(
            ADMIN,
            {
                'id': f'00000000-0000-4000-8000-{number:012d}',
                'name': f'image-{number * 7919 % 6000}',
                'status': 'active',
                'owner': 'one' if is_owned else f'p{number % 100}',
                'visibility': 'public' if number % 20 == 0 else 'private',
                'size': number * 31 % 1000,
                'disk_format': 'raw',
                'container_format': 'bare',
                'os_hidden': False,
                'properties': {
                    'os': 'rare' if number % 2000 == 3 else 'usual'
                },
            },
        )
    return data_api, backend


@pytest.mark.parametrize(
    'context', [ADMIN, caller('one')], ids=['admin', 'user']
)
@pytest.mark.parametrize('way', ['asc', 'desc'])
@pytest.mark.parametrize('key', SORT_KEYS)
def test_the_cost_of_a_page_is_bounded_by_its_size(many, key, way, context):
    data_api, backend = many
    query_filters = {'deleted': False, 'os_hidden': False}
    marker = None
    for _ in range(3):
        backend.count()
        page = data_api.image_get_all(
            context,
            filters=query_filters,
            marker=marker,
            limit=25,
            sort_key=[key],
            sort_dir=[way],
            return_tag=True,
        )
        calls, touched = backend.count()
        assert len(page) == 25
        assert calls <= 2 and touched <= 200, (calls, touched)
        marker = page[-1]['id']


@pytest.mark.parametrize(
    'asked',
    [
        {'os': 'rare'},
        {'name': 'image-5'},
        {'name': 'in:image-5,image-6'},
        {'status': 'queued'},
        {'checksum': 'none'},
        {'tags': ['none']},
        {'owner': 'one'},
        {'visibility': 'public'},
        {'size_min': '999'},
        {'id': '00000000-0000-4000-8000-000000000003'},
        {'name': 'image-5', 'os': 'usual'},
    ],
)
@pytest.mark.parametrize('key', ['created_at', 'name', 'size'])
def test_the_cost_of_a_filter_is_bounded_by_its_matches(many, asked, key):
    data_api, backend = many
    backend.count()
    page = data_api.image_get_all(
        ADMIN,
        filters={'deleted': False, 'os_hidden': False, **asked},
        limit=25,
        sort_key=[key],
        sort_dir=['asc'],
    )
    calls, touched = backend.count()
    assert calls <= 2 and touched <= 200, (len(page), calls, touched)


def test_calls_take_few_round_trips(many):
    data_api, backend = many
    id = '00000000-0000-4000-8000-aaaaaaaaaaaa'
    user = caller('one')

    def cost(call, *arguments, **options):
        backend.count()
        result = call(*arguments, **options)
        return result, backend.count()[0]

    new = {'status': 'queued', 'owner': 'one', 'visibility': 'shared'}
    # The first write triggers the periodic count of the project's usage.
    data_api.image_create(user, {**new, 'id': f'{id[:-1]}b'})
    assert cost(data_api.image_create, user, {**new, 'id': id})[1] <= 2
    assert cost(data_api.image_get, user, id)[1] == 1
    assert cost(data_api.image_update, user, id, {'name': 'x'})[1] <= 2
    assert cost(data_api.image_tag_create, user, id, 't')[1] <= 2
    assert cost(data_api.image_tag_set_all, user, id, ['t', 'u'])[1] <= 2
    assert cost(data_api.image_tag_delete, user, id, 't')[1] <= 2
    assert cost(data_api.image_set_property_atomic, id, 'p', 'v')[1] <= 2
    assert cost(data_api.image_delete_property_atomic, id, 'p', 'v')[1] <= 2
    member, calls = cost(
        data_api.image_member_create, user, {'image_id': id, 'member': 'two'}
    )
    assert calls <= 2
    assert (
        cost(
            data_api.image_member_update,
            user,
            member['id'],
            {'status': 'accepted'},
        )[1]
        <= 2
    )
    assert cost(data_api.image_member_find, user, image_id=id)[1] == 1
    assert cost(data_api.image_member_delete, user, member['id'])[1] <= 2
    # A deletion also reads the observed time.
    assert cost(data_api.image_destroy, user, id)[1] <= 3
    assert (
        cost(
            data_api.metadef_namespace_create,
            ADMIN,
            {'namespace': 'N', 'owner': 'one', 'visibility': 'public'},
        )[1]
        <= 2
    )
    namespace, calls = cost(data_api.metadef_namespace_get, ADMIN, 'N')
    assert calls == 1
    assert (
        cost(
            data_api.metadef_namespace_update,
            ADMIN,
            namespace['id'],
            {'namespace': 'N', 'description': 'd'},
        )[1]
        <= 2
    )
    assert (
        cost(data_api.metadef_object_create, ADMIN, 'N', {'name': 'o'})[1] <= 2
    )
    assert cost(data_api.metadef_object_get, ADMIN, 'N', 'o')[1] == 1
    metadef_object = data_api.metadef_object_get(ADMIN, 'N', 'o')
    assert (
        cost(
            data_api.metadef_object_update,
            ADMIN,
            'N',
            metadef_object['id'],
            {'description': 'd'},
        )[1]
        <= 2
    )
    assert cost(data_api.metadef_object_delete, ADMIN, 'N', 'o')[1] <= 2
    data_api.metadef_resource_type_create(ADMIN, {'name': 'T'})
    assert (
        cost(
            data_api.metadef_resource_type_association_create,
            ADMIN,
            'N',
            {'name': 'T'},
        )[1]
        <= 2
    )
    assert (
        cost(data_api.metadef_resource_type_association_get, ADMIN, 'N', 'T')[
            1
        ]
        == 1
    )
    assert (
        cost(
            data_api.metadef_resource_type_association_delete, ADMIN, 'N', 'T'
        )[1]
        <= 2
    )
    assert cost(data_api.metadef_namespace_delete, ADMIN, 'N')[1] <= 3
    task, calls = cost(
        data_api.task_create,
        user,
        {'type': 'import', 'status': 'pending', 'owner': 'one'},
    )
    assert calls <= 2
    assert cost(data_api.task_get, user, task['id'])[1] == 1
    assert (
        cost(data_api.task_update, user, task['id'], {'status': 'success'})[1]
        <= 2
    )
