# SPDX-License-Identifier: Apache-2.0
"""What Horizon and the client are told of placement is what is accepted."""

import re
from pathlib import Path

import pytest

from glance_geo.core.placement import policy
from glance_geo.db import api
from glance_geo.db.migration import metadef_files
from tests.support.callers import ADMIN

ROOT = Path(__file__).resolve().parents[2]
SITES = {'paris': 'eu-west', 'rennes': 'eu-west'}


@pytest.fixture(scope='module')
def document():
    (found,) = metadef_files.read(ROOT / 'etc' / 'metadefs')
    return found


def accepts(**properties):
    return policy.validate_properties(properties, SITES) is None


def test_the_definitions_say_what_is_accepted(document):
    its = document['properties']
    assert tuple(its) == policy.PROPERTIES
    assert tuple(its['geo_policy']['enum']) == policy.POLICIES
    assert tuple(its['geo_fill']['enum']) == policy.FILLS
    copies = its['geo_replicas']
    assert [
        accepts(geo_replicas=str(number))
        for number in (
            copies['minimum'] - 1,
            copies['minimum'],
            copies['maximum'],
            copies['maximum'] + 1,
        )
    ] == [False, True, True, False]
    assert its['geo_zones']['maxLength'] == policy.MAX_ZONES_LENGTH
    for name in policy.POLICIES:
        assert f'{name}: ' in its['geo_policy']['description']
    assert (
        f'The default is {policy.DEFAULT_REPLICAS}.' in copies['description']
    )


def test_they_load_and_are_those_of_images(document):
    data_api = api.load('memory://')
    assert metadef_files.load(data_api, [document]) == 1
    (found,) = data_api.metadef_resource_type_association_get_all_by_namespace(
        ADMIN, document['namespace']
    )
    # No prefix: the properties have their whole names.
    assert (found['name'], found['prefix']) == ('OS::Glance::Image', None)
    assert data_api.metadef_property_count(
        ADMIN, document['namespace']
    ) == len(policy.PROPERTIES)


@pytest.mark.parametrize(
    'option', ['non_inheritable_image_properties', 'glance_core_properties']
)
def test_the_guide_lets_no_snapshot_inherit_placement(option):
    guide = (ROOT / 'doc/source/operator/placement.rst').read_text()
    (listed,) = re.findall(rf'{option} = (\S+)', guide)
    assert {*policy.PROPERTIES} <= {*listed.split(',')}
