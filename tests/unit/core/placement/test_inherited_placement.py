# SPDX-License-Identifier: Apache-2.0
"""The placement of images that Nova and Cinder derive from another image."""

import pytest
import webob.exc

from glance_geo.core.placement import inheritance, policy
from glance_geo.core.records.resolution import FINGERPRINT
from glance_geo.db import api
from tests.support.records.callers import ADMIN, caller

MANY_SITES = ','.join(f'site-{number}' for number in range(60))


@pytest.fixture
def paris():
    return api.load('memory://', site='paris')


def create(data_api, context=ADMIN, **properties):
    values = {'status': 'queued', 'owner': context.owner}
    return data_api.image_create(context, {**values, 'properties': properties})


def copied(image):
    """Return the properties as Nova keeps them."""
    return {
        row['name']: row['value'].encode()[:255].decode(errors='ignore')
        for row in image['properties']
    }


def placement(image):
    return {k: v for k, v in copied(image).items() if k.startswith('geo_')}


@pytest.mark.parametrize(
    'properties',
    [
        {'geo_policy': 'everywhere', 'geo_materialize': 'é' * 200},
        {'geo_policy': 'sites', 'geo_sites': MANY_SITES},
        {'geo_policy': 'replicas', 'geo_replicas': '3', 'geo_fill': 'read'},
    ],
)
def test_p7_every_generation_inherits_only_the_zones(paris, properties):
    image = create(paris, **properties, geo_zones='eu-*,retired')
    # With two members, the names of sites and zones would fail validation.
    paris.records.update('site', 'lyon', lambda _: {'site': {'name': 'lyon'}})
    for _ in range(3):
        paris.image_destroy(ADMIN, image['id'])
        image = create(paris, **copied(image))
        assert placement(image) == {'geo_zones': 'eu-*,retired'}


@pytest.mark.parametrize(
    'requested, implied',
    [
        ({'geo_policy': 'local'}, {}),
        ({'geo_zones': 'eu-*'}, {}),
        ({'geo_sites': 'lyon'}, {'geo_policy': 'sites'}),
    ],
)
def test_a_placement_requested_for_the_snapshot_applies(
    paris, requested, implied
):
    base = create(paris, geo_policy='sites', geo_sites=MANY_SITES)
    snapshot = create(paris, **copied(base) | requested)
    assert placement(snapshot) == requested | implied
    with pytest.raises(webob.exc.HTTPBadRequest):
        create(paris, **copied(base), geo_polcy='local')


def test_a_server_from_before_the_adoption_can_be_snapshotted(paris):
    base = create(paris)
    assert FINGERPRINT not in copied(base)
    adopted = {'prop:geo_city': {'value': 'Bern', 'removed': False}}
    paris.records.update('image', base['id'], lambda _: adopted)
    request = {'geo_city': 'Bern', 'base_image_ref': base['id']}
    assert placement(create(paris, **request)) == {}
    # The response must not reveal the properties of a hidden image.
    with pytest.raises(webob.exc.HTTPBadRequest):
        create(paris, caller('two'), **request)


def test_a_volume_backed_snapshot_has_no_data_to_restrict(paris):
    base = copied(create(paris, geo_zones='edge'))
    base |= {'base_image_ref': '', 'bdm_v2': 'True'}
    assert placement(create(paris, **base)) == {'geo_zones': 'edge'}
    assert not placement(create(paris, **base, block_device_mapping='[]'))


def test_a_requested_policy_keeps_its_inherited_parameter(paris):
    base = copied(create(paris, geo_policy='spread', geo_replicas='3'))
    snapshot = create(paris, **base | {'geo_policy': 'replicas'})
    assert placement(snapshot)['geo_replicas'] == '3'


def test_p7_nova_cannot_truncate_valid_zones(paris):
    longest = MANY_SITES[: policy.MAX_ZONES_BYTES]
    snapshot = create(paris, **copied(create(paris, geo_zones=longest)))
    assert placement(snapshot) == {'geo_zones': longest}
    with pytest.raises(webob.exc.HTTPBadRequest, match='use patterns'):
        create(paris, geo_zones=MANY_SITES)


@pytest.mark.parametrize(
    'inherited, default, expected',
    [
        ('eu-west,us-*', 'eu-*', 'eu-west'),
        ('*', 'eu-*', 'eu-*'),
        ('paris,boston', 'eu-*', 'paris'),
        ('us-*', 'eu-*', ''),
    ],
)
def test_p7_the_intersection_allows_no_further_site(
    inherited, default, expected
):
    sites = {'paris': 'eu-west', 'bern': 'eu-east', 'boston': 'us-east'}
    common = inheritance.intersect_zones(
        inherited.split(','), [default], sites
    )
    assert ','.join(common) == expected


def test_p7_a_truncated_pattern_is_dropped():
    truncated = f'{"x" * 249},paris-2'[:255]
    assert inheritance.inherited_zones({'geo_zones': truncated}) == ['x' * 249]
