# SPDX-License-Identifier: Apache-2.0
"""Glance's own functional tests on our stores."""

from unittest import mock

import glance_store
from oslo_config import cfg

from glance_geo.conf import options, registration, store_options
from glance_geo.db import api
from tests.support.servers import metadata_backends

CONF = cfg.CONF


class OnGeo:
    """Overrides the two hooks of Glance's base class, and nothing else."""

    metadata_engine = 'sqlite'
    default_placement = ()

    def setup_database(self):
        registration.register(CONF)
        keys = f'{self.test_dir}/location.keys'
        with open(keys, 'w') as file:
            file.write(f'k1 {"5a" * 32}\n')
        for name, value in (
            ('site_name', 'test'),
            # The store's zone checks would open the machine's real database.
            ('metadata_backend', 'memory://'),
            ('agent_socket', ''),
            ('location_keys_file', keys),
        ):
            self.config(**{name: value}, group=options.GROUP)
        data_api = api.load(
            metadata_backends.url(self.metadata_engine, self.test_dir),
            default_placement=self.default_placement,
        )
        self.records = data_api.records
        self.addCleanup(data_api.close)
        for target, ours in (
            ('glance.db.get_api', lambda: data_api),
            ('glance.quota.keystone.db', data_api),
        ):
            patch = mock.patch(target, ours)
            patch.start()
            self.addCleanup(patch.stop)

    def setup_stores(self):
        # Glance registers the options of file stores; geo ones have their
        # own, under the same store names.
        super().setup_stores()
        if not CONF.enabled_backends:
            return  # The test has its own store, such as Cinder's.
        stores = {name: 'geo' for name in ('store1', 'store2', 'store3')}
        self.config(enabled_backends=stores)
        for name in stores:
            CONF.register_opts(store_options.store_opts, group=name)
            self.config(
                geo_store_datadir=f'{self._store_dir(name)}-chunks', group=name
            )
        glance_store.create_multi_stores(CONF)
