# SPDX-License-Identifier: Apache-2.0
"""No writer can set the properties that are computed when an image is read."""

import json

import pytest
from glance.common import exception

from glance_geo.core.records.resolution import COMPUTED
from glance_geo.db import api
from tests.support.records.callers import ADMIN, caller
from tests.support.records.conflicts import merge_all

ID = '00000000-0000-4000-8000-000000000000'
OWNER = caller('one')


@pytest.fixture
def data_api():
    created = api.load('memory://', site='paris')
    created.image_create(
        OWNER,
        {
            'id': ID,
            'name': 'n',
            'status': 'queued',
            'owner': 'one',
            'visibility': 'public',
            'properties': {'os': 'linux'},
        },
    )
    return created


def properties(data_api, context=OWNER, id=ID):
    image = data_api.image_get(context, id)
    listed = next(
        row
        for row in data_api.image_get_all(context, {'deleted': False})
        if row['id'] == id
    )
    values = {
        p['name']: p['value'] for p in image['properties'] if not p['deleted']
    }
    assert values == {
        p['name']: p['value'] for p in listed['properties'] if not p['deleted']
    }
    return values


def create(data_api, name):
    data_api.image_create(
        OWNER,
        {
            'id': ID.replace('0000-4', '0001-4'),
            'status': 'queued',
            'owner': 'one',
            'properties': {name: 'forged'},
        },
    )


def update(data_api, name):
    data_api.image_update(OWNER, ID, {'properties': {name: 'forged'}})


def replace(data_api, name):
    data_api.image_update(
        OWNER,
        ID,
        {'properties': {'os': 'linux', name: 'forged'}},
        purge_props=True,
    )


def atomically(data_api, name):
    with pytest.raises(exception.ReservedProperty):
        data_api.image_set_property_atomic(ID, name, 'forged')


def exclusive(data_api, name):
    with pytest.raises(exception.ReservedProperty):
        data_api.image_property_create(
            OWNER, {'image_id': ID, 'name': name, 'value': 'forged'}
        )


def by_a_peer(data_api, name):
    """Store the field directly, like a peer that does not compute it."""
    other = api.load('memory://', site='rennes')
    merge_all(data_api, other)
    other.records.update(
        'image',
        ID,
        lambda present: {
            f'prop:{name}': {'value': 'forged', 'removed': False}
        },
    )
    data_api.records.merge(other.records.get('image', ID))
    assert f'prop:{name}' in data_api.records.get('image', ID).fields


@pytest.mark.parametrize(
    'write', [create, update, replace, atomically, exclusive, by_a_peer]
)
@pytest.mark.parametrize('name', COMPUTED)
def test_computed_properties_cannot_be_set(data_api, name, write):
    write(data_api, name)
    for image in data_api.records.list('image'):
        for context in (OWNER, ADMIN):
            assert name not in properties(data_api, context, image.id)
    for context in (OWNER, ADMIN, caller('two')):
        assert properties(data_api, context) == {'os': 'linux'}
    assert (
        data_api.image_get_all(ADMIN, {'deleted': False, name: 'forged'}) == []
    )
    assert (
        data_api.image_get_all(
            ADMIN, {'deleted': False, 'properties': {name: 'forged'}}
        )
        == []
    )


@pytest.mark.parametrize('name', COMPUTED)
def test_stored_computed_property_does_not_affect_conflicts(data_api, name):
    by_a_peer(data_api, name)
    other = api.load('memory://', site='rennes')
    merge_all(data_api, other)
    for side, value in ((data_api, 'a'), (other, 'b')):
        side.records.update(
            'image',
            ID,
            lambda present, value=value: {
                'name': value,
                f'prop:{name}': {'value': value, 'removed': False},
            },
        )
    data_api.records.merge(other.records.get('image', ID))
    shown = properties(data_api)
    assert list(json.loads(shown.pop('os_geo_conflicts'))) == ['name']
    assert shown == {'os': 'linux'}


def test_client_may_send_back_computed_properties(data_api):
    other = api.load('memory://', site='rennes')
    merge_all(data_api, other)
    data_api.image_update(OWNER, ID, {'name': 'a'})
    other.image_update(OWNER, ID, {'name': 'b'})
    data_api.records.merge(other.records.get('image', ID))
    before = properties(data_api)
    assert 'os_geo_conflicts' in before
    data_api.image_update(OWNER, ID, {'properties': before}, purge_props=True)
    assert properties(data_api) == before


def test_computed_properties_have_the_prefix_that_terraform_ignores():
    assert all(name.startswith('os_') for name in COMPUTED)
