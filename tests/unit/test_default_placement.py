# SPDX-License-Identifier: Apache-2.0
"""Images that do not say where they are to be go by the operator's lines, at
every site by the same."""

import pytest
import webob.exc
from oslo_config import cfg

from glance_geo.conf import placement_options, registration
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import defaults
from glance_geo.core.records import validation
from glance_geo.db import api
from glance_geo.db.calls.placement import PlacementSettings
from glance_geo.operations import trash
from glance_geo.operations.images import list_replicas
from tests.support import locations
from tests.support.callers import ADMIN
from tests.support.conflicts import ID, meet

LINES = (
    'image_type=snapshot geo_policy=local',
    'owner=two geo_policy=sites geo_sites=lyon,paris geo_zones=eu-*',
    'visibility=public geo_policy=replicas geo_replicas=3',
)


def load(site='paris', lines=LINES):
    return api.load(
        'memory://',
        site=site,
        placement_settings=PlacementSettings(
            [defaults.parse(line) for line in lines]
        ),
    )


@pytest.fixture
def paris():
    return load()


def create(data_api, context=ADMIN, properties=(), **values):
    data_api.image_create(
        context,
        {
            'id': ID,
            'status': 'queued',
            'owner': 'one',
            'properties': dict(properties),
            **values,
        },
    )


def bits(data_api):
    return read_image_info(data_api.records.get('image', ID))


def why(data_api, site):
    return decisions.decide(data_api.records, bits(data_api), site).reason


@pytest.mark.parametrize(
    'values, properties, placed',
    [
        ({}, {'image_type': 'snapshot'}, {'geo_policy': 'local'}),
        (
            {'visibility': 'public'},
            {},
            {'geo_policy': 'replicas', 'geo_replicas': '3'},
        ),
        (
            {'owner': 'two', 'visibility': 'public'},
            {},
            {
                'geo_policy': 'sites',
                'geo_sites': 'lyon,paris',
                'geo_zones': 'eu-*',
            },
        ),
        ({}, {'image_type': 'backup'}, {}),
    ],
    ids=['snapshot', 'public', 'the first that fits', 'none fits'],
)
def test_an_image_goes_by_the_first_line_that_fits(
    paris, values, properties, placed
):
    create(paris, properties=properties, **values)
    assert bits(paris).properties == {**properties, **placed}


def test_p4_all_sites_go_by_the_lines_of_the_site_that_made_the_image(paris):
    rennes = load('rennes', ['geo_policy=everywhere'])
    create(paris, properties={'image_type': 'snapshot'})
    meet(paris, rennes)
    for record in paris.records.everything():
        validation.check_record(record)
    assert bits(rennes) == bits(paris)
    for data_api in (paris, rennes):
        found = why(data_api, 'rennes')
        assert found == (
            'geo_policy=local: the image data stays at paris (geo_policy: '
            'default of site paris for image_type=snapshot)'
        )
    # Changes there don't bring the lines of that site.
    rennes.image_update(ADMIN, ID, {'name': 'new'})
    assert bits(rennes).properties['geo_policy'] == 'local'


def test_an_image_from_the_trash_stays_where_it_had_to(paris):
    rennes = load('rennes', [])
    locations.create(
        paris, locations.GEO, properties={'image_type': 'snapshot'}
    )
    meet(paris, rennes)
    paris.image_destroy(ADMIN, ID)
    rennes.image_update(ADMIN, ID, {'name': 'new'})
    meet(paris, rennes)

    made = trash.restore(rennes, ID, 7, is_local=lambda bits: True)
    assert read_image_info(made).properties['geo_policy'] == 'local'


def test_p9_operators_are_shown_where_a_placement_comes_from(paris):
    create(paris, visibility='public', properties={'geo_replicas': '2'})
    record = paris.records.get('image', ID)
    found = list_replicas(paris.records, record, ['paris', 'rennes'])
    assert {place.site: place.reason for place in found}['rennes'] == (
        'geo_policy=replicas: the replica sites have not been selected yet; '
        'downloaded to this site when it is read (geo_policy: default of '
        'site paris for visibility=public)'
    )


def test_what_an_image_says_itself_counts_and_is_not_taken_for_a_default(
    paris,
):
    create(paris, owner='two', properties={'geo_policy': 'everywhere'})
    assert bits(paris).properties == {
        'geo_policy': 'everywhere',
        'geo_sites': 'lyon,paris',
        'geo_zones': 'eu-*',
    }
    assert why(paris, 'rennes').endswith(
        '(geo_sites, geo_zones: default of site paris for owner=two)'
    )
    # Once it says nothing any more, the default counts.
    paris.image_update(ADMIN, ID, {'properties': {}}, purge_props=True)
    assert bits(paris).properties['geo_policy'] == 'sites'


def test_users_do_not_have_it_among_their_properties(paris):
    """Nova and Cinder would hand it on, and its owner may not set it."""
    create(paris, properties={'image_type': 'snapshot'})
    (row,) = paris.image_get(ADMIN, ID)['properties']
    assert row['name'] == 'image_type'


def test_an_image_that_is_made_public_gets_what_public_images_have(paris):
    create(paris, visibility='private')
    assert 'geo_policy' not in bits(paris).properties
    paris.image_update(ADMIN, ID, {'visibility': 'public'})
    assert bits(paris).properties['geo_policy'] == 'replicas'
    # A site without lines leaves it as it is.
    rennes = load('rennes', [])
    meet(paris, rennes)
    rennes.image_update(ADMIN, ID, {'visibility': 'private'})
    assert bits(rennes).properties['geo_policy'] == 'replicas'
    paris.image_update(ADMIN, ID, {'visibility': 'private'})
    assert 'geo_policy' not in bits(paris).properties


def test_a_location_that_no_other_site_may_read_by_default_can_go():
    here, everywhere = load(lines=['geo_policy=local']), load(lines=[])
    for data_api in (here, everywhere):
        locations.create(data_api, locations.GEO, locations.FILE)
    locations.remove(here, locations.GEO)
    assert locations.urls(here) == {locations.FILE}
    with pytest.raises(webob.exc.HTTPConflict):
        locations.remove(everywhere, locations.GEO)


@pytest.mark.parametrize(
    'line, wrong',
    [
        ('', 'must set at least one of geo_policy'),
        ('image_type=snapshot', 'must set at least one of geo_policy'),
        ('snapshot geo_policy=local', "'snapshot' in .* form NAME=VALUE"),
        ('geo_policy=', 'is not of the form NAME=VALUE'),
        ('geo_policy=everwhere', 'use one of on-demand'),
        ('geo_polcy=local', 'unknown property geo_polcy'),
        ('geo_policy=replicas geo_replicas=0', 'from 1 to 64'),
        ('geo_policy=local geo_policy=sites', 'appears twice'),
        (f'x={"y" * 200} geo_policy=local', 'at most 128 characters'),
    ],
)
def test_a_line_that_nobody_can_mean_is_refused(line, wrong):
    with pytest.raises(ValueError, match=wrong):
        defaults.parse(line)


def test_what_a_peer_says_is_a_default_sets_placement_alone(paris):
    create(paris, properties={'os': 'linux'})
    paris.records.update(
        'image',
        ID,
        lambda present: {
            defaults.FIELD: {'sets': {'name': 'x', 'geo_policy': 'local'}}
        },
    )
    validation.check_record(paris.records.get('image', ID))
    assert bits(paris).properties == {'os': 'linux', 'geo_policy': 'local'}


@pytest.mark.parametrize(
    'options, wrong',
    [
        ({'default_placement': ['geo_policy=x']}, 'geo_policy=x is unknown'),
        (
            {
                'default_placement': ['geo_policy=local'],
                'metadata_backend': 'sql',
            },
            'default_placement is set, and .* = sql cannot enforce it',
        ),
        (
            {'project_replica_quotas': {'one': 1}, 'metadata_backend': 'sql'},
            'project_replica_quota is set',
        ),
    ],
    ids=['a line', 'a line for SQL', 'a limit for SQL'],
)
def test_options_that_nobody_would_follow_are_refused(options, wrong):
    conf = cfg.ConfigOpts()
    registration.register(conf)
    conf([], default_config_files=[])
    placement_options.check(conf)
    for name, value in options.items():
        conf.set_override(name, value, 'glance_geo')
    with pytest.raises(errors.ConfigurationInvalid, match=wrong):
        placement_options.check(conf)


def test_limits_are_read_in_gib():
    conf = cfg.ConfigOpts()
    registration.register(conf)
    conf([], default_config_files=[])
    conf.set_override('project_replica_quota', 2, 'glance_geo')
    conf.set_override('project_replica_quotas', 'one:3,two:0', 'glance_geo')
    found = placement_options.replica_quotas(conf)
    assert [
        found.for_project(project) >> 30 for project in ('one', 'two', 'x')
    ] == [3, 0, 2]


@pytest.mark.parametrize(
    'planted', [5, 'x', {}, {'sets': 5}, {'sets': {'geo_policy': 5}}]
)
def test_what_no_site_writes_there_is_no_default(planted):
    """A malformed default in a stored record is ignored."""
    assert defaults.apply_default(planted, {'os': 'linux'}) == {'os': 'linux'}
    assert defaults.describe_origin(planted, {}) is None


@pytest.mark.parametrize('name', ['protected', 'os_hidden'])
@pytest.mark.parametrize('spelling', ['true', 'True'])
def test_a_default_matches_a_flag(name, spelling):
    site = load(lines=[f'{name}={spelling} geo_policy=local'])
    create(site, **{name: True})
    assert bits(site).properties['geo_policy'] == 'local'
    site.image_update(ADMIN, ID, {name: False})
    assert 'geo_policy' not in bits(site).properties


def test_a_default_matches_a_tag():
    site = load(lines=['tag=x geo_policy=local'])
    create(site)
    site.image_tag_set_all(ADMIN, ID, ['x', 'y'])
    assert bits(site).properties['geo_policy'] == 'local'
    site.image_tag_delete(ADMIN, ID, 'x')
    assert 'geo_policy' not in bits(site).properties
    site.image_tag_create(ADMIN, ID, 'x')
    assert bits(site).properties['geo_policy'] == 'local'


@pytest.mark.parametrize(
    'condition',
    [
        'status=active',
        'tags=x',
        'protected=yes',
        'visibility=all',
        'min_ram=a',
    ],
)
def test_a_condition_that_can_never_match_is_refused(condition):
    with pytest.raises(ValueError, match=condition[:3]):
        defaults.parse(f'{condition} geo_policy=local')
