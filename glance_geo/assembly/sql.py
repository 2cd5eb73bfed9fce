# SPDX-License-Identifier: Apache-2.0
"""Sets up ``metadata_backend = sql``: Glance's own SQL data API, with safe
retries on MariaDB (Galera), PostgreSQL and CockroachDB.
"""

from __future__ import annotations

import contextlib
import functools
import logging
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from oslo_config import cfg

from glance_geo.conf import location_keys, options, registration
from glance_geo.core import errors

if TYPE_CHECKING:
    from glance_geo.core.interfaces.keys import RecordKeys
    from glance_geo.core.placement.defaults import DefaultPlacement
    from glance_geo.db.records.record_store import RecordStore

_SCHEMES = ('mysql+pymysql:', 'postgresql', 'cockroachdb')
SUPPORTED = 'a mysql+pymysql://, postgresql:// or cockroachdb:// URL'


def is_on(conf: cfg.ConfigOpts, *schemes: str) -> bool:
    """Return True if ``[database] connection`` begins with one of ``schemes``;
    by default, with any that glance_geo supports.
    """
    return (conf.database.connection or '').startswith(schemes or _SCHEMES)


def supports_agents(conf: cfg.ConfigOpts) -> bool:
    """Return False if the metadata is in a Glance database that agents cannot
    use, such as SQLite.
    """
    if conf[options.GROUP].metadata_backend != options.SQL:
        return True
    from oslo_db import options as db_options

    conf.register_opts(db_options.database_opts, 'database')
    return is_on(conf)


def configure(conf: cfg.ConfigOpts) -> None:
    """Adjust the ``[database]`` options if Glance's database is supported.

    Disables oslo.db's retries and adds the statement timeout.

    :raises ConfigurationInvalid: the URL is malformed, or the client library
        is not installed
    """
    from oslo_db import options as db_options

    db_options.set_defaults(conf)
    if not is_on(conf):
        return
    from glance_geo.db import sql_url

    sql_url.parse(conf.database.connection, '[database] connection')
    from glance_geo.db.sql import plugin

    # Disable oslo.db's retries, because glance_geo retries with its own
    # deadline.
    conf.set_override('max_retries', 0, group='database')
    # A lower value than the plugin's would allow stale reads.
    conf.set_override('mysql_wsrep_sync_wait', None, group='database')
    conf.set_override(
        'connection_parameters',
        plugin.parameters(
            conf.database.connection,
            conf.database.connection_parameters,
            conf[options.GROUP].sql_statement_timeout,
        ),
        group='database',
    )


def _url(conf: cfg.ConfigOpts) -> str:
    """Return the database's URL with its parameters and the plugin."""
    from glance_geo.db import sql_url
    from glance_geo.db.sql import plugin

    url = sql_url.parse(conf.database.connection, '[database] connection')
    url = url.update_query_string(conf.database.connection_parameters, True)
    return plugin.with_plugin(url).render_as_string(hide_password=False)


def _refuse_unsafe_server(conf: cfg.ConfigOpts) -> None:
    """Raise ``ConfigurationInvalid`` if the server is reachable and unsafe."""
    import sqlalchemy as sa

    from glance_geo.db.sql.database_errors import UnsupportedServer

    try:
        # glance-api starts during an outage, and checks each later connection.
        with contextlib.suppress(sa.exc.DBAPIError):
            sa.create_engine(
                _url(conf), poolclass=sa.NullPool
            ).connect().close()
    except (UnsupportedServer, sa.exc.ArgumentError, ValueError) as error:
        raise errors.ConfigurationInvalid(
            f'[database] connection: {error}'
        ) from error


def count_events(conf: cfg.ConfigOpts) -> None:
    """Forward this process's SQL retry and failure events to the agent's
    metrics. Safe to call again.
    """
    from glance_geo.assembly.local import local_agent
    from glance_geo.db.sql import events

    events.listen(local_agent(conf).sql_event)


def open_data_api(
    conf: cfg.ConfigOpts,
    records: Callable[[], RecordStore],
    default_placement: Sequence[DefaultPlacement],
) -> Any:
    """Return Glance's SQL data API, wrapped to limit list queries and verify
    location signatures. On a supported database, it also retries transactions
    and applies the placement rules.

    :param records: opens the site's record store; called at the first write
    :raises ConfigurationInvalid: the database server has unsafe settings
    """
    from glance.db.sqlalchemy import api as stock

    from glance_geo.assembly.local import local_agent
    from glance_geo.db.calls.new_locations import LocationCheckingAPI
    from glance_geo.db.glance_sql.bounds import BoundedAPI

    api: Any = stock
    if is_on(conf):
        from glance_geo.db.calls.placement import ImagePlacement
        from glance_geo.db.glance_sql.placement import PlacementAPI
        from glance_geo.db.sql.calls import RetryingAPI

        _refuse_unsafe_server(conf)
        count_events(conf)
        group = conf[options.GROUP]
        api = PlacementAPI(
            RetryingAPI(
                stock,
                group.sql_retry_time,
                group.sql_follower_reads and is_on(conf, 'cockroachdb'),
                local_agent(conf).changed,
            ),
            group.site_name,
            functools.cache(
                lambda: ImagePlacement(records(), default_placement)
            ),
        )
    return BoundedAPI(LocationCheckingAPI(api, location_keys.of(conf).verify))


def open_records(conf: cfg.ConfigOpts, keys: RecordKeys) -> RecordStore:
    """Open Glance's tables as a record store.

    :raises ConfigurationInvalid: Glance's database is not supported
    :raises BackendUnavailable: the database is unreachable
    """
    if not is_on(conf):
        raise errors.ConfigurationInvalid(
            '[glance_geo] metadata_backend = sql: the agent needs a '
            f'[database] connection that is {SUPPORTED}; with other '
            'databases, a geo store serves only the image data on its own node'
        )
    from glance_geo.assembly.local import local_agent
    from glance_geo.db.backends import open_backend
    from glance_geo.db.glance_sql.records import SQLRecords
    from glance_geo.db.glance_sql.source import SQLSource

    url = _url(conf)
    return SQLRecords(
        open_backend(url, record_version=True, shared=True),
        conf[options.GROUP].site_name,
        SQLSource(url),
        keys,
        local_agent(conf).changed,
        conf[options.GROUP].geo_trash_days,
    )


@contextlib.contextmanager
def open_database(conf: cfg.ConfigOpts) -> Iterator[Any]:
    """Yield the SQLAlchemy engine of Glance's database, for a command-line
    tool.

    Database errors, including those raised in the ``with`` block, are
    converted to one-line messages.

    :raises BackendUnavailable: the database cannot be opened or used
    :raises ConfigurationInvalid: the metadata is not in a supported Glance
        database
    """
    from oslo_db import exception
    from sqlalchemy.exc import SQLAlchemyError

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
    except (exception.DBError, SQLAlchemyError) as error:
        from glance_geo.db.sql import error_translation

        raise errors.BackendUnavailable(
            f'[database] connection: {error_translation.explain(error)}'
        ) from error
    finally:
        if database is not None:
            database.dispose()


def engine(conf: cfg.ConfigOpts) -> Any:
    """Return the SQLAlchemy engine of Glance's database.

    :raises ConfigurationInvalid: ``metadata_backend`` is not ``sql``, or the
        database is not supported
    """
    registration.register(conf)
    backend = conf[options.GROUP].metadata_backend
    if backend != options.SQL:
        raise errors.ConfigurationInvalid(
            '[glance_geo] metadata_backend is not sql: this command applies '
            "only to Glance's own SQL database"
        )
    if not is_on(conf):
        raise errors.ConfigurationInvalid(
            f'[database] connection is not {SUPPORTED}: use glance-manage for '
            'other databases'
        )
    from glance.db.sqlalchemy import api

    return api.get_engine()
