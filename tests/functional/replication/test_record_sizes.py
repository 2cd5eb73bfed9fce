# SPDX-License-Identifier: Apache-2.0
"""A write that makes a record too large to replicate fails with HTTP 413.

An oversized record can always be deleted or made smaller.
"""

import pytest
import webob.exc
from glance.common import exception

from glance_geo.core.records import codec, limits
from glance_geo.db import api
from glance_geo.db.records.record_store import RecordStore
from tests.support.records.callers import ADMIN
from tests.support.servers import metadata_backends

ID = '00000000-0000-4000-8000-000000000000'
BIG = 'x' * (codec.MAX_RECORD_BYTES + 1)


@pytest.fixture
def data_api():
    loaded = api.load('memory://', limits=limits.WIDEST)
    loaded.image_create(ADMIN, {'id': ID, 'status': 'queued'})
    loaded.metadef_namespace_create(
        ADMIN, {'namespace': 'N', 'visibility': 'public'}
    )
    loaded.task_create(
        ADMIN,
        {'id': 't', 'type': 'import', 'status': 'pending', 'owner': 'one'},
    )
    return loaded


WRITES = {
    'create': lambda api: api.image_create(
        ADMIN, {'status': 'queued', 'properties': {'p': BIG}}
    ),
    'update': lambda api: api.image_update(
        ADMIN, ID, {'properties': {'p': BIG}}
    ),
    'many': lambda api: api.image_update(
        ADMIN, ID, {'properties': {f'p{n}': 'x' * 1000 for n in range(5000)}}
    ),
    'name': lambda api: api.image_update(ADMIN, ID, {'name': BIG}),
    'tag': lambda api: api.image_tag_create(ADMIN, ID, BIG),
    'tags': lambda api: api.image_tag_set_all(
        ADMIN, ID, [str(n) * 20 for n in range(80_000)]
    ),
    'property': lambda api: api.image_set_property_atomic(ID, 'p', BIG),
    'location': lambda api: api.image_location_add(
        ADMIN,
        ID,
        {'url': f'http://x/{BIG}', 'metadata': {}, 'status': 'active'},
    ),
    'member': lambda api: api.image_member_create(
        ADMIN, {'image_id': ID, 'member': BIG}
    ),
    'task': lambda api: api.task_create(
        ADMIN,
        {
            'type': 'import',
            'status': 'pending',
            'owner': 'one',
            'input': {'a': BIG},
        },
    ),
    'result': lambda api: api.task_update(ADMIN, 't', {'result': {'a': BIG}}),
    'namespace': lambda api: api.metadef_namespace_create(
        ADMIN, {'namespace': 'M', 'visibility': 'public', 'description': BIG}
    ),
    'object': lambda api: api.metadef_object_create(
        ADMIN, 'N', {'name': 'o', 'json_schema': {'a': BIG}}
    ),
    'definition': lambda api: api.metadef_property_create(
        ADMIN, 'N', {'name': 'p', 'json_schema': {'a': BIG}}
    ),
    'labels': lambda api: api.metadef_tag_create_tags(
        ADMIN, 'N', [{'name': str(n)} for n in range(60_000)]
    ),
}


@pytest.mark.parametrize('write', WRITES.values(), ids=WRITES)
def test_an_oversized_write_fails_with_413_and_changes_nothing(
    data_api, write
):
    before = {
        record.key: codec.encode(record)
        for record in data_api.records.everything()
    }
    with pytest.raises(webob.exc.HTTPRequestEntityTooLarge) as refused:
        write(data_api)
    assert f'at most {codec.MAX_RECORD_BYTES}' in refused.value.explanation
    assert before == {
        record.key: codec.encode(record)
        for record in data_api.records.everything()
    }


@pytest.mark.parametrize(
    'size', [codec.MAX_RECORD_BYTES - 1000, codec.MAX_RECORD_BYTES + 1000]
)
def test_a_record_at_or_over_the_limit_can_be_shrunk_or_deleted(
    data_api, size
):
    api.DataAPI(
        RecordStore(
            data_api.records.backend,
            'local',
            limits=limits.MetadataLimits(2 * size, 2 * size, 0),
        ),
        api.NoAgent(),
    ).image_update(ADMIN, ID, {'properties': {'p': 'x' * size}})
    data_api.image_update(ADMIN, ID, {'status': 'saving'}, from_state='queued')
    with pytest.raises(webob.exc.HTTPRequestEntityTooLarge):
        data_api.image_update(ADMIN, ID, {'name': 'x' * 2000})
    other = api.load('memory://', site='other', limits=limits.WIDEST)
    other.records.merge(data_api.records.get('image', ID))
    other.image_destroy(ADMIN, ID)
    data_api.image_update(ADMIN, ID, {'properties': {'p': 'small'}})
    data_api.image_update(ADMIN, ID, {'name': 'x' * 200})


UNSTORABLE = {
    'half a character': {'properties': {'p': '\ud800'}},
    'half a character in a name': {'properties': {'\udfff': 'x'}},
    'a large number': {'virtual_size': 10**23},
    'a small number': {'virtual_size': -(10**23)},
}


@pytest.mark.parametrize('engine', ['memory', 'sqlite', 'redis', 'riak'])
@pytest.mark.parametrize('values', UNSTORABLE.values(), ids=UNSTORABLE)
def test_an_unstorable_value_fails_with_400(engine, values, tmp_path):
    data_api = api.load(metadata_backends.url(engine, tmp_path))
    for _ in range(2):
        with pytest.raises(webob.exc.HTTPBadRequest):
            data_api.image_create(
                ADMIN, {'id': ID, 'status': 'queued', **values}
            )
    data_api.image_create(ADMIN, {'id': ID, 'status': 'queued'})
    for _ in range(2):
        with pytest.raises(webob.exc.HTTPBadRequest):
            data_api.image_update(ADMIN, ID, values)
    with pytest.raises(webob.exc.HTTPBadRequest):
        data_api.metadef_namespace_create(
            ADMIN, {'namespace': '\ud800', 'visibility': 'public'}
        )
    with pytest.raises(webob.exc.HTTPBadRequest):
        data_api.image_tag_create(ADMIN, ID, '\ud800')
    image = data_api.image_get(ADMIN, ID)
    assert image['properties'] == [] and image['virtual_size'] is None
    assert data_api.image_tag_get_all(ADMIN, ID) == []
    data_api.close()


@pytest.mark.parametrize('value', [BIG, '\ud800'], ids=['large', 'surrogate'])
@pytest.mark.parametrize('deleted', [False, True])
def test_a_duplicate_id_is_reported_before_a_value_that_cannot_be_stored(
    data_api, value, deleted
):
    if deleted:
        data_api.image_destroy(ADMIN, ID)
    with pytest.raises(exception.Duplicate):
        data_api.image_create(
            ADMIN, {'id': ID, 'status': 'queued', 'properties': {'p': value}}
        )
