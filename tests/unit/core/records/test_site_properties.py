# SPDX-License-Identifier: Apache-2.0
"""The properties in which Glance tracks an import are local to each site."""

import pytest
from glance.common import exception
from glance.db.sqlalchemy import models

from glance_geo.core import errors
from glance_geo.core.records import validation
from glance_geo.core.records.record import Record, Sibling
from glance_geo.core.records.resolution import (
    conflicting_deletion_time,
    resolved_values,
)
from glance_geo.db.glance_sql import row_fields
from glance_geo.replication.placement import home
from tests.support.records import conflicts
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID, merge_all
from tests.support.records.locations import FILE, GEO, create, location, urls

LOCK = 'os_glance_import_task'
HOST = 'os_glance_stage_host'


sites = conflicts.sites  # a fixture


def properties(data_api):
    return {
        prop['name']: prop['value']
        for prop in data_api.image_get(ADMIN, ID)['properties']
        if not prop['deleted']
    }


def test_each_site_has_its_own_import_properties(sites):
    paris, rennes = sites
    create(paris, GEO, properties={'os': 'debian'})
    merge_all(*sites)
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
    merge_all(*sites)
    for data_api in sites:
        name = data_api.records.site
        assert properties(data_api) == {
            'os': 'debian',
            LOCK: name,
            HOST: f'http://{name}',
        }
        (listed,) = data_api.image_get_all(ADMIN, {HOST: f'http://{name}'})
        assert listed['id'] == ID
        assert not data_api.image_get_all(ADMIN, {HOST: 'http://other'})
    # Saving an image does not remove the properties of another site.
    paris.image_update(ADMIN, ID, {'properties': {}}, purge_props=True)
    merge_all(*sites)
    assert set(properties(rennes)) == {LOCK, HOST}


def test_migrating_site_keeps_the_import_properties(sites):
    """Without the host, the staged data could not be found."""
    row = {column.name: None for column in models.Image.__table__.columns}
    stored_properties = [{'name': HOST, 'value': 'http://paris'}]
    fields = row_fields.image(
        {**row, 'id': ID, 'status': 'uploading', 'visibility': 'private'},
        'paris',
        stored_properties,
        *([], [], []),
    )
    sites[0].records.create('image', ID, lambda present: fields)
    merge_all(*sites)
    assert [properties(data_api) for data_api in sites] == [
        {HOST: 'http://paris'},
        {},
    ]


def test_p7_no_site_names_a_host_for_another(sites):
    """Otherwise Glance would send the tokens of its users to that host."""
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


def test_staged_image_is_imported_only_at_its_site(sites):
    paris, rennes = sites
    create(paris, status='queued')
    paris.image_update(ADMIN, ID, {'status': 'uploading'}, from_state='queued')
    merge_all(*sites)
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


def test_location_is_hidden_from_other_sites_until_the_image_is_active(sites):
    """If another store fails, the import removes the location again."""
    paris, rennes = sites
    create(paris, status='importing')
    for row in (location(GEO), location('pending://file', 'pending')):
        paris.image_location_add(ADMIN, ID, row)
    merge_all(*sites)
    assert urls(paris) == {GEO, 'pending://file'}
    assert urls(rennes) == set()
    paris.image_update(ADMIN, ID, {'status': 'active'})
    merge_all(*sites)
    assert urls(rennes) == {GEO}


def delete(data_api):
    data_api.image_update(ADMIN, ID, {'status': 'deleted'}, purge_props=True)
    data_api.image_destroy(ADMIN, ID)


@pytest.mark.parametrize('status', ['active', 'importing'])
def test_import_properties_do_not_conflict_with_a_deletion(sites, status):
    paris, rennes = sites
    create(paris, GEO, status=status)
    paris.image_set_property_atomic(ID, LOCK, 't')
    merge_all(*sites)
    delete(rennes)
    if status == 'active':
        paris.image_delete_property_atomic(ID, LOCK, 't')  # it has ended
    else:
        paris.image_location_add(ADMIN, ID, location(FILE))
    merge_all(*sites)
    for data_api in sites:
        record = data_api.records.get('image', ID)
        assert resolved_values(record)['deletion']['deleted']
        assert conflicting_deletion_time(record) is None
