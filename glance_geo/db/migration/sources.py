# SPDX-License-Identifier: Apache-2.0
"""Detects the type of a migration's source database and opens it."""

import contextlib
import sqlite3

from glance_geo.core import errors
from glance_geo.db.backends.sqlite.backend import path_of
from glance_geo.db.glance_sql import source
from glance_geo.db.migration import copy
from glance_geo.db.migration.read_only import open_reader
from glance_geo.disk import sqlite

_GEO_TABLES = frozenset(('entries', 'terms', 'numbers'))


_GLANCE_TABLES = frozenset(('images', 'image_properties', 'image_locations'))


def open_source(url: str, site: str, target: str = '') -> copy.MigrationSource:
    """Open the source of a metadata migration: a glance_geo metadata backend
    or a Glance SQL database.

    The type of an SQL database is detected from its tables. If it has both,
    the URL must start with ``sql+`` for Glance's tables, or with ``geo+``.

    :param site: name of the site that wrote to the source, if it is a metadata
        backend
    :param target: URL of the migration's target. If it equals ``url``, the
        source can only be Glance's tables.
    :raises ConfigurationInvalid: the source is unreadable, ambiguous or of
        neither type
    """
    if url.startswith('geo+'):
        url = url.removeprefix('geo+')
    elif url.startswith(('sqlite:', 'sqlite+', 'sql+sqlite')):
        path = path_of(_plain_url(url))
        if _is_glance_database(path, url.startswith('sql+')):
            return copy.GlanceSource(source.SQLSource.from_file(path))
        url = f'sqlite:///{path}'
    elif source.is_sql(url):
        database = source.SQLSource(url)
        is_glance = url.startswith('sql+') or url == target
        tables = set() if is_glance else database.table_names()
        if 'geo_entries' not in tables:
            return copy.GlanceSource(database)
        database.close()
        if _GLANCE_TABLES <= tables:
            raise errors.ConfigurationInvalid(
                "the source database contains both Glance's tables and "
                'glance_geo metadata: put "sql+" before the URL to read '
                'Glance\'s tables, or "geo+" to read the glance_geo metadata'
            )
    return copy.RecordSource(open_reader(url, site))


def _plain_url(url: str) -> str:
    """Return an SQLite URL without SQLAlchemy's driver and options."""
    return 'sqlite:' + url.partition(':')[2].partition('?')[0]


def _is_glance_database(path: str, prefer_glance: bool) -> bool:
    """Return True if an SQLite file is a Glance database, False if it is a
    glance_geo backend.

    :param prefer_glance: choose Glance's tables if the file contains both
    :raises ConfigurationInvalid: the file is unreadable, contains neither, or
        contains both without ``prefer_glance``
    """
    try:
        with contextlib.closing(sqlite.read_only(path)) as connection:
            tables = {
                name
                for (name,) in connection.execute(
                    "SELECT name FROM sqlite_master WHERE type = 'table'"
                )
            }
            has_geo_tables, has_glance_tables = (
                _GEO_TABLES <= tables,
                _GLANCE_TABLES <= tables,
            )
    except (sqlite3.Error, OSError) as error:
        raise errors.ConfigurationInvalid(
            f'{path}: {getattr(error, "strerror", None) or error}'
        ) from error
    if has_geo_tables and has_glance_tables:
        if prefer_glance:
            return True
        raise errors.ConfigurationInvalid(
            f'{path} contains both a Glance database and glance_geo '
            'metadata: to read the Glance database, use the URL '
            f'sql+sqlite:///{path}'
        )
    if not has_geo_tables and not has_glance_tables:
        raise errors.ConfigurationInvalid(
            f'{path} contains neither glance_geo metadata nor a Glance '
            'database: check the path'
        )
    return has_glance_tables
