# SPDX-License-Identifier: Apache-2.0
"""``os_geo_home``, ``os_geo_availability``, and values that Horizon sends."""

import signal

from glance_geo.core.records.resolution import AVAILABILITY, HOME
from tests.support.labs import Client, openstack, wait


def view(client, image):
    shown = client.show(image) or {}
    return shown.get(HOME), shown.get(AVAILABILITY)


def test_lists_show_and_filter_the_view_of_each_site(lab, paris, rennes):
    tag = 'site-views'
    forbidden = paris.create(data=b'a', geo_policy='local', tags=[tag])
    remote = [paris.create(data=b'b', tags=[tag]) for _ in range(2)]
    local = rennes.create(data=b'c', tags=[tag])

    def pages(client, **query):
        url = client.http.build_request('GET', '/v2/images', params=query).url
        while url:
            page = client.http.get(url).raise_for_status().json()
            yield from (image['id'] for image in page['images'])
            assert len(page['images']) == 1 or 'next' not in page
            url = page.get('next')

    def found(client=rennes, **filters):
        return {*pages(client, tag=tag, limit=1, **filters)}

    wait(lambda: found(os_geo_availability='remote') == {*remote}, 120)
    wait(lambda: found(os_geo_availability='local') == {local}, 120)
    both = {HOME: 'paris', AVAILABILITY: 'forbidden'}
    wait(lambda: found(**both) == {forbidden}, 120)
    assert not found(os_geo_home='nowhere')
    assert not found(Client(lab, 'rennes', 'b:b:member'), os_geo_home='paris')
    wait(lambda: view(paris, forbidden) == ('paris', 'local'), 120)
    assert rennes.read(forbidden).status_code == 403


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
