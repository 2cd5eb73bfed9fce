# SPDX-License-Identifier: Apache-2.0
"""The rules for the properties geo_lazy_boot and geo_boot_profile."""

import pytest
import webob.exc

from glance_geo.core import errors
from glance_geo.core.placement import defaults
from glance_geo.core.placement.lazy_boot import (
    MARK,
    MAX_PROFILE_LENGTH,
    PROFILE,
)
from glance_geo.core.records import resolution, validation
from glance_geo.core.records.record import Record, write
from glance_geo.db import api
from tests.support.records.callers import ADMIN, caller
from tests.support.records.signed_sites import DELETION, SignedStores, prop

LONGEST = 'x' * MAX_PROFILE_LENGTH
FIELD = f'prop:{PROFILE}'


@pytest.fixture
def paris():
    return api.load('memory://', site='paris')


def create(data_api, properties, context=ADMIN):
    """Create an image; return its properties as Nova keeps them."""
    values = {'status': 'queued', 'owner': context.owner}
    image = data_api.image_create(context, values | {'properties': properties})
    return {row['name']: row['value'][:255] for row in image['properties']}


@pytest.mark.parametrize(
    'properties', [{MARK: 'True'}, {PROFILE: f'{LONGEST}x'}, {PROFILE: 'é'}]
)
def test_invalid_values_are_rejected(paris, properties):
    with pytest.raises(webob.exc.HTTPBadRequest, match='must'):
        create(paris, properties)


def test_a_peer_cannot_send_an_oversized_profile():
    changes = {FIELD: prop(f'{LONGEST}x')}
    record = write(Record('image', 'id'), 'paris', 1, changes, 1)
    assert validation.invalid_fields(record) == [FIELD]


@pytest.mark.parametrize('context', [ADMIN, caller('two')])
def test_snapshots_inherit_neither_property(paris, context):
    boot = {MARK: 'true', PROFILE: LONGEST}
    assert create(paris, create(paris, boot), context) == {}
    # Nova names the base image, even if the computed property is hidden.
    nova = {'base_image_ref': ''}
    assert create(paris, boot | nova, context) == nova


def test_placement_ignores_the_properties(paris):
    placed = create(paris, {'geo_policy': 'local'})
    marked = create(paris, {'geo_policy': 'local', MARK: 'true', PROFILE: 'a'})
    assert placed.items() < marked.items()
    with pytest.raises(ValueError, match='set it on each image'):
        defaults.parse(f'geo_policy=local {MARK}=true')


@pytest.mark.parametrize('other', [{FIELD: prop('b')}, {'deletion': DELETION}])
def test_p4_a_concurrent_profile_is_no_conflict(tmp_path, other):
    sites = SignedStores(tmp_path, ('paris', 'lille'))
    image = sites.create('paris')
    sites.sync()
    if 'deletion' in other:
        seen = dict(sites['lille'].get('image', image).context)
        other = {'deletion': DELETION | {'seen': seen}}
    sites.write('paris', image, {FIELD: prop('a')})
    sites.write('lille', image, other)
    sites.converge()
    record = sites['paris'].get('image', image)
    assert not resolution.conflicts(record)
    assert resolution.conflicting_deletion_time(record) is None


def test_p10_an_edge_site_profiles_only_images_that_it_may_change(tmp_path):
    sites = SignedStores(tmp_path, ('paris', 'rennes'))
    own, foreign = (
        sites.create(site, {'protected': True}) for site in ('rennes', 'paris')
    )
    sites.sync()
    sites.write('rennes', own, {FIELD: prop('a')})
    with pytest.raises(errors.GeoError, match='is protected'):
        sites.write('rennes', foreign, {FIELD: prop('a')})
    sites.converge()
