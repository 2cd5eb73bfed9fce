# SPDX-License-Identifier: Apache-2.0
"""Images without placement properties follow the operator's default placement
rules, with the same result at every site.
"""

import pytest
import webob.exc
from oslo_config import cfg

from glance_geo.assembly import glance
from glance_geo.conf import registration
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import defaults
from glance_geo.core.records import validation
from glance_geo.db import api
from glance_geo.operations import trash
from glance_geo.operations.images import list_replicas
from tests.support.records import locations
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID, merge_all

LINES = (
    'image_type=snapshot geo_policy=local',
    'owner=two geo_policy=sites geo_sites=lyon,paris geo_zones=eu-*',
    'visibility=public geo_policy=replicas geo_replicas=3',
)


def load(site='paris', lines=LINES):
    return api.load(
        'memory://',
        site=site,
        default_placement=[defaults.parse(line) for line in lines],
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


def load_image_info(data_api):
    return read_image_info(data_api.records.get('image', ID))


def placement_reason(data_api, site):
    return decisions.decide(
        data_api.records, load_image_info(data_api), site
    ).reason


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
def test_first_matching_rule_applies(paris, values, properties, placed):
    create(paris, properties=properties, **values)
    assert load_image_info(paris).properties == {**properties, **placed}


def test_p4_all_sites_use_the_rules_of_the_creating_site(paris):
    rennes = load('rennes', ['geo_policy=everywhere'])
    create(paris, properties={'image_type': 'snapshot'})
    merge_all(paris, rennes)
    for record in paris.records.everything():
        validation.check_record(record)
    assert load_image_info(rennes) == load_image_info(paris)
    for data_api in (paris, rennes):
        result = placement_reason(data_api, 'rennes')
        assert result == (
            'geo_policy=local: the image data stays at paris (geo_policy: '
            'default of site paris for image_type=snapshot)'
        )
    # An update at rennes does not apply the rules of rennes.
    rennes.image_update(ADMIN, ID, {'name': 'new'})
    assert load_image_info(rennes).properties['geo_policy'] == 'local'


def test_restored_image_keeps_its_default_placement(paris):
    rennes = load('rennes', [])
    locations.create(
        paris, locations.GEO, properties={'image_type': 'snapshot'}
    )
    merge_all(paris, rennes)
    paris.image_destroy(ADMIN, ID)
    rennes.image_update(ADMIN, ID, {'name': 'new'})
    merge_all(paris, rennes)

    rennes.records.trash_period_us = 7 * 86_400_000_000
    restored = trash.restore(rennes, ID, is_local=lambda image_info: True)
    assert read_image_info(restored).properties['geo_policy'] == 'local'


def test_p9_replica_list_shows_the_origin_of_a_default(paris):
    create(paris, visibility='public', properties={'geo_replicas': '2'})
    record = paris.records.get('image', ID)
    result = list_replicas(paris.records, record, ['paris', 'rennes'])
    assert {place.site: place.reason for place in result}['rennes'] == (
        'geo_policy=replicas: the replica sites have not been selected yet; '
        'downloaded to this site when it is read (geo_policy: default of '
        'site paris for visibility=public)'
    )


def test_explicit_properties_override_defaults(paris):
    create(paris, owner='two', properties={'geo_policy': 'everywhere'})
    assert load_image_info(paris).properties == {
        'geo_policy': 'everywhere',
        'geo_sites': 'lyon,paris',
        'geo_zones': 'eu-*',
    }
    assert placement_reason(paris, 'rennes').endswith(
        '(geo_sites, geo_zones: default of site paris for owner=two)'
    )
    # Once the image has no placement properties, the default applies.
    paris.image_update(ADMIN, ID, {'properties': {}}, purge_props=True)
    assert load_image_info(paris).properties['geo_policy'] == 'sites'


def test_default_is_not_shown_as_an_image_property(paris):
    """Nova and Cinder would copy it to images whose owner may not set it."""
    create(paris, properties={'image_type': 'snapshot'})
    (row,) = paris.image_get(ADMIN, ID)['properties']
    assert row['name'] == 'image_type'


def test_default_is_reevaluated_when_visibility_changes(paris):
    create(paris, visibility='private')
    assert 'geo_policy' not in load_image_info(paris).properties
    paris.image_update(ADMIN, ID, {'visibility': 'public'})
    assert load_image_info(paris).properties['geo_policy'] == 'replicas'
    # A site without rules keeps the existing default.
    rennes = load('rennes', [])
    merge_all(paris, rennes)
    rennes.image_update(ADMIN, ID, {'visibility': 'private'})
    assert load_image_info(rennes).properties['geo_policy'] == 'replicas'
    paris.image_update(ADMIN, ID, {'visibility': 'private'})
    assert 'geo_policy' not in load_image_info(paris).properties


def test_location_that_is_local_by_default_can_be_removed():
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
def test_invalid_rule_is_rejected(line, wrong):
    with pytest.raises(ValueError, match=wrong):
        defaults.parse(line)


def test_default_from_a_peer_sets_only_placement_properties(paris):
    create(paris, properties={'os': 'linux'})
    paris.records.update(
        'image',
        ID,
        lambda present: {
            defaults.FIELD: {'sets': {'name': 'x', 'geo_policy': 'local'}}
        },
    )
    validation.check_record(paris.records.get('image', ID))
    assert load_image_info(paris).properties == {
        'os': 'linux',
        'geo_policy': 'local',
    }


@pytest.mark.parametrize(
    'options, wrong',
    [
        ({'default_placement': ['geo_policy=x']}, 'geo_policy=x is unknown'),
        (
            {
                'default_placement': ['geo_policy=local'],
                'metadata_backend': 'sql',
            },
            'default_placement is set, but .* only if .* cockroachdb://',
        ),
    ],
    ids=['a line', 'a line for SQL'],
)
def test_unenforceable_options_are_rejected(options, wrong):
    conf = cfg.ConfigOpts()
    registration.register(conf)
    conf([], default_config_files=[])
    conf.set_override('site_name', 'paris', 'glance_geo')
    glance.check(conf)
    for name, value in options.items():
        conf.set_override(name, value, 'glance_geo')
    with pytest.raises(errors.ConfigurationInvalid, match=wrong):
        glance.check(conf)


@pytest.mark.parametrize(
    'planted', [5, 'x', {}, {'sets': 5}, {'sets': {'geo_policy': 5}}]
)
def test_malformed_default_is_ignored(planted):
    """A malformed default in a stored record is ignored."""
    assert defaults.apply_default(planted, {'os': 'linux'}) == {'os': 'linux'}
    assert defaults.describe_origin(planted, {}) is None


@pytest.mark.parametrize('name', ['protected', 'os_hidden'])
@pytest.mark.parametrize('spelling', ['true', 'True'])
def test_a_default_matches_a_flag(name, spelling):
    site = load(lines=[f'{name}={spelling} geo_policy=local'])
    create(site, **{name: True})
    assert load_image_info(site).properties['geo_policy'] == 'local'
    site.image_update(ADMIN, ID, {name: False})
    assert 'geo_policy' not in load_image_info(site).properties


def test_a_default_matches_a_tag():
    site = load(lines=['tag=x geo_policy=local'])
    create(site)
    site.image_tag_set_all(ADMIN, ID, ['x', 'y'])
    assert load_image_info(site).properties['geo_policy'] == 'local'
    site.image_tag_delete(ADMIN, ID, 'x')
    assert 'geo_policy' not in load_image_info(site).properties
    site.image_tag_create(ADMIN, ID, 'x')
    assert load_image_info(site).properties['geo_policy'] == 'local'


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
