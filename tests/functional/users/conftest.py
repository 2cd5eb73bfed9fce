# SPDX-License-Identifier: Apache-2.0
"""The lab with Keystone that the modules of this directory share."""

import pytest

from tests.support.sites.labs import SITES, heal, serve


@pytest.fixture(scope='package')
def shared_keystone_lab(tmp_path_factory):
    yield from serve(
        tmp_path_factory.mktemp('lab'), SITES, keystone='per-site'
    )


@pytest.fixture
def keystone_lab(shared_keystone_lab):
    """Three sites, each a region with a Keystone; healed after the test."""
    yield shared_keystone_lab
    heal(shared_keystone_lab, ('keystone', 'agent', 'glance-api'))
