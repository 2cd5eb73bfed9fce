# SPDX-License-Identifier: Apache-2.0
"""/v2/geo with a real Keystone: authorization, isolation between projects
(P7), and error messages for bad requests.
"""

import json
import re

import pytest
from geolab.tokens import project_id

from glance_geo.rest import routes
from tests.support.sites.geo_api import arrived, ask, listed, replicas
from tests.support.sites.labs import Client, signed_in, wait

pytestmark = pytest.mark.real_servers

ABSENT = '00000000-1111-2222-3333-444444444444'
FOR_ALL = {
    *('show_api', 'list_sites', 'show_site'),
    *('list_replicas', 'show_placement', 'show_version', 'check_arrival'),
}
BODIES = {
    'check_arrival': {'deleted': True},
    'resolve_conflict': {
        'kind': 'namespace',
        'id': 'n',
        'field': 'owner',
        'keep_current': True,
    },
    'set_placement': {'policy': 'local'},
}


@pytest.fixture
def alice(keystone_lab):
    return signed_in(keystone_lab, 'paris', 'alice')


@pytest.fixture
def bob(keystone_lab):
    return signed_in(keystone_lab, 'paris', 'bob')


@pytest.fixture
def image(alice):
    image_id = alice.create('of alice', b'bits', geo_fill='read')
    yield image_id
    alice.delete(image_id)


def send(client, route, image):
    """Return a route's status and body, without the image ID and request
    ID.
    """
    path = route.path.format(image_id=image, id=image, name='paris')
    answer = client.http.request(
        route.method, path, json=BODIES.get(route.name)
    )
    return answer.status_code, re.sub(f'{image}|req-[\\w-]+', '', answer.text)


def allowed(client, image):
    statuses = {
        route.name: send(client, route, image)[0] for route in routes.ALL
    }
    assert {*statuses.values()} == {200, 403}, statuses
    return {name for name, status in statuses.items() if status == 200}


def test_p7_default_policies_authorize_each_role(
    keystone_lab, alice, bob, image
):
    alice.set(image, visibility='community')
    assert allowed(bob, image) == FOR_ALL
    reads = FOR_ALL | {'explain_placement'}
    assert allowed(signed_in(keystone_lab, 'paris', 'rita'), image) == reads
    assert allowed(alice, image) == reads | {
        'set_placement',
        'unset_placement',
    }
    anonymous = Client(keystone_lab, 'paris', 'forged')
    assert {send(anonymous, route, image)[0] for route in routes.ALL} == {401}


def test_p7_a_hidden_image_is_indistinguishable_from_a_missing_one(
    alice, bob, image
):
    def is_like_none():
        for route in routes.ALL:
            if 'id}' in route.path:
                assert send(bob, route, image) == send(bob, route, ABSENT)
        assert not arrived(bob, image, version=version)

    version = ask(alice, f'GET /images/{image}/version')['version']
    is_like_none()
    members, other = f'/v2/images/{image}/members', project_id('other')
    assert alice.http.post(members, json={'member': other}).status_code == 200
    assert ask(alice, f'GET /images/{image}/version')['version'] != version
    assert arrived(bob, image, version=version)
    assert len(replicas(bob, image)) == 3
    assert alice.http.delete(f'{members}/{other}').status_code == 204
    assert alice.delete(image).status_code == 204
    assert arrived(alice, image, deleted=True)
    assert not arrived(alice, ABSENT, deleted=True)
    is_like_none()


def test_p7_users_see_a_failure_without_its_details(
    keystone_lab, alice, image
):
    admin, owner, other = (
        signed_in(keystone_lab, 'rennes', user)
        for user in ('admin', 'alice', 'bob')
    )
    admin.wait_active(image)
    keystone_lab.isolate('rennes')
    owner.set(image, visibility='community', geo_policy='everywhere')
    wait(lambda: replicas(admin, image)['rennes']['state'] == 'failed', 90)
    full, own, seen = (
        replicas(client, image)['rennes'] for client in (admin, owner, other)
    )
    assert full['node'] and 'paris' in full['error']
    assert 'will retry' in own['error'] and 'everywhere' in own['reason']
    assert not any(seen[key] for key in ('reason', 'node', 'sources'))
    assert seen['transferred_bytes'] is None
    responses = json.dumps([send(owner, route, image) for route in routes.ALL])
    for secret in ('127.0.0.1', str(keystone_lab.directory), full['node']):
        assert secret not in responses
    assert owner.delete(image).status_code == 204


def test_geo_api_lists_are_paginated(alice):
    first = ask(alice, 'GET /sites?limit=2&from=rennes')
    assert len(first['sites']) == 2 and 'from=rennes' in first['next']
    sites = listed(alice, '/sites?limit=1', 'sites')
    assert [site['name'] for site in sites] == ['nantes', 'paris', 'rennes']


def test_a_bad_request_gets_a_specific_error(alice, image):
    place, arrive = (
        f'PATCH /images/{image}/placement',
        f'POST /images/{image}/arrival',
    )
    for line, body, status, message in [
        ('GET /nothing', None, 404, 'API reference'),
        ('GET /images/a%2Ffile/replicas', None, 404, 'API reference'),
        ('GET /sites/lyon', None, 404, 'no site lyon'),
        ('PUT /sites', None, 405, 'only GET'),
        ('GET /sites?limit=0', None, 400, 'minimum of 1'),
        ('GET /sites?limit=%C2%B2', None, 400, 'integer'),
        ('GET /sites?limt=1', None, 400, 'Allowed fields: limit'),
        ('GET /sites?marker=%ff', None, 400, 'UTF-8'),
        (place, [], 400, 'object'),
        (place, {'replicas': 'two'}, 400, 'replicas'),
        (place, {'policy': 'all'}, 400, 'use one of on-demand'),
        (place, {'sites': ['lyon']}, 400, 'member sites are nantes'),
        (place, {'fill': 'x' * 262_144}, 413, 'exceeds the limit'),
        (arrive, {}, 400, 'version, deleted'),
        (arrive, {'version': 'MQ=='}, 400, 'not a valid version'),
    ]:
        assert message in ask(alice, line, body, status), line
    as_json = {'Content-Type': 'application/json'}
    for content in ('{', '[' * 100_000, '{"fill": "\\ud800"}'):
        ask(alice, place, status=400, content=content, headers=as_json)
    ask(alice, place, status=415, content='{}')
    version = {'OpenStack-API-Version': 'compute 2.1, image-geo 1.1'}
    assert '1.0' in ask(alice, 'GET /', status=406, headers=version)
