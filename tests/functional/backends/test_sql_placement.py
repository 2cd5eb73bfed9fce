# SPDX-License-Identifier: Apache-2.0
"""Placement rules apply to writes through Glance's own SQL data API."""

import contextvars
from unittest import mock

import pytest
import sqlalchemy as sa
import webob.exc
from glance.api import policy
from glance.context import RequestContext
from glance.db import ImageRepo
from glance.domain import ImageFactory
from oslo_config import cfg

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import defaults
from glance_geo.core.records import validation
from glance_geo.db.backends import open_backend
from glance_geo.db.calls.placement import ImagePlacement
from glance_geo.db.glance_sql.placement import PlacementAPI
from glance_geo.db.glance_sql.records import SQLRecords
from glance_geo.db.glance_sql.source import SQLSource
from glance_geo.db.records.record_store import RecordStore
from tests.support.servers import glance_database
from tests.support.servers.glance_database import ADMIN, new_image

pytestmark = pytest.mark.real_servers

api = glance_database.api  # a fixture
connect = glance_database.connect  # a fixture
database = glance_database.database  # a fixture

RULES = (
    'image_type=snapshot geo_policy=local',
    'tag=gold geo_policy=everywhere',
    'visibility=public geo_policy=replicas geo_replicas=3',
)


@pytest.fixture
def records(database):
    backend, source = open_backend(database), SQLSource(database)
    store = SQLRecords(backend, 'paris', source)
    store.update('site', 'rennes', lambda present: {'zone': 'west'})
    yield store
    source.close()
    backend.close()


@pytest.fixture
def start(api, records):
    """Return a function that gives the data API of a new process."""

    def new_process(rules=RULES):
        default_placement = [defaults.parse(rule) for rule in rules]
        placement = ImagePlacement(records, default_placement)
        return PlacementAPI(api, 'paris', lambda: placement)

    return new_process


@pytest.fixture
def paris(start):
    return start()


@pytest.fixture
def reader(tmp_path):
    """A user of the project without the role that placement requires."""
    (tmp_path / 'policy.yaml').touch()
    with mock.patch.object(cfg.CONF, 'find_file', return_value=None):
        enforcer = policy.Enforcer()
        enforcer.policy_path = str(tmp_path / 'policy.yaml')
        yield RequestContext(
            project_id='t',
            roles=['reader'],
            policy_enforcer=enforcer,
            overwrite=False,
        )


def info(records, image):
    return read_image_info(records.get('image', image))


def edit(data_api, image_id, **attributes):
    """Change an image as Glance does: read it, then save every value."""
    repository = ImageRepo(ADMIN, data_api)
    image = repository.get(image_id)
    for name, value in attributes.items():
        setattr(image, name, value)
    repository.save(image)


def upload(data_api, image, size):
    location = {
        'url': 'http://x/y',
        'metadata': {'site': 'paris'},
        'status': 'active',
    }
    data_api.image_update(
        ADMIN,
        image,
        {'status': 'active', 'size': size, 'locations': [location]},
    )


def test_the_default_follows_attributes_and_tags(paris, start, records):
    image = new_image(paris)
    assert info(records, image).properties == {}
    edit(paris, image, visibility='public')
    assert info(records, image).properties['geo_policy'] == 'replicas'
    edit(paris, image, tags={'gold'})
    assert info(records, image).properties == {'geo_policy': 'everywhere'}
    # A site without rules keeps the stored default.
    edit(start(rules=()), image, name='renamed')
    assert info(records, image).properties == {'geo_policy': 'everywhere'}
    edit(paris, image, tags=set(), visibility='private')
    assert info(records, image).properties == {}


def test_a_snapshot_inherits_only_the_zones(paris, records):
    placement = {'geo_policy': 'everywhere', 'geo_zones': 'paris'}
    base = paris.image_get(ADMIN, new_image(paris, properties=placement))
    copied = {row['name']: row['value'] for row in base['properties']}
    snapshot = new_image(paris, properties=copied)
    assert info(records, snapshot).properties == {'geo_zones': 'paris'}


def test_users_neither_see_nor_set_the_stored_default(paris, records):
    forged = {
        'os_glance_geo_placement_default': '{}',
        'os_glance_geo_home': '"x"',
    }
    image = new_image(paris, properties={'image_type': 'snapshot', **forged})
    updated = paris.image_update(ADMIN, image, {'properties': forged})
    (listed,) = paris.image_get_all(ADMIN, filters={'id': image})
    for row in (updated, listed, paris.image_get(ADMIN, image)):
        assert [entry['name'] for entry in row['properties']] == ['image_type']
    assert info(records, image).properties['geo_policy'] == 'local'
    assert info(records, image).home is None


@pytest.mark.parametrize(
    'properties',
    [
        {'geo_policy': 'everwhere'},
        {'geo_polcy': 'local'},
        {'geo_policy': 'sites', 'geo_sites': 'atlantis'},
    ],
    ids=['value', 'name', 'site'],
)
def test_invalid_properties_are_rejected(paris, records, properties):
    with pytest.raises(webob.exc.HTTPBadRequest):
        new_image(paris, properties=properties)
    image = new_image(paris)
    with pytest.raises(webob.exc.HTTPBadRequest):
        paris.image_update(ADMIN, image, {'properties': properties})
    assert info(records, image).properties == {}


def test_a_change_of_placement_needs_the_right(paris, records, reader):
    image = new_image(paris, properties={'geo_policy': 'local'})
    for properties in ({'geo_policy': 'everywhere'}, {}):
        with pytest.raises(webob.exc.HTTPForbidden, match='set_placement'):
            paris.image_update(
                reader, image, {'properties': properties}, purge_props=True
            )
    unchanged = {'geo_policy': 'local', 'os': 'linux'}
    paris.image_update(reader, image, {'properties': unchanged}, True)
    assert info(records, image).properties == unchanged


def test_a_slow_request_keeps_a_concurrent_change_of_placement(
    paris, records, reader
):
    image = new_image(paris, properties={'geo_policy': 'everywhere'})
    repository = ImageRepo(reader, paris)
    outdated = repository.get(image)
    narrowed = {'geo_policy': 'local', 'geo_zones': 'paris'}
    paris.image_update(ADMIN, image, {'properties': narrowed})
    for _ in range(2):
        repository.save(outdated)
        assert info(records, image).properties == narrowed


def _upload(image):
    image.status = 'saving'
    image.size, image.checksum = 1, 'a' * 32
    image.locations = [{'url': 'geo://a', 'metadata': {}, 'status': 'active'}]
    image.status = 'active'


CHANGES = {
    'upload': _upload,
    'rename': lambda image: setattr(image, 'name', 'new'),
    'set': lambda image: image.extra_properties.update(new='x'),
    'unset': lambda image: image.extra_properties.pop('old'),
    'tag': lambda image: image.tags.add('new'),
    'untag': lambda image: image.tags.remove('old'),
}


@pytest.mark.parametrize('slow', CHANGES)
def test_p1_a_slow_request_undoes_no_other_change(api, paris, slow):
    """All other requests run between the slow one's read and its writes."""
    repository = ImageRepo(ADMIN, paris)
    image_id = new_image(
        paris,
        disk_format='raw',
        container_format='bare',
        properties={'old': 'x'},
    )
    paris.image_tag_set_all(ADMIN, image_id, ['old'])

    def run(name):
        image = repository.get(image_id)
        CHANGES[name](image)
        repository.save(image)

    def update_late(*arguments, **options):
        api.image_update = update
        for other in CHANGES.keys() - {slow}:
            contextvars.copy_context().run(run, other)
        return update(*arguments, **options)

    update, api.image_update = api.image_update, update_late
    run(slow)
    image = repository.get(image_id)
    assert (image.status, image.size, image.name) == ('active', 1, 'new')
    assert [location['url'] for location in image.locations] == ['geo://a']
    assert {'old', 'new'} & image.extra_properties.keys() == {'new'}
    assert image.tags == {'new'}


@pytest.mark.parametrize(
    'own, after',
    [
        ([], 'image_create'),
        (['own'], 'image_create'),
        (['own'], 'image_tag_get_all'),
        (['own', 'other'], 'image_tag_get_all'),
    ],
    ids=str,
)
def test_p1_a_slow_creation_keeps_the_tag_of_another_request(
    api, paris, own, after
):
    """Glance stores a new image first, and its tags in a later call."""
    repository = ImageRepo(ADMIN, paris)
    image = ImageFactory().new_image(owner='t', tags=own)
    call = getattr(api, after)

    def call_then_tag(*arguments, **options):
        setattr(api, after, call)
        result = call(*arguments, **options)
        api.image_tag_create(ADMIN, image.image_id, 'other')
        return result

    setattr(api, after, call_then_tag)
    repository.add(image)
    # Glance cannot remove a tag that is stored twice.
    stored = api.image_tag_get_all(ADMIN, image.image_id)
    assert sorted(stored) == sorted({*own, 'other'})


def test_a_tag_that_two_requests_add_can_be_removed(api, paris):
    repository = ImageRepo(ADMIN, paris)
    image = repository.get(new_image(paris))
    image.tags.add('new')

    def read_before_the_other_request(context, image_id):
        api.image_tag_set_all(context, image_id, ['new'])
        return []

    with mock.patch.object(
        api, 'image_tag_get_all', read_before_the_other_request
    ):
        repository.save(image)
    image.tags.remove('new')
    repository.save(image)
    assert not repository.get(image.image_id).tags


def test_a_reserved_property_of_another_release_is_hidden(api, paris, records):
    properties = {'geo_policy': 'everywhere', 'os_glance_geo_unknown': '"x"'}
    image = new_image(api, properties=properties)
    shown = paris.image_get(ADMIN, image)['properties']
    assert 'os_glance_geo_unknown' not in [row['name'] for row in shown]
    assert info(records, image).properties == {'geo_policy': 'everywhere'}


def test_a_home_that_a_drain_moved_survives_later_saves(paris, records):
    image = new_image(paris)
    upload(paris, image, 1)
    assert info(records, image).home == 'paris'
    for site in ('rennes', 'nantes'):
        records.update('image', image, lambda present, to=site: {'home': to})
        edit(paris, image, name=site)
        assert info(records, image).home == site
    with pytest.raises(errors.ConfigurationInvalid, match='only Glance'):
        records.update('image', image, lambda present: {'name': 'x'})


def test_a_migration_keeps_the_default(paris, database):
    image = new_image(paris, properties={'image_type': 'snapshot'})
    source = SQLSource(database)
    (fields,) = (row[2] for row in source.records('lyon') if row[1] == image)
    source.close()
    target = RecordStore(open_backend('memory://'), 'lyon')
    validation.check_record(target.create('image', image, lambda _: fields))
    assert info(target, image).properties == {
        'image_type': 'snapshot',
        'geo_policy': 'local',
    }


def test_a_database_that_is_down_at_the_first_write_is_503(api, database):
    """ConfigurationInvalid would also skip the store's check of geo_zones."""
    down = sa.make_url(database).set(port=1).render_as_string(False)
    with pytest.raises(webob.exc.HTTPServiceUnavailable):
        new_image(PlacementAPI(api, 'paris', lambda: open_backend(down)))
