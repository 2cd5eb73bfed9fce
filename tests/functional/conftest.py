# SPDX-License-Identifier: Apache-2.0

import shutil

import pytest
from geolab import processes

from tests.support.labs import Client, Stores, serve

SITES = ('paris', 'rennes', 'nantes')


# Not session-scoped: idle agents would slow down all later tests.
@pytest.fixture(scope='package')
def lab(tmp_path_factory):
    """Three sites with a geo and a file store, which several modules share."""
    yield from serve(
        tmp_path_factory.mktemp('lab'),
        SITES,
        workers=2,
        stores=Stores(('geo', 'file')),
        convert=bool(shutil.which('qemu-img')),
        extra=[
            'show_multiple_locations = true',
            # The credentials with which agents call Glance.
            '[keystone_authtoken]',
            'auth_type = admin_token',
            'endpoint = http://127.0.0.1',
            'token = root:demo:admin',
            '[glance_geo]',
            'default_placement = image_type=snapshot geo_policy=local',
            # A periodic collection would repair injected damage, and change
            # the store's size while a test measures it.
            'gc_interval = 86400',
            # The scrubber would repair the damage that tests inject.
            '[geo]',
            'geo_scrub_rate = 0',
        ],
    )


@pytest.fixture(scope='package')
def shared_keystone_lab(tmp_path_factory):
    yield from serve(
        tmp_path_factory.mktemp('lab'), SITES, keystone='per-site'
    )


@pytest.fixture
def keystone_lab(shared_keystone_lab):
    """Three sites, each a region with a Keystone; healed after the test."""
    yield shared_keystone_lab
    _heal(shared_keystone_lab, ('keystone', 'agent', 'glance-api'))


def _heal(lab, roles):
    lab.heal()
    running = processes.running(lab.directory).values()
    for site in lab.sites:
        for role in roles:
            if f'{site}/{role}' not in running:
                lab.start(site, role)


@pytest.fixture
def paris(lab):
    return Client(lab, 'paris')


@pytest.fixture
def rennes(lab):
    return Client(lab, 'rennes')


@pytest.fixture
def admin(lab):
    return Client(lab, 'paris', 'root:demo:admin')


@pytest.fixture
def healed(lab):
    """Restore all links and processes after the test."""
    yield
    _heal(lab, ('ipfs', 'agent', 'glance-api')[not lab.state.get('ipfs') :])


@pytest.fixture
def sites(lab, healed):
    return [Client(lab, site) for site in lab.sites]
