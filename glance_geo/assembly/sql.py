# SPDX-License-Identifier: Apache-2.0
"""Sets up ``metadata_backend = sql``: Glance's own SQL data API, with safe
retries on CockroachDB.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator
from typing import Any

from oslo_config import cfg

from glance_geo.conf import location_keys, options, registration
from glance_geo.core import errors


def on_cockroachdb(conf: cfg.ConfigOpts) -> bool:
    """Return True if ``[database] connection`` is a CockroachDB URL."""
    return (conf.database.connection or '').startswith('cockroachdb')


def configure(conf: cfg.ConfigOpts) -> None:
    """Adjust the ``[database]`` options if Glance's database is CockroachDB.

    Disables oslo.db's retries and adds the statement timeout.

    :raises ConfigurationInvalid: the URL is malformed, or the client library
        is not installed
    """
    from oslo_db import options as db_options

    db_options.set_defaults(conf)
    if not on_cockroachdb(conf):
        return
    from glance_geo.db import sql_url

    sql_url.parse(conf.database.connection, '[database] connection')
    from glance_geo.db.cockroachdb import plugin

    # Disable oslo.db's retries, because glance_geo retries with its own
    # deadline.
    conf.set_override('max_retries', 0, group='database')
    conf.set_override(
        'connection_parameters',
        plugin.parameters(
            conf.database.connection,
            conf.database.connection_parameters,
            conf[options.GROUP].sql_statement_timeout,
        ),
        group='database',
    )


def count_events(conf: cfg.ConfigOpts) -> None:
    """Forward this process's SQL retry and failure events to the agent's
    metrics. Safe to call again.
    """
    from glance_geo.assembly.local import local_agent
    from glance_geo.db.cockroachdb import events

    events.listen(local_agent(conf).sql_event)


def open_data_api(conf: cfg.ConfigOpts) -> Any:
    """Return Glance's SQL data API, wrapped to limit list queries, verify
    location signatures and, on CockroachDB, retry transactions.
    """
    from glance.db.sqlalchemy import api as stock

    from glance_geo.assembly.local import local_agent
    from glance_geo.db.calls.new_locations import LocationCheckingAPI
    from glance_geo.db.glance_sql.bounds import BoundedAPI

    verify = location_keys.of(conf).verify
    if not on_cockroachdb(conf):
        return BoundedAPI(LocationCheckingAPI(stock, verify))
    from glance_geo.db.cockroachdb.calls import RetryingAPI

    count_events(conf)
    group = conf[options.GROUP]
    return BoundedAPI(
        LocationCheckingAPI(
            RetryingAPI(
                stock,
                group.sql_retry_time,
                group.sql_follower_reads,
                local_agent(conf).changed,
            ),
            verify,
        )
    )


@contextlib.contextmanager
def open_database(conf: cfg.ConfigOpts) -> Iterator[Any]:
    """Yield the SQLAlchemy engine of Glance's database, for a command-line
    tool.

    Database errors, including those raised in the ``with`` block, are
    converted to one-line messages.

    :raises BackendUnavailable: the database cannot be opened or used
    :raises ConfigurationInvalid: the metadata is not in a Glance database on
        CockroachDB
    """
    from oslo_db import exception
    from sqlalchemy.exc import ArgumentError

    # These loggers advise on URLs, and add tracebacks to errors that we
    # report in one line.
    for noisy in ('engines', 'exc_filters'):
        logging.getLogger(f'oslo_db.sqlalchemy.{noisy}').setLevel(
            logging.ERROR
        )
    database = None
    try:
        database = engine(conf)
        yield database
    except (exception.DBError, ArgumentError) as error:
        from glance_geo.db.cockroachdb import error_translation

        raise errors.BackendUnavailable(
            f'[database] connection: {error_translation.explain(error)}'
        ) from error
    finally:
        if database is not None:
            database.dispose()


def engine(conf: cfg.ConfigOpts) -> Any:
    """Return the SQLAlchemy engine of Glance's database.

    :raises ConfigurationInvalid: ``metadata_backend`` is not ``sql``, or the
        database is not CockroachDB
    """
    registration.register(conf)
    backend = conf[options.GROUP].metadata_backend
    if backend != options.SQL:
        raise errors.ConfigurationInvalid(
            '[glance_geo] metadata_backend is not sql: this command applies '
            "only to Glance's own SQL database"
        )
    if not on_cockroachdb(conf):
        raise errors.ConfigurationInvalid(
            '[database] connection is not a cockroachdb:// URL: use '
            'glance-manage for other databases'
        )
    from glance.db.sqlalchemy import api

    return api.get_engine()
