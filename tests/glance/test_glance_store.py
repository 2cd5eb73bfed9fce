# SPDX-License-Identifier: Apache-2.0
"""glance_store's own functional driver tests, on the geo driver.

These tests support only single stores and clouds.yaml. This module substitutes
the multi-store setup that Glance itself uses.
"""

import functools
import pathlib
import tempfile

import glance_store
import testtools
from glance_store import location, multi_backend
from glance_store.tests.functional import base
from oslo_config import cfg


class TestGeo(base.BaseFunctionalTests):
    def __init__(self, *args, **kwargs):
        # Skip base.Base.__init__, which requires cloud credentials.
        testtools.TestCase.__init__(self, *args, **kwargs)

    def setUp(self):
        testtools.TestCase.setUp(self)
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        directory = pathlib.Path(temporary.name)
        (directory / 'location.keys').write_text(f'k1 {"5a" * 32}\n')
        (directory / 'glance-api.conf').write_text(f"""
[DEFAULT]
enabled_backends = geo:geo
[glance_store]
default_backend = geo
[geo]
geo_store_datadir = {directory}/chunks
[glance_geo]
site_name = paris
metadata_backend = memory://
agent_socket =
location_keys_file = {directory}/location.keys
""")
        conf = cfg.ConfigOpts()
        conf.register_opt(cfg.DictOpt('enabled_backends'))
        conf(['--config-file', str(directory / 'glance-api.conf')])
        # glance_store reads the process-wide options here and there.
        for module in (multi_backend, location):
            self.patch(module, 'CONF', conf)
        glance_store.register_store_opts(conf)
        glance_store.create_multi_stores(conf)
        self.store = glance_store.get_store_from_store_identifier('geo')
        self.patch(
            location,
            'get_location_from_uri',
            functools.partial(
                location.get_location_from_uri_and_backend,
                backend='geo',
                conf=conf,
            ),
        )
