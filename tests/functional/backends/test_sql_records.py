# SPDX-License-Identifier: Apache-2.0
"""The agents' view of images that are stored in Glance's own SQL database."""

import datetime
import uuid

import pytest

from glance_geo.core.images import location
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import policy
from glance_geo.db.backends import open_backend
from glance_geo.db.glance_sql.records import SQLRecords
from glance_geo.db.glance_sql.source import SQLSource
from tests.support.servers import glance_database
from tests.support.servers.glance_database import ADMIN, new_image

pytestmark = pytest.mark.real_servers

api = glance_database.api  # a fixture
connect = glance_database.connect  # a fixture
database = glance_database.database  # a fixture

MANIFEST = bytes(range(32))


@pytest.fixture
def log(database):
    backend = open_backend(database)
    yield SQLRecords(backend, 'rennes', SQLSource(database))
    backend.close()


def stored(api, **values):
    image = str(uuid.uuid4())
    url = location.issue('geo', image, MANIFEST, '0' * 16, 'k1', b'k' * 32).uri
    return new_image(
        api,
        id=image,
        status='active',
        size=10,
        locations=[
            {
                'url': url,
                'metadata': {'store': 'geo', 'site': 'paris'},
                'status': 'active',
            }
        ],
        **values,
    )


def image_info(log, image):
    return read_image_info(log.get('image', image))


def test_an_image_record_has_its_home_manifests_and_policy(api, log):
    image = stored(
        api, visibility='public', properties={'geo_policy': 'everywhere'}
    )
    info = image_info(log, image)
    assert info.home == 'paris' and info.ready and info.public
    assert info.manifests == [MANIFEST]
    assert policy.decide(info.properties, info.home, 'rennes').required
    assert [record.id for record in log.images_of(image)] == [image]
    for records_of in (log.list, log.list_strict):
        assert image in {record.id for record in records_of('image')}
    assert log.get('image', str(uuid.uuid4())) is None


def test_deletion_frees_image_data_unless_it_is_delayed(api, log):
    image, delayed = stored(api), stored(api)
    api.image_destroy(ADMIN, image)
    assert (
        image_info(log, image).deleted and not image_info(log, image).manifests
    )
    api.image_update(ADMIN, delayed, {'status': 'pending_delete'})
    (stored_location,) = api.image_get(ADMIN, delayed)['locations']
    api.image_location_delete(
        ADMIN, delayed, stored_location['id'], 'pending_delete'
    )
    info = image_info(log, delayed)
    assert not info.deleted and info.manifests == [MANIFEST]


def test_a_watcher_receives_each_change_once(api, log):
    def changed():
        nonlocal cursor
        vector = log.replication.vector()
        ids = {record.id for record in log.replication.newer(cursor)}
        cursor = vector
        return ids

    image, cursor = stored(api), {}
    assert image in changed()
    changed()
    assert changed() == set()
    api.image_update(ADMIN, image, {'name': 'other'})
    assert changed() == {image}
    assert changed() == set()
    api.image_destroy(ADMIN, image)
    assert changed() == {image}


def test_a_watcher_that_fails_receives_the_change_again(api, log):
    cursor = log.replication.vector()
    image = stored(api)
    for record in log.replication.newer(cursor):
        if record.id == image:
            break
    assert image in {record.id for record in log.replication.newer(cursor)}


def test_a_watcher_receives_changes_with_old_timestamps(api, log):
    list(log.replication.newer({}))
    cursor, early = log.replication.vector(), datetime.datetime(2020, 1, 1)
    image = stored(api, created_at=early, updated_at=early)
    list(log.replication.newer(cursor))
    log.replication._next_pass = 0  # minutes later
    late = stored(api, created_at=early, updated_at=early)
    ids = {record.id for record in log.replication.newer(cursor)}
    assert late in ids and image not in ids
    assert not list(log.replication.newer(log.replication.vector()))


def test_agent_records_are_stored_beside_glances_tables(log):
    report = dict.fromkeys(('image', 'site', 'node', 'manifest'), 'a')
    report |= dict.fromkeys(('here', 'total', 'stored'), 1)
    log.update('holding', 'a.b', lambda record: {'holding': report})
    assert log.get('holding', 'a.b').fields['holding']
    assert log.replicates and not log.has_change_feed
