# SPDX-License-Identifier: Apache-2.0
"""What agents see of images that are in Glance's own SQL database."""

import datetime
import uuid

import pytest

from glance_geo.core.images import location
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import policy
from glance_geo.db.backends import open_backend
from glance_geo.db.glance_sql.records import SQLRecords
from glance_geo.db.glance_sql.source import SQLSource
from tests.support import glance_database
from tests.support.glance_database import ADMIN, new_image

api = glance_database.api  # a fixture
connect = glance_database.connect  # a fixture
database = glance_database.database  # a fixture

MANIFEST = bytes(range(32))


@pytest.fixture
def log(database):
    engine = open_backend(database)
    yield SQLRecords(engine, 'rennes', SQLSource(database))
    engine.close()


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


def bits(log, image):
    return read_image_info(log.get('image', image))


def test_an_image_has_its_home_its_bits_and_its_policy(api, log):
    image = stored(
        api, visibility='public', properties={'geo_policy': 'everywhere'}
    )
    found = bits(log, image)
    assert found.home == 'paris' and found.ready and found.public
    assert found.manifests == [MANIFEST]
    assert policy.decide(found.properties, found.home, 'rennes').required
    assert [record.id for record in log.images_of(image)] == [image]
    for records_of in (log.list, log.list_strict):
        assert image in {record.id for record in records_of('image')}
    assert log.get('image', str(uuid.uuid4())) is None


def test_deletion_frees_bits_unless_it_is_delayed(api, log):
    image, delayed = stored(api), stored(api)
    api.image_destroy(ADMIN, image)
    assert bits(log, image).deleted and not bits(log, image).manifests
    api.image_update(ADMIN, delayed, {'status': 'pending_delete'})
    (its,) = api.image_get(ADMIN, delayed)['locations']
    api.image_location_delete(ADMIN, delayed, its['id'], 'pending_delete')
    found = bits(log, delayed)
    assert not found.deleted and found.manifests == [MANIFEST]


def test_a_follower_is_shown_each_change_once(api, log):
    def changed():
        nonlocal cursor
        vector = log.vector()
        found = {record.id for record in log.newer(cursor)}
        cursor = vector
        return found

    image, cursor = stored(api), {}
    assert image in changed()
    changed()
    assert changed() == set()
    api.image_update(ADMIN, image, {'name': 'other'})
    assert changed() == {image}
    assert changed() == set()
    api.image_destroy(ADMIN, image)
    assert changed() == {image}


def test_a_follower_that_fails_is_shown_it_again(api, log):
    cursor = log.vector()
    image = stored(api)
    for record in log.newer(cursor):
        if record.id == image:
            break
    assert image in {record.id for record in log.newer(cursor)}


def test_a_follower_hears_of_clocks_that_are_behind(api, log):
    list(log.newer({}))
    cursor, early = log.vector(), datetime.datetime(2020, 1, 1)
    image = stored(api, created_at=early, updated_at=early)
    list(log.newer(cursor))
    log._next_pass = 0  # minutes later
    late = stored(api, created_at=early, updated_at=early)
    found = {record.id for record in log.newer(cursor)}
    assert late in found and image not in found
    assert not list(log.newer(log.vector()))


def test_what_agents_write_is_beside(log):
    holding = dict.fromkeys(('image', 'site', 'node', 'manifest'), 'a')
    holding |= dict.fromkeys(('here', 'total', 'stored'), 1)
    log.update('holding', 'a.b', lambda record: {'holding': holding})
    assert log.get('holding', 'a.b').fields['holding']
    assert log.replicates and not log.has_change_feed
