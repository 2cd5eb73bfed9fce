# SPDX-License-Identifier: Apache-2.0
"""What Glance notes of its work at one site means nothing at another."""

import pytest
from glance.common import exception
from glance.db.sqlalchemy import models

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records import validation
from glance_geo.core.records.record import Record, Sibling
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from glance_geo.db.glance_sql import row_fields
from glance_geo.replication.sync import home
from tests.support.callers import ADMIN
from tests.support.conflicts import ID, meet
from tests.support.locations import FILE, GEO, create, location, urls

LOCK, HOST = 'os_glance_import_task', 'os_glance_stage_host'


@pytest.fixture
def sites():
    made = [api.load('memory://', site=name) for name in ('paris', 'rennes')]
    yield made
    for data_api in made:
        data_api.close()


def properties(data_api):
    return {
        prop['name']: prop['value']
        for prop in data_api.image_get(ADMIN, ID)['properties']
        if not prop['deleted']
    }


def test_each_site_has_its_own(sites):
    paris, rennes = sites
    create(paris, GEO, properties={'os': 'debian'})
    meet(*sites)
    for data_api in sites:
        name = data_api.records.site
        data_api.image_set_property_atomic(ID, LOCK, name)
        data_api.image_update(
            ADMIN,
            ID,
            {'properties': {'os': 'debian', HOST: f'http://{name}'}},
            purge_props=True,
            atomic_props={LOCK},
        )
    meet(*sites)
    for data_api in sites:
        name = data_api.records.site
        assert properties(data_api) == {
            'os': 'debian',
            LOCK: name,
            HOST: f'http://{name}',
        }
        (found,) = data_api.image_get_all(ADMIN, {HOST: f'http://{name}'})
        assert found['id'] == ID
        assert not data_api.image_get_all(ADMIN, {HOST: 'http://other'})
    # Who saves an image takes no other site's notes away.
    paris.image_update(ADMIN, ID, {'properties': {}}, purge_props=True)
    meet(*sites)
    assert set(properties(rennes)) == {LOCK, HOST}


def test_the_site_that_takes_glances_database_over_has_its_notes(sites):
    """Without the host nobody finds what is staged there."""
    row = {column.name: None for column in models.Image.__table__.columns}
    notes = [{'name': HOST, 'value': 'http://paris'}]
    fields = row_fields.image(
        {**row, 'id': ID, 'status': 'uploading', 'visibility': 'private'},
        'paris',
        notes,
        *([], [], []),
    )
    sites[0].records.create('image', ID, lambda present: fields)
    meet(*sites)
    assert [properties(data_api) for data_api in sites] == [
        {HOST: 'http://paris'},
        {},
    ]


def test_p7_no_site_names_a_host_for_another(sites):
    """To which its Glance would send its users' tokens."""
    paris, rennes = sites
    create(paris, GEO)
    paris.image_update(ADMIN, ID, {'properties': {HOST: 'http://paris'}})
    validation.check_record(paris.records.get('image', ID))
    forged = Record(
        'image',
        ID,
        paris.records.get('image', ID).creation,
        {'rennes/1': 1},
        {
            f'own:{HOST}@paris': {
                ('rennes/1', 1): Sibling(
                    1, {'value': 'http://evil', 'removed': False}
                )
            }
        },
    )
    with pytest.raises(errors.RecordInvalid, match='only site paris'):
        validation.check_record(forged)


def test_what_is_staged_at_one_site_is_imported_there(sites):
    paris, rennes = sites
    create(paris, status='queued')
    paris.image_update(ADMIN, ID, {'status': 'uploading'}, from_state='queued')
    meet(*sites)
    with pytest.raises(
        exception.InvalidImageStatusTransition, match='at site paris'
    ):
        rennes.image_set_property_atomic(ID, LOCK, 't')
    paris.image_set_property_atomic(ID, LOCK, 't')


def test_an_image_that_an_import_has_locked_is_not_handed_over(sites):
    paris, _ = sites
    create(paris, status='queued')
    paris.image_set_property_atomic(ID, LOCK, 't')
    with pytest.raises(errors.PeerRefused, match='has already started'):
        home.hand_over(paris.records, 'paris', ID, 'rennes')
    paris.image_delete_property_atomic(ID, LOCK, 't')
    home.hand_over(paris.records, 'paris', ID, 'rennes')


def test_others_see_no_location_before_the_image_has_its_bits(sites):
    """If another store fails, the import takes it back."""
    paris, rennes = sites
    create(paris, status='importing')
    for each in (location(GEO), location('pending://file', 'pending')):
        paris.image_location_add(ADMIN, ID, each)
    meet(*sites)
    assert urls(paris) == {GEO, 'pending://file'}
    assert urls(rennes) == set()
    paris.image_update(ADMIN, ID, {'status': 'active'})
    meet(*sites)
    assert urls(rennes) == {GEO}


def delete(data_api):
    data_api.image_update(ADMIN, ID, {'status': 'deleted'}, purge_props=True)
    data_api.image_destroy(ADMIN, ID)


@pytest.mark.parametrize('status', ['active', 'importing'])
def test_what_an_import_notes_keeps_no_deleted_image_in_the_trash(
    sites, status
):
    paris, rennes = sites
    create(paris, GEO, status=status)
    paris.image_set_property_atomic(ID, LOCK, 't')
    meet(*sites)
    delete(rennes)
    if status == 'active':
        paris.image_delete_property_atomic(ID, LOCK, 't')  # it is over
    else:
        paris.image_location_add(ADMIN, ID, location(FILE))
    meet(*sites)
    for data_api in sites:
        record = data_api.records.get('image', ID)
        assert resolved_values(record)['deletion']['deleted']
        assert read_image_info(record, 0).deleted
