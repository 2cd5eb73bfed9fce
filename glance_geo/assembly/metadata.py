# SPDX-License-Identifier: Apache-2.0
"""Opens metadata: the data API's, and others to move from or to."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo.assembly import glance, sql
from glance_geo.conf import agent_options, options, registration
from glance_geo.core import errors

if TYPE_CHECKING:
    from glance_geo.db.api import DataAPI
    from glance_geo.db.migration.copy import MigrationSource
    from glance_geo.db.migration.read_only import BackendReader
    from glance_geo.db.records.record_store import RecordStore


_sql_records: RecordStore | None = None


def _records(conf: cfg.ConfigOpts, url: str) -> RecordStore:
    from glance_geo.core.records.limits import WIDEST
    from glance_geo.db.backends import open_backend
    from glance_geo.db.records.record_store import RecordStore

    registration.register(conf)
    options.check_site(conf)
    # Records that an operator imports were stored elsewhere before, maybe
    # under wider limits.
    return RecordStore(
        open_backend(url),
        conf[options.GROUP].site_name,
        fence_dir=conf[options.GROUP].fence_dir,
        has_peers=bool(agent_options.peers(conf)),
        limits=WIDEST,
    )


@contextlib.contextmanager
def metadata_target(conf: cfg.ConfigOpts, url: str) -> Iterator[RecordStore]:
    """Open the records at a URL, as this site.

    :raises ConfigurationInvalid: it is no metadata engine's
    """
    records = _records(conf, url)
    try:
        yield records
    finally:
        records.backend.close()


@contextlib.contextmanager
def metadata_source(
    conf: cfg.ConfigOpts, url: str
) -> Iterator[MigrationSource]:
    """Open a metadata engine, or a Glance's SQL database, to read from.

    :raises ConfigurationInvalid: nothing like that is there
    """
    from glance_geo.db.migration import sources

    registration.register(conf)
    options.check_site(conf)
    source = sources.open_source(url, conf[options.GROUP].site_name)
    try:
        yield source
    finally:
        source.close()


@contextlib.contextmanager
def metadata_reader(conf: cfg.ConfigOpts, url: str) -> Iterator[BackendReader]:
    """Open the records at a URL to read them, as this site's.

    :raises ConfigurationInvalid: there are none
    """
    from glance_geo.db.migration import read_only

    registration.register(conf)
    options.check_site(conf)
    if url == options.SQL:
        raise errors.ConfigurationInvalid(
            "[glance_geo] metadata_backend = sql: metadata is in Glance's "
            "own database, and this is for glance_geo's own engines"
        )
    reader = read_only.open_reader(url, conf[options.GROUP].site_name)
    try:
        yield reader
    finally:
        reader.backend.close()


@contextlib.contextmanager
def present_records(conf: cfg.ConfigOpts) -> Iterator[BackendReader | None]:
    """Open this node's own records to read them; None where there is no
    database yet. Makes none.

    :raises ConfigurationInvalid: what is there can't be read
    """
    from glance_geo.db.backends import open_backend
    from glance_geo.db.migration.read_only import BackendReader

    group = conf[options.GROUP]
    try:
        engine = open_backend(group.metadata_backend, read_only=True)
    except errors.ConfigurationInvalid as error:
        if not isinstance(error.__cause__, FileNotFoundError):
            raise
        yield None
        return
    try:
        yield BackendReader(engine, group.site_name)
    finally:
        engine.close()


def installed_data_api(conf: cfg.ConfigOpts) -> DataAPI:
    """Return the data API of this process, opened if need be.

    :raises ConfigurationInvalid: naming the option
    """
    registration.register(conf)
    if conf[options.GROUP].metadata_backend == options.SQL:
        raise errors.ConfigurationInvalid(
            "[glance_geo] metadata_backend = sql: metadata is in Glance's "
            "own database, and this is for glance_geo's own engines"
        )
    return glance.PROCESS.open(conf)


def records(conf: cfg.ConfigOpts) -> RecordStore:
    """Return the records that replication follows, opened if need be.

    :raises ConfigurationInvalid: naming the option
    """
    global _sql_records
    registration.register(conf)
    if conf[options.GROUP].metadata_backend != options.SQL:
        return glance.PROCESS.records(conf)
    if _sql_records is None:
        options.check_site(conf)
        if not sql.on_cockroachdb(conf):
            raise errors.ConfigurationInvalid(
                '[glance_geo] metadata_backend = sql: the agent needs a '
                '[database] connection = cockroachdb://…; on other databases '
                'geo stores serve what their node holds'
            )
        from glance_geo.db.backends import open_backend
        from glance_geo.db.glance_sql.records import SQLRecords
        from glance_geo.db.glance_sql.source import SQLSource

        sql.count_events(conf)
        url = conf.database.connection
        _sql_records = SQLRecords(
            open_backend(url), conf[options.GROUP].site_name, SQLSource(url)
        )
    return _sql_records


def sql_records_tables(conf: cfg.ConfigOpts) -> None:
    """Make the tables of what agents write beside Glance's own."""
    from glance_geo.db.backends import open_backend

    open_backend(conf.database.connection).close()
