# SPDX-License-Identifier: Apache-2.0
"""The placement metadata definitions match the values that the API accepts."""

import pytest

from glance_geo.core.placement import lazy_boot, policy
from glance_geo.db import api
from glance_geo.db.migration import metadef_files
from tests import ROOT
from tests.support.records.callers import ADMIN

SITES = {'paris': 'eu-west', 'rennes': 'eu-west'}


@pytest.fixture(scope='module')
def document():
    (definition,) = metadef_files.read(ROOT / 'etc' / 'metadefs')
    return definition


def accepts(**properties):
    return policy.validate_properties(properties, SITES) is None


def test_definitions_match_the_validation(document):
    properties = document['properties']
    assert tuple(properties) == (*policy.PROPERTIES, lazy_boot.MARK)
    assert tuple(properties[lazy_boot.MARK]['enum']) == lazy_boot.MARK_VALUES
    assert tuple(properties['geo_policy']['enum']) == policy.POLICIES
    assert tuple(properties['geo_fill']['enum']) == policy.FILLS
    replicas = properties['geo_replicas']
    assert [
        accepts(geo_replicas=str(number))
        for number in (
            replicas['minimum'] - 1,
            replicas['minimum'],
            replicas['maximum'],
            replicas['maximum'] + 1,
        )
    ] == [False, True, True, False]
    assert properties['geo_zones']['maxLength'] == policy.MAX_ZONES_BYTES
    for name in policy.POLICIES:
        assert f'{name}: ' in properties['geo_policy']['description']
    assert (
        f'The default is {policy.DEFAULT_REPLICAS}.' in replicas['description']
    )


def test_definitions_load_and_apply_to_images(document):
    data_api = api.load('memory://')
    assert metadef_files.load(data_api, [document]) == 1
    (definition,) = (
        data_api.metadef_resource_type_association_get_all_by_namespace(
            ADMIN, document['namespace']
        )
    )
    # There is no prefix, because the properties have their full names.
    assert (definition['name'], definition['prefix']) == (
        'OS::Glance::Image',
        None,
    )
    assert data_api.metadef_property_count(
        ADMIN, document['namespace']
    ) == len(document['properties'])
