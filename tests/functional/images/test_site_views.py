# SPDX-License-Identifier: Apache-2.0
"""``os_geo_home``, ``os_geo_availability``, and values that Horizon sends."""

import signal

import pytest

from glance_geo.core.records.resolution import AVAILABILITY, COMPUTED, HOME
from tests.support.servers import glance_database
from tests.support.sites.labs import Client, openstack, serve, wait

pytestmark = pytest.mark.real_servers


def view(client, image):
    shown = client.show(image) or {}
    return shown.get(HOME), shown.get(AVAILABILITY)


def test_lists_show_the_view_of_each_site(paris, rennes):
    tag = 'site-views'
    forbidden = paris.create(data=b'a', geo_policy='local', tags=[tag])
    remote = paris.create(data=b'b', tags=[tag])
    local = rennes.create(data=b'c', tags=[tag])

    def listed():
        page = rennes.http.get('/v2/images', params={'tag': tag}).json()
        return {
            image['id']: (image.get(HOME), image.get(AVAILABILITY))
            for image in page['images']
        }

    expected = {
        forbidden: ('paris', 'forbidden'),
        remote: ('paris', 'remote'),
        local: ('rennes', 'local'),
    }
    wait(lambda: listed() == expected, 120)
    wait(lambda: view(paris, forbidden) == ('paris', 'local'), 120)
    assert rennes.read(forbidden).status_code == 403


def check_that_computed_properties_are_rejected(client):
    image = client.create(os_geo_other='x')
    for name in COMPUTED:
        response = client.http.get('/v2/images', params={name: 'x'})
        assert response.status_code == 400
        assert name in response.text
        assert 'openstack image replica list' in response.text
        for parameter in ('sort', 'sort_key'):
            response = client.http.get('/v2/images', params={parameter: name})
            assert response.status_code == 400 and name in response.text
    assert image in client.listed(os_geo_other='x')


def test_lists_reject_computed_properties(paris):
    check_that_computed_properties_are_rejected(paris)


@pytest.fixture
def sql_lab(tmp_path, request):
    """One site with ``metadata_backend = sql``."""
    url = glance_database.empty_database(request, 'postgresql')
    yield from serve(tmp_path, ['paris'], metadata=f'sql+{url}')


def test_lists_reject_computed_properties_on_glances_database(sql_lab):
    check_that_computed_properties_are_rejected(Client(sql_lab, 'paris'))


def test_clients_may_send_the_view_back(lab, paris):
    image = paris.create(data=b'a', os_geo_home='x', os_geo_availability='x')
    wait(lambda: view(paris, image) == ('paris', 'local'), 120)
    before = paris.show(image)
    openstack(lab, 'paris', 'image', 'unset', '--property', HOME, image)
    for op in ('add', 'replace'):
        change = {'op': op, 'path': f'/{AVAILABILITY}', 'value': 'remote'}
        paris.patch(image, change).raise_for_status()
    assert paris.show(image) == before
    openstack(lab, 'paris', 'image', 'set', '--property', 'a=b', image)
    assert paris.show(image)['a'] == 'b'
    # 128 is Glance's default image_property_quota.
    full = paris.create(**{f'p{n}': '' for n in range(128)}, os_geo_home='x')
    paris.set(full, p0='changed')


def test_requests_succeed_while_the_agent_hangs(lab, paris):
    image = paris.create(data=b'a')
    lab.send_signal('paris', 'agent', signal.SIGSTOP)
    try:
        assert image in paris.listed() and paris.show(image)
        assert view(paris, image) == (None, None)
    finally:
        lab.send_signal('paris', 'agent', signal.SIGCONT)
    wait(lambda: view(paris, image) == ('paris', 'local'), 120)


def test_region_names_and_null_are_accepted(paris):
    def placement(image):
        return {k: v for k, v in paris.show(image).items() if k[:4] == 'geo_'}

    image = paris.create(geo_sites='Rennes', geo_fill='null', note='null')
    assert placement(image) == {'geo_sites': 'rennes'}
    assert paris.show(image)['note'] == 'null'
    paris.set(
        image, geo_sites='null', geo_lazy_boot='null', geo_zones='Paris, ren*'
    )
    assert placement(image) == {'geo_zones': 'paris,ren*'}
    paris.create(geo_sites='Brest', status=400)
