# SPDX-License-Identifier: Apache-2.0
"""The store's zone checks when the site's records cannot be opened."""

import pytest
from oslo_config import cfg
from oslo_db import options as db_options

from glance_geo.assembly import stores
from glance_geo.conf import options, registration
from glance_geo.core import errors


def sql_mode(connection, monkeypatch):
    def refuse(conf):
        raise errors.ConfigurationInvalid('permission denied')

    monkeypatch.setattr(stores, 'records', refuse)
    conf = cfg.ConfigOpts()
    registration.register(conf)
    db_options.set_defaults(conf)
    conf.set_override('metadata_backend', options.SQL, options.GROUP)
    conf.set_override('connection', connection, 'database')
    return conf


@pytest.mark.parametrize('scheme', ['cockroachdb', 'mysql+pymysql'])
def test_p7_unusable_agent_tables_keep_the_zone_check(scheme, monkeypatch):
    conf = sql_mode(f'{scheme}://glance@db/glance', monkeypatch)
    with pytest.raises(errors.ConfigurationInvalid):
        stores.check_read_zone(conf, 'image', bytes(32))


def test_a_database_without_agents_has_no_zones(monkeypatch):
    conf = sql_mode('sqlite://', monkeypatch)
    stores.check_read_zone(conf, 'image', bytes(32))
