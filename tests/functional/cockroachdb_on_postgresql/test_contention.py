# SPDX-License-Identifier: Apache-2.0
"""Concurrent calls of every function of Glance's SQL data API on shared rows.

The serialization failures are real. See tests/support/servers/cockroach.py for
the database that is used.
"""

import itertools
import uuid

import pytest
from glance.common import exception

from tests.support.servers import cockroach, glance_database
from tests.support.servers.glance_database import (
    ADMIN,
    new_image,
    new_task,
    run_concurrently,
    through,
)
from tests.support.servers.sql_proxy import SQLProxy

pytestmark = pytest.mark.real_servers

api = glance_database.api  # a fixture
connect = glance_database.connect  # a fixture
database = glance_database.database  # a fixture

_number = itertools.count()


def unique(kind):
    return f'{kind}{next(_number)}'


# Each scenario uses an image or a namespace that all threads share.
def images(api, image, space):
    api.image_update(ADMIN, image, {'name': unique('name')})
    api.image_get(ADMIN, image)
    api.image_get_all(ADMIN)
    item = new_image(api, status='pending_delete')
    api.image_restore(ADMIN, item)
    assert api.image_get(ADMIN, item)['status'] == 'active'
    api.image_destroy(ADMIN, item)
    with pytest.raises(exception.Conflict):
        api.image_restore(ADMIN, item)


def properties(api, image, space):
    lock, name = unique('lock'), unique('property')
    api.image_set_property_atomic(image, lock, 'v')
    api.image_delete_property_atomic(image, lock, 'v')
    created = api.image_property_create(
        ADMIN, {'image_id': image, 'name': name, 'value': 'v'}
    )
    assert created['name'] == name
    api.image_property_delete(ADMIN, name, image)


def locations(api, image, space):
    url = unique('file:///')
    api.image_location_add(
        ADMIN, image, {'url': url, 'metadata': {}, 'status': 'active'}
    )
    (item,) = [
        location
        for location in api.image_get(ADMIN, image)['locations']
        if location['url'] == url
    ]
    api.image_location_update(ADMIN, image, {**item, 'metadata': {'a': 'b'}})
    api.image_location_delete(ADMIN, image, item['id'], 'deleted')


def members(api, image, space):
    name = unique('member')
    created = api.image_member_create(
        ADMIN, {'image_id': image, 'member': name, 'can_share': False}
    )
    api.image_member_update(ADMIN, created['id'], {'status': 'accepted'})
    (item,) = api.image_member_find(ADMIN, image, name)
    assert item['status'] == 'accepted'
    assert api.image_member_count(ADMIN, image)
    api.image_member_delete(ADMIN, created['id'])


def tags(api, image, space):
    item, name = new_image(api), unique('tag')
    api.image_tag_create(ADMIN, image, name)
    assert name in api.image_tag_get_all(ADMIN, image)
    api.image_tag_delete(ADMIN, image, name)
    api.image_tag_set_all(ADMIN, item, ['a', 'b'])
    # Glance's query has no ORDER BY, and its REST API treats tags as a set.
    assert sorted(api.image_tag_get_all(ADMIN, item)) == ['a', 'b']


def usage(api, image, space):
    assert api.user_get_storage_usage(ADMIN, 't') == 0
    assert api.user_get_staging_usage(ADMIN, 't') == 0
    assert api.user_get_image_count(ADMIN, 't')
    api.user_get_uploading_count(ADMIN, 't')


def tasks(api, image, space):
    item = new_task(api, image)
    api.task_update(ADMIN, item, {'message': 'm', 'status': 'processing'})
    assert api.task_get(ADMIN, item)['message'] == 'm'
    assert api.task_get_all(ADMIN)
    assert api.tasks_get_by_image(ADMIN, image)
    api.task_delete(ADMIN, item)


def namespaces(api, image, space):
    shared = api.metadef_namespace_get(ADMIN, space)
    api.metadef_namespace_update(
        ADMIN,
        shared['id'],
        {'namespace': space, 'description': unique('text')},
    )
    own = f'{space}-{unique("own")}'
    api.metadef_namespace_create(
        ADMIN,
        {
            'namespace': own,
            'visibility': 'public',
            'protected': False,
            'owner': 't',
        },
    )
    assert len(api.metadef_namespace_get_all(ADMIN)) >= 2
    for kind in ('object', 'property', 'tag'):
        getattr(api, f'metadef_{kind}_delete_namespace_content')(ADMIN, own)
    api.metadef_namespace_delete(ADMIN, own)


def contents(api, image, space):
    for kind in ('object', 'property', 'tag'):
        name = unique(kind)
        values = (
            {'name': name}
            if kind == 'tag'
            else {'name': name, 'json_schema': {'type': 'string'}}
        )

        def call(verb, *arguments, kind=kind):
            return getattr(api, f'metadef_{kind}_{verb}')(
                ADMIN, space, *arguments
            )

        created = call('create', values)
        call('update', created['id'], values)
        assert call('get', name)['id'] == created['id']
        assert call('count') and call('get_all')
        call('delete', name)
    api.metadef_tag_create_tags(
        ADMIN, space, [{'name': unique('tag')}], can_append=True
    )


def resource_types(api, image, space):
    name = f'{space}{unique("type")}'
    api.metadef_resource_type_create(ADMIN, {'name': name, 'protected': False})
    assert api.metadef_resource_type_get(ADMIN, name)['name'] == name
    assert api.metadef_resource_type_get_all(ADMIN)
    api.metadef_resource_type_association_create(
        ADMIN, space, {'name': name, 'prefix': None, 'properties_target': None}
    )
    api.metadef_resource_type_association_get(ADMIN, space, name)
    assert api.metadef_resource_type_association_get_all_by_namespace(
        ADMIN, space
    )
    api.metadef_resource_type_association_delete(ADMIN, space, name)
    # Stock Glance fails here on any database, when it inspects the row.
    with pytest.raises(AttributeError):
        api.metadef_resource_type_delete(ADMIN, name)


def caches(api, image, space):
    node = f'http://{space}.{unique("node")}'
    api.node_reference_create(ADMIN, node)
    assert api.node_reference_get_by_url(ADMIN, node)
    api.insert_cache_details(ADMIN, node, image, 1)
    api.update_hit_count(ADMIN, image, node)
    assert api.get_hit_count(ADMIN, image, node) == 1
    assert api.is_image_cached_for_node(ADMIN, node, image)
    assert len(api.get_cached_images(ADMIN, node)) == 1
    assert node in api.get_cached_nodes(ADMIN, image)
    assert api.get_least_recently_accessed(ADMIN, node) == image
    api.delete_cached_image(ADMIN, image, node)
    api.insert_cache_details(ADMIN, node, image, 1)
    api.delete_all_cached_images(ADMIN, node)


STORIES = (
    images,
    properties,
    locations,
    members,
    tags,
    usage,
    tasks,
    namespaces,
    contents,
    resource_types,
    caches,
)


class CallRecorder:
    """A proxy for the data API that records which functions were called."""

    def __init__(self, api):
        self._api, self.called = api, set()

    def __getattr__(self, name):
        self.called.add(name)
        return getattr(self._api, name)


def image_and_namespace(api):
    space = f'n{uuid.uuid4().hex[:8]}'
    values = {'visibility': 'public', 'protected': False, 'owner': 't'}
    api.metadef_namespace_create(ADMIN, {'namespace': space, **values})
    return new_image(api), space


def test_no_statement_behaves_differently_on_cockroachdb(connect, database):
    node = SQLProxy(database)
    api = connect(through(database, node))
    image, space = image_and_namespace(api)
    for scenario in STORIES:
        scenario(api, image, space)
    node.stop()
    assert len(node.asked) > 100
    assert not [text for text in node.asked if cockroach.different(text)]


def test_p1_every_function_succeeds_under_contention(api, rng):
    recorder = CallRecorder(api)
    image, space = image_and_namespace(recorder)
    failed = run_concurrently(
        6,
        3,
        lambda writer, turn: [
            scenario(recorder, image, space)
            for scenario in rng.sample(STORIES, len(STORIES))
        ],
    )
    assert not failed
    missed = {name for name in vars(api) if name[0] != '_'} - recorder.called
    assert not missed
