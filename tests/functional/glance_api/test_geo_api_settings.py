# SPDX-License-Identifier: Apache-2.0
"""/v2/geo follows the operator's policy file and property protections, and
returns the available information when the agent is down.
"""

import pytest

from tests.support.sites.geo_api import ask, replicas
from tests.support.sites.labs import Client, serve, wait

pytestmark = pytest.mark.real_servers

_PROTECTIONS = """\
[^geo_(sites|policy)$]
create = admin
read = admin
update = admin
delete = admin
[.*]
create = @
read = @
update = @
delete = @
"""
_POLICY = """\
"geo:get_transfers": "role:manager"
"geo:manage_transfers": "role:manager"
"geo:set_placement": "role:manager"
"geo:get_replicas": "project_id:%(project_id)s"
"""


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    directory = tmp_path_factory.mktemp('geo-api')
    (directory / 'protections.conf').write_text(_PROTECTIONS)
    (directory / 'policy.yaml').write_text(_POLICY)
    yield from serve(
        directory / 'lab',
        ['paris'],
        extra=[
            f'property_protection_file = {directory}/protections.conf',
            '[oslo_policy]',
            f'policy_file = {directory}/policy.yaml',
        ],
    )


def test_the_policy_file_is_enforced(lab, paris):
    manager = Client(lab, 'paris', 'mia:demo:manager')
    path = f'/images/{paris.create("a", b"bits")}'
    assert 'geo:get_transfers' in ask(paris, 'GET /transfers', status=403)
    ask(manager, 'GET /transfers')
    change = f'PATCH {path}/placement', {'fill': 'read'}
    assert 'geo:set_placement' in ask(paris, *change, 403)
    assert ask(manager, *change)['placement']['fill'] == 'read'
    assert 'to see the reason' in ask(
        manager, 'POST /transfers/pause', {'site': 'lyon'}, 409
    )


def test_p7_the_policy_for_replicas_also_hides_the_home_site(lab, paris):
    image = paris.create('d', b'bits', visibility='community')
    wait(lambda: paris.show(image).get('os_geo_home') == 'paris', 120)
    stranger = Client(lab, 'paris', 'bob:other:member')
    assert 'os_geo_home' not in stranger.show(image)
    page = stranger.http.get('/v2/images?visibility=community')
    assert image in page.text and 'os_geo_home' not in page.text


def test_p7_protected_properties_are_not_shown_or_changed(paris, admin):
    image = admin.create('b', b'bits', geo_policy='sites', geo_sites='secret')
    path = f'/images/{image}/placement'
    assert 'secret' in str(ask(admin, f'GET {path}'))
    assert 'secret' not in str(ask(paris, f'GET {path}'))
    assert replicas(paris, image)['paris']['reason'] is None
    ask(paris, f'GET {path}/explanation', status=403)
    ask(paris, f'PATCH {path}', {'sites': ['paris']}, 403)
    ask(paris, f'DELETE {path}')
    assert admin.show(image)['geo_sites'] == 'secret'


def test_p9_without_an_agent_users_still_see_where_images_are(
    lab, paris, admin
):
    image = paris.create('c', b'bits')
    lab.kill('paris', 'agent')
    try:
        assert not ask(paris, f'GET /images/{image}/replicas')['live']
        assert ask(paris, 'GET /sites/paris')['local']
        message = ask(admin, 'GET /transfers', status=503)
        assert 'start glance-geo-agent' in message and '/' not in message
    finally:
        lab.start('paris', 'agent')
