# SPDX-License-Identifier: Apache-2.0

import pytest

from tests.support.labs import Client, Lab, Stores

SITES = ('paris', 'rennes', 'nantes')


# Not session-scoped: idle agents would slow down all later tests.
@pytest.fixture(scope='package')
def lab(tmp_path_factory):
    deployment = Lab(tmp_path_factory.mktemp('lab') / 'lab')
    deployment.up(
        SITES,
        stores=Stores(('geo', 'file')),
        extra=[
            'show_multiple_locations = true',
            'enabled_import_methods = [glance-direct,web-download,copy-image]',
        ],
    )
    yield deployment
    deployment.down()


@pytest.fixture(scope='package')
def shared_keystone_lab(tmp_path_factory):
    deployment = Lab(tmp_path_factory.mktemp('keystone-lab') / 'lab')
    deployment.up(SITES, keystone='per-site')
    yield deployment
    deployment.down()


@pytest.fixture
def keystone_lab(shared_keystone_lab):
    """Three sites, each a region with a Keystone; healed after the test."""
    yield shared_keystone_lab
    _heal(shared_keystone_lab, ('keystone', 'agent', 'glance-api'))


def _heal(lab, roles):
    lab.heal()
    for site in SITES:
        for role in roles:
            if not lab._alive(f'{site}/{role}'):
                lab.start(site, role)


@pytest.fixture
def paris(lab):
    return Client(lab, 'paris')


@pytest.fixture
def rennes(lab):
    return Client(lab, 'rennes')


@pytest.fixture
def healed(lab):
    """Restore all links and processes after the test."""
    yield
    _heal(lab, ('ipfs', 'agent', 'glance-api')[not lab.state.get('ipfs') :])


@pytest.fixture
def sites(lab, healed):
    return [Client(lab, site) for site in SITES]
