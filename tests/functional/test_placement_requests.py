# SPDX-License-Identifier: Apache-2.0
"""Placement requests through Glance's API, by every way to set a property."""

import json

import pytest
from glance.tests import functional

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import defaults
from glance_geo.core.records.resolution import COMPUTED
from tests.support.agents import wait
from tests.support.glance_tests import OnGeo

MEMBER = {'X-Roles': 'member,reader'}
OCTETS = {**MEMBER, 'Content-Type': 'application/octet-stream'}
PATCH = {
    **MEMBER,
    'Content-Type': 'application/openstack-images-v2.1-json-patch',
}
BASE = {'name': 'x', 'disk_format': 'raw', 'container_format': 'bare'}
SITES = ('local', 'rennes', 'lyon')


class Placed(OnGeo, functional.SynchronousAPIBase):
    """A user at one of three sites."""

    __test__ = False
    metadata_engine = 'memory'
    default_placement = [
        defaults.parse('image_type=snapshot geo_policy=everywhere')
    ]
    case = staticmethod(lambda it: None)

    def runTest(self):
        self.start_server(enable_cache=False)
        for site in SITES:
            self.records.update(
                'site', site, lambda _, site=site: {'site': {'name': site}}
            )
        self.case(self)

    def create(self, **properties):
        answer = self.api_post(
            '/v2/images', json={**BASE, **properties}, headers=MEMBER
        )
        assert answer.status_int == 201, answer.text
        return answer.json['id']

    def patch(self, image, op, name, value=None):
        change = {'op': op, 'path': f'/{name}'}
        if op != 'remove':
            change['value'] = value
        return self.api_request(
            'PATCH',
            f'/v2/images/{image}',
            headers=PATCH,
            data=json.dumps([change]).encode(),
        )

    def upload(self, image, data, to='file'):
        answer = self.api_put(
            f'/v2/images/{image}/{to}', data=data, headers=OCTETS
        )
        assert answer.status_int == 204, answer.text

    def show(self, image):
        return self.api_get(f'/v2/images/{image}', headers=MEMBER).json

    def bits(self, image):
        return read_image_info(self.records.get('image', image))


def an_import_keeps_the_default_placement(it):
    """Glance runs the import with an administrator's context."""
    image = it.create(image_type='snapshot')
    it.upload(image, b'12345678', 'stage')
    answer = it.api_post(
        f'/v2/images/{image}/import',
        json={'method': {'name': 'glance-direct'}},
        headers=MEMBER,
    )
    assert answer.status_int == 202, answer.text
    wait(lambda: it.show(image)['status'] == 'active')
    assert it.bits(image).default_origin == (
        'geo_policy: default of site local for image_type=snapshot'
    )
    assert 'geo_policy' not in it.show(image)


def names_of_ours_can_not_be_set(it):
    image = it.create()
    for name in ('geo_polcy', 'geo_', 'geo_policy ', 'geo_x'):
        answer = it.api_post(
            '/v2/images', json={**BASE, name: 'x'}, headers=MEMBER
        )
        assert answer.status_int == 400, name
        assert it.patch(image, 'add', name, 'x').status_int == 400, name
    for name in COMPUTED:
        created = it.create(**{name: 'x'})
        it.patch(image, 'add', name, 'x')
        it.patch(image, 'replace', name, 'x')
        it.patch(image, 'remove', name)
        for image_id in (created, image):
            assert name not in it.show(image_id)
            assert not [
                field
                for field in it.records.get('image', image_id).fields
                if name in field
            ]


@pytest.mark.parametrize(
    'case',
    [an_import_keeps_the_default_placement, names_of_ours_can_not_be_set],
    ids=lambda case: case.__name__,
)
def test_p9_placement_requests_report_their_outcome(
    glance_work_directory, monkeypatch, case
):
    monkeypatch.chdir(glance_work_directory)
    monkeypatch.setattr(Placed, 'case', staticmethod(case))
    result = functional.test_utils.testtools.TestResult()
    Placed('runTest').run(result)
    for _, text in (*result.errors, *result.failures):
        pytest.fail(text)
