# SPDX-License-Identifier: Apache-2.0
"""The lab that the modules of this directory share."""

import shutil

import pytest

from tests.support.sites.labs import SITES, Stores, serve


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
