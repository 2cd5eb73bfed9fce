# SPDX-License-Identifier: Apache-2.0
"""``geo_materialize`` with a real Ceph cluster and Nova's RBD code.

Images are uploaded at paris. Only rennes has Ceph.
"""

import os
import uuid

import pytest

from tests.functional.consumers.test_nova import PYTHON, result, start
from tests.support.servers.ceph import Ceph
from tests.support.sites.labs import Lab, geo_json, purge, wait

pytestmark = [
    pytest.mark.real_servers,
    pytest.mark.long,
    pytest.mark.skipif(not PYTHON.exists(), reason='needs "tox -e nova"'),
]

SITES = ('paris', 'rennes')
SECONDS = 600
"""Covers several retries of the agent."""
SETTINGS = """
[DEFAULT]
enabled_backends = geo:geo,ceph:rbd
{locations} = true
[glance_geo]
geo_materialize = ceph
[ceph]
weight = {weight}
rbd_store_ceph_conf = {conf}
rbd_store_user = glance
rados_connect_timeout = 10
[keystone_authtoken]
auth_type = admin_token
endpoint = http://127.0.0.1
token = glance:service:admin
"""


@pytest.fixture(scope='module')
def ceph(tmp_path_factory):
    cluster = Ceph(tmp_path_factory.mktemp('ceph'))
    try:
        cluster.start()
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv('PYTHONPATH', str(cluster.modules), os.pathsep)
            yield cluster
    finally:
        cluster.stop()


@pytest.fixture(
    scope='module',
    params=[('show_multiple_locations', 0), ('show_image_direct_url', 1)],
    ids=['geo-first', 'ceph-first'],
)
def lab(ceph, tmp_path_factory, request):
    locations, weight = request.param
    lab = Lab(tmp_path_factory.mktemp('sites') / 'lab')
    lab.workers = 1
    # Only a core site may remove the geo location of an image.
    lab.up(SITES, apis=['paris'], cores=SITES)
    try:
        with open(lab.directory / 'rennes/etc/glance-api.conf', 'a') as file:
            file.write(
                SETTINGS.format(
                    locations=locations, weight=weight, conf=ceph.conf
                )
            )
        lab.kill('rennes', 'agent')
        lab.start('rennes', 'glance-api')
        lab.start('rennes', 'agent')
        yield lab
    finally:
        lab.down()


@pytest.fixture
def data(rng):
    return rng.randbytes(3 * 2**20)


def upload(client, data, policy='everywhere', **values):
    return client.create(data=data, geo_policy=policy, **values)


def wait_for_copy(rennes, image):
    wait(lambda: rennes.stores(image) == {'geo', 'ceph'}, SECONDS)
    wait(lambda: 'os_glance_import_task' not in rennes.show(image), SECONDS)
    return image


def wait_for_failure(lab, field, image, text):
    def message():
        return geo_json(lab, 'rennes', 'status')[field].get(image, '')

    assert text in wait(message, SECONDS)


def clone(lab, ceph, image):
    """Create a server's disk with Nova; return its RBD name."""
    endpoint = lab.sites['rennes']['endpoint']
    return result(start('nova', 'clone', endpoint, image, ceph.conf))


def wait_for_removal(ceph, image):
    wait(lambda: image not in ceph.rbd('ls', 'images'), SECONDS)
    assert not ceph.rbd('trash', 'ls', 'images')


def test_nova_clones_an_image_of_another_site(lab, ceph, paris, rennes, data):
    image = wait_for_copy(rennes, upload(paris, data))
    (snapshot,) = ceph.rbd('snap', 'ls', f'images/{image}')
    assert snapshot['protected'] == 'true'
    assert paris.stores(image) == {'geo'}
    disk = clone(lab, ceph, image)
    assert ceph.rbd('info', disk)['parent']['image'] == image
    assert rennes.read(image).content == data
    assert rennes.read(image, Range='bytes=5-9').content == data[5:10]

    # paris cannot know of the clone, so rennes must keep its parent.
    assert paris.delete(image).status_code == 204
    purge(lab, 'paris', image)
    wait_for_failure(lab, 'not_freed', image, 'in use')
    assert ceph.run('rbd', 'export', disk, '-') == data
    ceph.run('rbd', 'rm', disk)
    wait_for_removal(ceph, image)
    wait(lambda: not geo_json(lab, 'rennes', 'status')['not_freed'])


@pytest.mark.parametrize('policy', ['everywhere', 'local'])
def test_p8_a_refused_deletion_loses_nothing(lab, ceph, rennes, data, policy):
    image = wait_for_copy(rennes, upload(rennes, data, policy))
    disk = clone(lab, ceph, image)
    response = rennes.delete(image)
    assert response.status_code == 409 and 'in use' in response.text
    assert rennes.stores(image) == {'geo', 'ceph'}
    assert rennes.read(image).content == data
    ceph.run('rbd', 'rm', disk)
    assert rennes.delete(image).status_code == 204
    wait_for_removal(ceph, image)


def test_p9_a_full_pool_delays_the_copy(lab, ceph, paris, rennes, data):
    quota = ('ceph', 'osd', 'pool', 'set-quota', 'images', 'max_objects')
    ceph.run(*quota, '1')
    try:
        wait(lambda: b'POOL_FULL' in ceph.run('ceph', 'health', 'detail'), 120)
        image = upload(paris, data)
        wait_for_failure(lab, 'not_materialized', image, 'pool images is full')
        assert rennes.read(image).content == data
    finally:
        ceph.run(*quota, '0')
    wait_for_copy(rennes, image)
    assert not geo_json(lab, 'rennes', 'status')['not_materialized']


def test_p9_an_outage_delays_copies_and_deletions(
    lab, ceph, paris, rennes, data
):
    remote, local = (
        wait_for_copy(rennes, upload(paris, data)) for _ in range(2)
    )
    ceph.pause()
    try:
        image = upload(paris, data)
        assert rennes.read(remote).content == data
        for client, deleted in (paris, remote), (rennes, local):
            assert client.delete(deleted).status_code == 204
            purge(lab, 'paris', deleted)
            wait_for_failure(lab, 'not_freed', deleted, 'timed out')
        wait_for_failure(lab, 'not_materialized', image, 'timed out')
        assert rennes.read(image).content == data
    finally:
        ceph.resume()
    wait_for_copy(rennes, image)
    for deleted in remote, local:
        wait_for_removal(ceph, deleted)


def test_p1_only_an_unfinished_copy_is_replaced(
    lab, ceph, paris, rennes, data
):
    """Glance creates the RBD image first, and its snapshot last."""
    unfinished, finished = str(uuid.uuid4()), str(uuid.uuid4())
    for image in unfinished, finished:
        ceph.run('rbd', 'create', '--size', '1', f'images/{image}')
    ceph.run('rbd', 'snap', 'create', f'images/{finished}@snap')
    for image in unfinished, finished:
        upload(paris, data, id=image)
    wait_for_copy(rennes, unfinished)
    assert ceph.run('rbd', 'export', f'images/{unfinished}@snap', '-') == data
    wait_for_failure(lab, 'not_materialized', finished, 'already has')
    assert ceph.rbd('snap', 'ls', f'images/{finished}')
    assert paris.delete(finished).status_code == 204
