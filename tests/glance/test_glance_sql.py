# SPDX-License-Identifier: Apache-2.0
"""Glance's own tests of its SQL data API, as shipped, on each dialect.

All 252 of ``glance.tests.functional.db.test_sqlalchemy``, none overridden, on
the data API that ``metadata_backend = sql`` gives Glance. They run on a
three-node Galera cluster, on PostgreSQL, and on the substitute for CockroachDB
(``tests/support/servers/cockroach.py``).
"""

import functools
import inspect
import os
from unittest import mock

import glance.db.sqlalchemy.api as sql_api
import pytest
import sqlalchemy as sa
from glance.db.sqlalchemy import models, models_metadef
from glance.tests.functional.db import base_metadef, test_sqlalchemy
from oslo_config import cfg
from oslo_db import options

from glance_geo.db.calls.placement import ImagePlacement
from glance_geo.db.glance_sql.placement import PlacementAPI
from glance_geo.db.sql import calls
from tests.support.records.stored_records import memory_store
from tests.support.servers import cockroach, glance_database

# ``test_contention`` calls each function in every run.
pytestmark = [
    pytest.mark.long,
    pytest.mark.usefixtures('in_glance_work_directory'),
]

KINDS = (cockroach.NAME, 'postgresql', 'galera')

galera = glance_database.galera  # a fixture


@pytest.fixture(scope='module')
def databases(request):
    """Return a function that gives the URL for a kind of server."""

    @functools.cache
    def create(kind):
        url = glance_database.with_tables(request, kind)
        if kind == 'galera':
            keep_microseconds(url)
        return url

    return create


def keep_microseconds(url):
    """Glance's schema has whole seconds on MariaDB; seven tests need more."""
    engine = sa.create_engine(url)
    with engine.begin() as connection:
        for name in ('images', 'tasks'):
            changes = ', '.join(
                f'MODIFY {column.name} DATETIME(6)'
                for column in models.BASE.metadata.tables[name].columns
                if isinstance(column.type, sa.DateTime)
            )
            connection.exec_driver_sql(f'ALTER TABLE {name} {changes}')
    engine.dispose()


@pytest.fixture(autouse=True)
def on_database(request, databases):
    if request.instance is not None:
        request.instance.database = databases(request.instance.kind)


def empty(_):
    with sql_api.get_engine().begin() as connection:
        for base in (models.BASE, models_metadef.BASE_DICT):
            for table in reversed(base.metadata.sorted_tables):
                connection.execute(table.delete())


class OnDatabase:
    """Overrides only the choice of database and how it is emptied."""

    def setUp(self):
        def get_db(config):
            options.set_defaults(cfg.CONF, connection=self.database)
            config(connection=self.database, group='database')
            config(debug=False)
            sql_api.clear_db_env()
            self.addCleanup(lambda: sql_api.get_engine().dispose())
            rules = ImagePlacement(memory_store('paris'))
            return PlacementAPI(
                calls.RetryingAPI(sql_api), 'paris', lambda: rules
            )

        for name, replacement in (
            ('get_db', get_db),
            ('reset_db', empty),
            ('reset_db_metadef', empty),
        ):
            patch = mock.patch.object(test_sqlalchemy, name, replacement)
            patch.start()
            self.addCleanup(patch.stop)
        # The tests look for the metadefs beside Glance's source tree.
        patch = mock.patch.object(
            base_metadef, 'METADEFS_DIR', os.path.abspath('etc/metadefs')
        )
        patch.start()
        self.addCleanup(patch.stop)
        super().setUp()


def _define():
    for name, test_class in inspect.getmembers(
        test_sqlalchemy, inspect.isclass
    ):
        if (
            test_class.__module__ == test_sqlalchemy.__name__
            and name.startswith('Test')
        ):
            for kind in KINDS:
                globals()[f'{name}_{kind}'] = type(
                    f'{name}_{kind}',
                    (OnDatabase, test_class),
                    {'__module__': __name__, 'kind': kind},
                )


_define()


def test_all_of_glances_tests_run():
    """Detects a Glance release that has fewer tests."""
    assert sum(
        attribute.startswith('test_')
        for test_class in globals().values()
        if inspect.isclass(test_class) and issubclass(test_class, OnDatabase)
        for attribute in dir(test_class)
    ) >= 252 * len(KINDS)
