# SPDX-License-Identifier: Apache-2.0
"""Opens the site's metadata, and the sources and targets of migrations."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo.assembly import glance
from glance_geo.conf import agent_options, options, registration
from glance_geo.core import errors

if TYPE_CHECKING:
    from glance_geo.core.records.record import Record
    from glance_geo.db.api import DataAPI
    from glance_geo.db.migration.copy import MigrationSource
    from glance_geo.db.migration.read_only import BackendReader
    from glance_geo.db.records.record_store import RecordStore


def refuse_sql(url: str) -> None:
    """Check that a ``metadata_backend`` is not Glance's own database.

    :raises ConfigurationInvalid: the value is ``sql``
    """
    if url == options.SQL:
        raise errors.ConfigurationInvalid(
            "[glance_geo] metadata_backend = sql: metadata is in Glance's "
            'own database, but this operation requires a glance_geo '
            'metadata backend such as SQLite or Redis'
        )


def _records(conf: cfg.ConfigOpts, url: str) -> RecordStore:
    from glance_geo.core.records.limits import WIDEST
    from glance_geo.db.backends import open_backend
    from glance_geo.db.records.record_store import RecordStore

    registration.register(conf)
    options.check_site(conf)
    # Imported records may have been stored under higher size limits.
    return RecordStore(
        open_backend(url),
        conf[options.GROUP].site_name,
        fence_dir=conf[options.GROUP].fence_dir,
        has_peers=bool(agent_options.peers(conf)),
        limits=WIDEST,
    )


@contextlib.contextmanager
def metadata_target(conf: cfg.ConfigOpts, url: str) -> Iterator[RecordStore]:
    """Open a metadata backend as the destination of a migration.

    Records are written under the site name in ``conf``. The context manager
    closes the backend on exit.

    :raises ConfigurationInvalid: the URL is not a usable metadata backend
    """
    records = _records(conf, url)
    with contextlib.closing(records.backend):
        records.new_database.accept()
        yield records


@contextlib.contextmanager
def metadata_source(
    conf: cfg.ConfigOpts, url: str, target: str = ''
) -> Iterator[MigrationSource]:
    """Open a metadata backend or a Glance SQL database as a migration source.

    :param target: URL of the migration's target
    :raises ConfigurationInvalid: the URL refers to neither
    """
    from glance_geo.db.migration import sources

    registration.register(conf)
    options.check_site(conf)
    source = sources.open_source(url, conf[options.GROUP].site_name, target)
    with contextlib.closing(source):
        yield source


@contextlib.contextmanager
def metadata_reader(conf: cfg.ConfigOpts, url: str) -> Iterator[BackendReader]:
    """Open the metadata backend at ``url`` to read this site's records.

    The backend is opened read-only, and is closed when the context exits.

    :raises ConfigurationInvalid: the URL is ``sql`` (Glance's own database),
        or the backend contains no metadata
    """
    from glance_geo.db.migration import read_only

    registration.register(conf)
    options.check_site(conf)
    refuse_sql(url)
    reader = read_only.open_reader(url, conf[options.GROUP].site_name)
    with contextlib.closing(reader.backend):
        yield reader


@contextlib.contextmanager
def present_records(conf: cfg.ConfigOpts) -> Iterator[BackendReader | None]:
    """Open this node's configured metadata backend read-only.

    Yields None if the database does not exist yet, and never creates it.

    :raises ConfigurationInvalid: the database exists but cannot be read
    """
    from glance_geo.db.backends import open_backend
    from glance_geo.db.migration.read_only import BackendReader

    group = conf[options.GROUP]
    try:
        backend = open_backend(group.metadata_backend, read_only=True)
    except errors.ConfigurationInvalid as error:
        if not isinstance(error.__cause__, FileNotFoundError):
            raise
        yield None
        return
    with contextlib.closing(backend):
        yield BackendReader(backend, group.site_name)


def sites_of_ca(conf: cfg.ConfigOpts, ca_dir: Path) -> list[Record]:
    """Return the site records of the cloud that uses a certificate authority.

    The result is empty if this host is no node of that cloud, if its metadata
    is unavailable, or if its site is retired and receives no updates.
    """
    from glance_geo.replication.cluster import membership
    from glance_geo.replication.pki import ca

    group = conf[options.GROUP]
    with contextlib.suppress(errors.GeoError, OSError, ValueError):
        if not (group.ca_file and ca.is_related(ca_dir, group.ca_file)):
            return []
        options.check_site(conf)
        if group.metadata_backend == options.SQL:
            sites = list(records(conf).list('site'))
        else:
            with present_records(conf) as reader:
                sites = list(reader.list('site')) if reader else []
        if group.site_name not in membership.retired_sites(sites):
            return sites
    return []


def installed_data_api(conf: cfg.ConfigOpts) -> DataAPI:
    """Return glance_geo's implementation of Glance's database API.

    The object is shared within the process, and is opened on first use.

    :raises ConfigurationInvalid: an option is invalid, or ``metadata_backend``
        is ``sql`` (Glance's own database)
    """
    registration.register(conf)
    refuse_sql(conf[options.GROUP].metadata_backend)
    return glance.PROCESS.open(conf)


def records(conf: cfg.ConfigOpts) -> RecordStore:
    """Return this process's record store, opening it if necessary.

    With ``metadata_backend = sql``, the store is a view of Glance's tables.

    :raises ConfigurationInvalid: an option is invalid, or Glance's SQL
        database is not supported
    :raises BackendUnavailable: the database is unreachable
    """
    registration.register(conf)
    return glance.PROCESS.records(conf)


def create_sql_record_tables(conf: cfg.ConfigOpts) -> None:
    """Create the tables for the agents' metadata, if they are missing.

    With ``metadata_backend = sql``, the agents keep their own records, such as
    the list of sites, in extra tables of Glance's database.
    """
    from glance_geo.db.backends import open_backend

    open_backend(conf.database.connection).close()
