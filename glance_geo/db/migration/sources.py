# SPDX-License-Identifier: Apache-2.0
"""Opens what metadata is to be copied from."""

import sqlite3

from glance_geo.core import errors
from glance_geo.db.backends.sqlite.backend import path_of
from glance_geo.db.glance_sql import source
from glance_geo.db.migration import copy
from glance_geo.db.migration.read_only import open_reader
from glance_geo.disk import sqlite

_OURS = frozenset(('entries', 'terms', 'numbers'))


_GLANCES = frozenset(('images', 'image_properties', 'image_locations'))


def open_source(url: str, site: str) -> copy.Source:
    """Open what metadata is to be copied from: records, or a Glance's SQL
    database.

    :raises ConfigurationInvalid: it is neither
    """
    if url.startswith(('sqlite:', 'sqlite+', 'sql+sqlite')):
        path = path_of(_plain(url))
        if _holds_glances(path, url.startswith('sql+')):
            return copy.GlanceSource(source.SQLSource.of_file(path))
        url = f'sqlite:///{path}'
    elif source.is_sql(url):
        return copy.GlanceSource(source.SQLSource(url))
    return copy.RecordSource(open_reader(url, site))


def _plain(url: str) -> str:
    """Return an SQLite URL without SQLAlchemy's driver and options."""
    return 'sqlite:' + url.partition(':')[2].partition('?')[0]


def _holds_glances(path: str, preferred: bool) -> bool:
    """Say whether an SQLite file is a Glance's database.

    :param preferred: where the file holds both
    :raises ConfigurationInvalid: it holds neither, or can't be read
    """
    try:
        connection = sqlite.read_only(path)
        try:
            tables = {
                name
                for (name,) in connection.execute(
                    "SELECT name FROM sqlite_master WHERE type = 'table'"
                )
            }
            ours, glances = _OURS <= tables, _GLANCES <= tables
        finally:
            connection.close()
    except (sqlite3.Error, OSError) as error:
        raise errors.ConfigurationInvalid(
            f'{path}: {getattr(error, "strerror", None) or error}'
        ) from error
    if ours and glances:
        if preferred:
            return True
        raise errors.ConfigurationInvalid(
            f"{path} holds a Glance's database and records of glance_geo: "
            f"name it sql+sqlite:///{path} to mean Glance's"
        )
    if not ours and not glances:
        raise errors.ConfigurationInvalid(
            f"{path} holds neither metadata of glance_geo nor a Glance's "
            f'database'
        )
    return glances
