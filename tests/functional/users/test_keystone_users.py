# SPDX-License-Identifier: Apache-2.0
"""Roles and quotas for the users of a real Keystone."""

import contextlib

import pytest
from geolab import accounts, keystone
from geolab.tokens import project_id

from tests.support.sites.labs import Client, Lab, openstack, signed_in, wait

pytestmark = pytest.mark.real_servers

MIB = 1 << 20
_RENAME = {'op': 'replace', 'path': '/name', 'value': 'renamed'}


@contextlib.contextmanager
def limited(lab, site, project, resource, maximum):
    """Temporarily set a project-specific limit in a region."""
    admin = signed_in(lab, site, 'admin').http
    url = lab.sites[site]['keystone']['public'] + '/limits'
    limit = {
        'service_id': accounts.service_id('image'),
        'region_id': site,
        'project_id': project_id(project),
        'resource_name': resource,
        'resource_limit': maximum,
    }
    created = (
        admin.post(url, json={'limits': [limit]}).raise_for_status().json()
    )
    try:
        yield
    finally:
        admin.delete(f'{url}/{created["limits"][0]["id"]}').raise_for_status()


def usage(client, resource):
    answer = client.http.get('/v2/info/usage').raise_for_status()
    return answer.json()['usage'][resource]['usage']


def test_a_token_is_valid_at_all_sites_and_a_forged_one_at_none(keystone_lab):
    real = keystone.token(keystone_lab.sites['paris'], 'alice')
    for site in keystone_lab.sites:
        for token, status in (real, 200), ('a:demo:admin', 401), ('', 401):
            answer = Client(keystone_lab, site, token).http.get('/v2/images')
            assert answer.status_code == status


def test_roles_hold_at_another_site(keystone_lab):
    image = signed_in(keystone_lab, 'paris', 'alice').create(data=b'bits')
    member, reader, stranger, admin = (
        signed_in(keystone_lab, 'rennes', user)
        for user in ('alice', 'rita', 'bob', 'admin')
    )
    reader.wait_active(image)
    assert reader.show(image)['owner'] == project_id('demo')
    assert reader.patch(image, _RENAME).status_code == 403
    assert reader.delete(image).status_code == 403
    reader.create(status=403)
    assert image not in stranger.listed()
    assert stranger.read(image).status_code == 404
    publish = {'op': 'replace', 'path': '/visibility', 'value': 'public'}
    assert member.patch(image, publish).status_code == 403
    assert admin.patch(image, publish).status_code == 200
    assert stranger.read(image).content == b'bits'
    assert stranger.delete(image).status_code == 403
    assert member.delete(image).status_code == 204


def test_a_region_s_limits_count_each_image_of_all_sites_once(
    keystone_lab, rng
):
    paris, rennes = (
        signed_in(keystone_lab, site, 'carol') for site in ('paris', 'rennes')
    )
    data = rng.randbytes(2 * MIB)
    image, another = paris.create(data=data), rennes.create()
    rennes.wait_active(image)
    assert rennes.read(image).content == data
    assert usage(rennes, 'image_size_total') == 2
    with limited(keystone_lab, 'rennes', 'third', 'image_size_total', 1):
        assert rennes.upload(another, b'').status_code == 413
    with limited(keystone_lab, 'rennes', 'third', 'image_count_total', 2):
        assert 'image_count_total' in rennes.create(status=413).text
        paris.delete(image)
        wait(lambda: not rennes.show(image))
        rennes.create(data=b'more')


def test_p3_users_sign_in_and_work_at_a_disconnected_site(keystone_lab):
    lab = keystone_lab
    paris = signed_in(lab, 'paris', 'alice')
    lab.isolate('nantes')
    nantes = signed_in(lab, 'nantes', 'alice')
    image = nantes.create(data=b'made alone')
    nantes.set(image, name='alone')
    assert nantes.read(image).content == b'made alone'
    assert image in openstack(lab, 'nantes', 'image', 'list', user='rita')
    assert signed_in(lab, 'nantes', 'bob').read(image).status_code == 404
    assert paris.show(image) is None
    lab.heal()
    wait(lambda: (paris.show(image) or {}).get('name') == 'alone', 120)
    wait(lambda: paris.read(image).content == b'made alone', 120)
    paris.delete(image)


@pytest.mark.long
def test_a_site_without_its_central_keystone_rejects_all_users(tmp_path):
    lab = Lab(tmp_path / 'lab')
    lab.up(('paris', 'rennes'), keystone='central')
    try:
        image = signed_in(lab, 'rennes', 'alice').create(data=b'bits')
        lab.isolate('rennes')
        alice = signed_in(lab, 'rennes', 'alice')
        assert alice.read(image).status_code in (401, 503)
        signed_in(lab, 'paris', 'alice').create()
        lab.heal()
        assert alice.read(image).content == b'bits'
    finally:
        lab.down()
