# SPDX-License-Identifier: Apache-2.0
"""The real Horizon in Chromium, with Keystone and two sites as its regions.

Set ``GLANCE_GEO_TEST_SCREENSHOT`` to ``doc/source/horizon.png`` to replace the
manual's screenshot.
"""

import os
import subprocess

import pytest
from geolab.accounts import PASSWORD

from glance_geo.core.records.resolution import AVAILABILITY
from tests import ROOT
from tests.support.servers import browsers
from tests.support.servers.servers import free_port
from tests.support.sites.labs import command, serve, signed_in, wait

PYTHON = ROOT / '.tox/horizon/bin/python'
pytestmark = [
    pytest.mark.real_servers,
    pytest.mark.long,
    pytest.mark.skipif(not PYTHON.exists(), reason='needs "tox -e horizon"'),
]

_SETTINGS = """\
from openstack_dashboard.settings import *
DEBUG = True  # Django then serves the static files.
COMPRESS_OFFLINE = False
STATIC_ROOT = COMPRESS_ROOT = {directory!r}
ALLOWED_HOSTS = ['127.0.0.1']
OPENSTACK_KEYSTONE_URL = {keystone!r}
SESSION_ENGINE = 'django.contrib.sessions.backends.cache'
CACHES = {{}}
CACHES['default'] = {{
    'BACKEND': 'django.core.cache.backends.locmem.LocMemCache',
    'OPTIONS': {{'MAX_ENTRIES': 100_000}},  # Otherwise sessions are evicted.
}}
"""


@pytest.fixture
def lab(tmp_path):
    # An edge site could not widen the placement to include itself.
    sites = ('paris', 'rennes')
    yield from serve(tmp_path / 'lab', sites, cores=sites, keystone='central')


@pytest.fixture
def horizon(lab, tmp_path):
    """Run Horizon, and yield its URL."""
    keystone = lab.sites['paris']['keystone']['public']
    (tmp_path / 'lab_settings.py').write_text(
        _SETTINGS.format(directory=str(tmp_path / 'static'), keystone=keystone)
    )
    address, log = f'127.0.0.1:{free_port()}', tmp_path / 'horizon.log'
    with log.open('w') as output:
        process = subprocess.Popen(
            [PYTHON, '-um', 'django', 'runserver', '--noreload', address],
            cwd=tmp_path,
            env=os.environ | {'DJANGO_SETTINGS_MODULE': 'lab_settings'},
            stdout=output,
            stderr=output,
        )
    try:
        wait(lambda: process.poll() or address in log.read_text(), 300)
        assert process.poll() is None, log.read_text()
        yield f'http://{address}'
    finally:
        process.kill()
        process.wait()


def test_a_tenant_sees_and_changes_where_an_image_is(lab, horizon):
    definitions = str(ROOT / 'etc/metadefs')
    command(
        lab, 'paris', 'glance-geo', 'metadefs', 'load', '--path', definitions
    )
    paris, rennes = (signed_in(lab, site, 'alice') for site in lab.sites)
    image = paris.create('debian-12', bytes(1 << 20), geo_policy='local')
    wait(lambda: AVAILABILITY in (rennes.show(image) or {}), 120)
    with browsers.chromium() as browser:
        page = browser.new_page(viewport={'width': 1200, 'height': 740})
        page.set_default_timeout(300_000)
        details = f'/ngdetails/OS::Glance::Image/{image}'

        def shown(name):
            return page.locator(f'dt[title="{name}"] + dd').inner_text()

        switch = f'/auth/switch_services_region/rennes/?next={details}'
        page.goto(f'{horizon}/auth/login/?next={switch}')
        page.fill('#id_username', 'alice')
        page.fill('#id_password', PASSWORD)
        page.click('#loginBtn')
        assert shown('os_geo_home') == 'paris'
        assert shown(AVAILABILITY) == 'forbidden'
        menu = page.locator('.details-item-actions')
        menu.locator('.dropdown-toggle').wait_for()
        if path := os.environ.get('GLANCE_GEO_TEST_SCREENSHOT'):
            page.screenshot(path=path)

        # This form sends all properties back, including the read-only ones.
        menu.locator('.dropdown-toggle').click()
        menu.get_by_text('Edit Image').click()
        page.locator('.wizard-nav').get_by_text('Metadata').click()
        item = page.locator('.metadata-tree li')
        item.get_by_text('Image Placement', exact=True).first.click()
        for title in ('Sites', 'Zones'):  # Zones stays blank.
            row = item.filter(has=page.get_by_text(title, exact=True))
            row.locator('.fa-plus').click()
        page.fill('[title=geo_sites] ~ input', 'Rennes')
        page.select_option('[title=geo_policy] ~ select', label='sites')
        with page.expect_request(lambda r: r.method == 'PATCH') as request:
            page.get_by_role('button', name='Update Image').click()
        sent = request.value.post_data_json['updated']
        assert (sent['geo_zones'], sent['os_geo_home']) == ('null', 'paris')
        page.get_by_text('was successfully updated').wait_for()
        assert rennes.show(image)['geo_sites'] == 'rennes'
        assert 'geo_zones' not in rennes.show(image)

        wait(lambda: rennes.show(image).get(AVAILABILITY) == 'local', 120)
        page.reload()
        assert shown(AVAILABILITY) == 'local'
