# SPDX-License-Identifier: Apache-2.0
"""Fixtures that compare our data API with Glance's SQL data API."""

import datetime

import pytest
from glance.db.sqlalchemy import api as stock_api
from glance.db.sqlalchemy import models
from hypothesis import HealthCheck, Phase
from oslo_config import cfg
from oslo_db import options as db_options

SUPPRESSED = [
    HealthCheck.too_slow,
    HealthCheck.data_too_large,
    HealthCheck.function_scoped_fixture,
]
# Shrinking would take minutes, because every example refills a database.
PHASES = (Phase.explicit, Phase.reuse, Phase.generate)


TIMES = [datetime.datetime(2026, 1, day) for day in (1, 2, 3)]


@pytest.fixture(scope='module')
def stock():
    db_options.set_defaults(cfg.CONF)
    cfg.CONF.set_override('connection', 'sqlite://', group='database')
    # A new connection would find an empty database.
    cfg.CONF.set_override('connection_recycle_time', -1, group='database')
    stock_api.clear_db_env()
    models.BASE.metadata.create_all(stock_api.get_engine())
    yield stock_api
    stock_api.clear_db_env()
    cfg.CONF.clear_override('connection', group='database')
    cfg.CONF.clear_override('connection_recycle_time', group='database')


def clear(stock):
    with stock.get_engine().begin() as connection:
        for table in reversed(models.BASE.metadata.sorted_tables):
            connection.execute(table.delete())
