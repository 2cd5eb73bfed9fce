# SPDX-License-Identifier: Apache-2.0
"""P9: damage that only glance-api or a command has seen reaches the agent,
which reports it and repairs it from other sites.
"""

import contextlib
import sqlite3
import uuid

import pytest
import webob.exc

from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import MB, create_and_read
from tests.support.image_data.packs import flip
from tests.support.records.damage import damage
from tests.support.sites import labs

pytestmark = pytest.mark.faults

UNREADABLE = '1 metadata records cannot be read'
IMAGE = str(uuid.UUID(int=1))
TASK = str(uuid.UUID(int=2))


def check(node):
    return node.attempt('check', format=None).text


def call(node, function, *arguments):
    """Call a function of the data API in a node's glance-api."""
    function = getattr(node.api.db, function)
    try:
        return node.api.program.run(function, node.images.context, *arguments)
    except webob.exc.HTTPException as error:
        raise RequestFailed(error.code, error) from error


def create_records(node):
    node.images.create(b'data', IMAGE)
    call(node, 'task_create', {'id': TASK, 'type': 'import', 'input': {}})
    call(node, 'metadef_resource_type_create', {'name': 'type'})
    values = {'namespace': 'space', 'owner': 'demo'}
    member = {'image_id': IMAGE, 'member': 'other'}
    return (
        call(node, 'metadef_namespace_create', values)['id'],
        call(node, 'image_member_create', member)['id'],
    )


def test_p9_every_request_reports_a_corrupt_record(make_cloud):
    paris, _ = cloud = make_cloud('paris', 'rennes')
    space, member = create_records(paris)
    images = paris.images

    def calls(*arguments):
        return lambda: call(paris, *arguments)

    image, task = f'image/{IMAGE}', f'task/{TASK}'
    lists = [
        (image, images.list),
        (task, calls('task_get_all')),
        ('namespace/space', calls('metadef_namespace_get_all')),
        ('resource_type/type', calls('metadef_resource_type_get_all')),
    ]
    requests = [
        (image, lambda: images.show(IMAGE)),
        (image, lambda: images.download(IMAGE)),
        (image, lambda: images.update(IMAGE, name='new')),
        (image, calls('image_member_find', IMAGE)),
        (image, calls('image_member_update', member, {'status': 'accepted'})),
        (image, calls('image_destroy', IMAGE)),
        (task, calls('task_get', TASK)),
        (task, calls('task_update', TASK, {'message': 'new'})),
        ('namespace/space', calls('metadef_namespace_get', 'space')),
        ('namespace/space', calls('metadef_object_get_all', 'space')),
        ('namespace/space', calls('metadef_namespace_update', space, {})),
        ('resource_type/type', calls('metadef_resource_type_get', 'type')),
    ]
    for key, request in lists + requests:
        cloud.sync()
        cloud.sleep(15)
        damage(paris.records, key, 'one bit')
        if (key, request) in lists:
            assert not request()
        else:
            with pytest.raises(RequestFailed, match='503.*cannot be read'):
                request()
        assert [*paris.status().unreadable] == [key]
        cloud.wait_for(lambda: not paris.status().unreadable, 15)
        request()


@pytest.mark.parametrize('kind', ['image', 'site', 'holding', 'placement'])
@pytest.mark.parametrize('how', ['one bit', 'a later version'])
def test_p9_a_record_of_any_kind_is_repaired(make_cloud, kind, how):
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    create_and_read(cloud, paris, b'data', rennes, geo_policy='replicas')
    cloud.sleep(30)
    records = list(paris.records.list(kind))
    assert records
    for record in records:
        damage(paris.records, record.key, how)
        assert not list(paris.records.get_keys([record.key]))
        assert UNREADABLE in check(paris)
        cloud.wait_for(lambda: UNREADABLE not in check(paris), 30)
        assert paris.records.get(kind, record.id)


def test_p9_a_report_outlasts_a_stopped_agent_and_a_partition(make_cloud):
    paris, _ = cloud = make_cloud('paris', 'rennes', audit_interval=0)
    image = create_and_read(cloud, paris, b'data')
    paris.stop()
    cloud.isolate(paris)
    damage(paris.records, f'image/{image}', 'one bit')
    assert paris.attempt('quarantine', 'list').output
    paris.start()
    cloud.sleep(60)
    assert UNREADABLE in check(paris)
    cloud.heal()
    cloud.wait_for(lambda: UNREADABLE not in check(paris), 30)
    assert paris.images.download(image) == b'data'


def test_p9_the_leader_repairs_what_another_node_has_seen(make_cloud):
    a, b, _ = cloud = make_cloud('paris/a', 'paris/b', 'rennes')
    image = create_and_read(cloud, a, b'data')
    cloud.sleep(30)
    damage(b.records, f'image/{image}', 'one bit')
    assert not b.images.list()
    assert UNREADABLE in check(a) and UNREADABLE in check(b)
    cloud.sleep(30)
    assert UNREADABLE not in check(a) + check(b) and b.images.list()


def test_p9_the_alert_ends_when_the_record_is_discarded(make_cloud):
    (paris,) = cloud = make_cloud('paris')
    image = paris.images.create()
    cloud.sleep(15)
    damage(paris.records, f'image/{image}', 'one bit')
    (entry,) = paris.run('quarantine', 'list')
    assert UNREADABLE in check(paris)
    paris.run('quarantine', 'discard', entry['id'])
    assert UNREADABLE not in check(paris)


def test_p9_a_corrupt_chunk_that_glance_api_has_read(make_cloud, rng):
    (paris,) = cloud = make_cloud('paris')
    image = paris.images.create(rng.randbytes(2 * MB))
    cloud.sleep(30)
    (path,) = paris.store.pack_files()
    flip(path, MB)
    with pytest.raises(RequestFailed, match='HTTP 503'):
        paris.images.download(image)
    cloud.wait_for(lambda: 'damaged data' in check(paris), 90)


@pytest.mark.real_servers
def test_p9_a_corrupt_record_in_a_real_glance_api(tmp_path):
    lab = labs.Lab(tmp_path)
    lab.workers = 1
    lab.up(['paris', 'rennes'], apis=['paris'])
    try:
        client = labs.Client(lab, 'paris')
        image = client.create(data=b'data')
        labs.geo_json(lab, 'rennes', 'sync')
        lab.kill('rennes', 'agent')
        (path,) = tmp_path.glob('paris/**/metadata.db')
        with contextlib.closing(sqlite3.connect(path)) as database, database:
            database.execute(
                "UPDATE entries SET value = x'00' WHERE key = ?",
                (f'image/{image}',),
            )
        for method, url in (
            ('GET', f'/v2/images/{image}'),
            ('GET', f'/v2/images/{image}/file'),
            ('GET', f'/v2/images/{image}/members'),
            ('GET', f'/v2/geo/images/{image}/replicas'),
            ('DELETE', f'/v2/images/{image}'),
        ):
            response = client.http.request(method, url)
            assert response.status_code == 503, (url, response.text)
            assert 'Retry-After' in response.headers
            assert 'cannot be read at site paris' in response.text
        status = labs.ask_agent(lab, 'paris', '/status')
        assert [*status['unreadable']] == [f'image/{image}']
        lab.start('rennes', 'agent')
        labs.wait(lambda: client.read(image).content == b'data', 120)
    finally:
        lab.down()
