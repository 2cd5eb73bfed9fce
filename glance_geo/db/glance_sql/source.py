# SPDX-License-Identifier: Apache-2.0
"""Glance's SQL database, read as records.

By Glance's own models, whose schema must be current (``glance-manage
db_sync``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import sqlalchemy as sa
from glance.db.sqlalchemy import models, models_metadef
from oslo_db.exception import DBError

from glance_geo.core import errors
from glance_geo.db.glance_sql import row_fields
from glance_geo.disk import sqlite

_BATCH = 500
_SCHEMES = ('mysql', 'mariadb', 'postgresql', 'cockroachdb')

Found = tuple[str, str, dict[str, Any]]
"""(kind, id, fields) of a record."""


def is_sql(url: str) -> bool:
    """Say whether a URL names an SQL database, rather than an engine.

    An SQLite file may be either: its tables tell.
    """
    scheme = url.partition(':')[0]
    return scheme.startswith('sql+') or scheme.partition('+')[0] in _SCHEMES


def _table(model: Any) -> sa.Table:
    return model.__table__


class SQLSource:
    """A connection to Glance's database; it only reads.

    :ivar unreadable: key -> why, of rows that were met and can't be read
    """

    def __init__(self, url: str, **options: Any):
        self.unreadable: dict[str, str] = {}
        made = sa.make_url(url.removeprefix('sql+'))
        if made.get_backend_name() == 'cockroachdb':
            from glance_geo.db.cockroachdb import plugin

            made = plugin.named(made)
        self._engine = sa.create_engine(made, **options)

    @classmethod
    def of_file(cls, path: str) -> SQLSource:
        """Return the source that an SQLite file is, which must be there.

        :raises ConfigurationInvalid: it has the schema of another release
        """
        source = cls(
            'sqlite://',
            poolclass=sa.pool.SingletonThreadPool,
            creator=lambda: sqlite.read_only(path),
        )
        source.check_schema()
        return source

    def close(self) -> None:
        self._engine.dispose()

    def check_schema(self) -> None:
        """Refuse a database that another release of Glance has made.

        :raises ConfigurationInvalid: saying what to do
        """
        from alembic import script
        from glance.db.sqlalchemy import alembic_migrations

        if not sa.inspect(self._engine).has_table('alembic_version'):
            return
        found = {
            row['version_num']
            for row in self.rows(
                sa.text('SELECT version_num FROM alembic_version')
            )
        }
        known = script.ScriptDirectory.from_config(
            alembic_migrations.get_alembic_config(self._engine)
        )
        last = known.revision_map.get_current_head('contract')
        if last not in found or not found <= set(known.get_heads()):
            raise errors.ConfigurationInvalid(
                f'the database has schema {", ".join(sorted(found))}; the '
                f'Glance installed here has {last}: '
                f'run its "glance-manage db_sync" there, or install the '
                f'Glance that made it'
            )

    def rows(self, query: Any) -> list[Any]:
        """Return what a query selects, as mappings."""
        try:
            with self._engine.connect() as connection:
                return list(connection.execute(query).mappings())
        except (sa.exc.SQLAlchemyError, DBError) as error:
            # Its text may hold the statement; never the URL.
            raise errors.BackendUnavailable(
                f'SQL database at {self._engine.url.host or "a file"}: '
                f'{str(error).splitlines()[0]}'
            ) from error

    @staticmethod
    def _live(model: Any) -> Any:
        table = _table(model)
        return (
            table.c.deleted.is_(False) if 'deleted' in table.c else sa.true()
        )

    def count(self) -> int:
        return sum(
            self.rows(
                sa.select(sa.func.count().label('n'))
                .select_from(_table(model))
                .where(self._live(model))
            )[0]['n']
            for model in (
                models.Image,
                models.Task,
                models_metadef.MetadefResourceType,
                models_metadef.MetadefNamespace,
            )
        )

    def _pages(self, model: Any, deleted: bool = False) -> Iterator[list[Any]]:
        """Yield the ids of live rows, or of deleted ones, a page at a time."""
        live = self._live(model)
        table, last = _table(model), None
        while True:
            query = (
                sa.select(table.c.id)
                .where(sa.not_(live) if deleted else live)
                .order_by(table.c.id)
                .limit(_BATCH)
            )
            if last is not None:
                query = query.where(table.c.id > last)
            page = [row['id'] for row in self.rows(query)]
            if page:
                yield page
            if len(page) < _BATCH:
                return
            last = page[-1]

    def _each(
        self,
        kind: str,
        model: Any,
        make: Callable[[list[Mapping[str, Any]]], Iterator[Found]],
    ) -> Iterator[Found]:
        """Yield the records of a model's live rows, a page at a time; a row
        that can't be read is remembered, and holds up no other."""
        table = _table(model)

        def made(ids: list[Any]) -> list[Found]:
            return list(
                make(
                    self.rows(
                        sa.select(table)
                        .where(table.c.id.in_(ids))
                        .order_by(table.c.id)
                    )
                )
            )

        for page in self._pages(model):
            try:
                found = made(page)
            except Exception:  # whatever a malformed value trips
                found = []
                for id in page:
                    found += self._alone(kind, id, made)
            yield from found

    def _alone(
        self, kind: str, id: Any, made: Callable[[list[Any]], list[Found]]
    ) -> list[Found]:
        try:
            return made([id])
        except Exception as error:
            if isinstance(error, errors.BackendUnavailable):
                self.rows(sa.select(1))  # it is not the row's fault
            self.unreadable[f'{kind}/{id}'] = str(error)
            return []

    def of(
        self,
        model: Any,
        column: str,
        ids: Sequence[Any],
        deleted: bool = False,
    ) -> dict[Any, list[Mapping[str, Any]]]:
        """Return the rows that belong to others, by those others.

        :param deleted: also those that Glance has marked as deleted
        """
        table = _table(model)
        found: dict[Any, list[Mapping[str, Any]]] = {}
        query = sa.select(table).where(
            sa.true() if deleted else self._live(model),
            table.c[column].in_(ids),
        )
        if 'id' in table.c:
            query = query.order_by(table.c.id)
        for row in self.rows(query):
            found.setdefault(row[column], []).append(row)
        return found

    def records(self, site: str) -> Iterator[Found]:
        """Yield everything that lives, as records of a site."""
        yield from self._images(site)
        yield from self._tasks()
        yield from self._metadefs()

    # -- images -----------------------------------------------------------
    def _images(self, site: str) -> Iterator[Found]:
        def make(page: list[Mapping[str, Any]]) -> Iterator[Found]:
            ids = [row['id'] for row in page]
            parts = [
                self.of(model, 'image_id', ids)
                for model in (
                    models.ImageProperty,
                    models.ImageTag,
                    models.ImageLocation,
                    models.ImageMember,
                )
            ]
            for row in page:
                yield (
                    'image',
                    row['id'],
                    row_fields.image(
                        row, site, *(part.get(row['id'], []) for part in parts)
                    ),
                )

        return self._each('image', models.Image, make)

    def deleted_images(self) -> Iterator[tuple[str, str | None]]:
        """Yield (id, owner) of the images that are marked as deleted."""
        table = _table(models.Image)
        for page in self._pages(models.Image, deleted=True):
            query = sa.select(table.c.id, table.c.owner)
            for row in self.rows(query.where(table.c.id.in_(page))):
                yield row['id'], row['owner']

    # -- tasks ------------------------------------------------------------
    def _tasks(self) -> Iterator[Found]:
        def make(page: list[Mapping[str, Any]]) -> Iterator[Found]:
            infos = self.of(
                models.TaskInfo, 'task_id', [row['id'] for row in page]
            )
            for row in page:
                yield (
                    'task',
                    row['id'],
                    row_fields.task(row, infos.get(row['id'], [])),
                )

        return self._each('task', models.Task, make)

    # -- metadata definitions ---------------------------------------------
    def _metadefs(self) -> Iterator[Found]:
        types: dict[int, str] = {}

        def make_types(page: list[Mapping[str, Any]]) -> Iterator[Found]:
            for row in page:
                types[row['id']] = row['name']
                yield (
                    'resource_type',
                    row['name'],
                    row_fields.resource_type(row),
                )

        def make(page: list[Mapping[str, Any]]) -> Iterator[Found]:
            ids = [row['id'] for row in page]
            parts = {
                kind: self.of(model, 'namespace_id', ids)
                for kind, model in (
                    ('object', models_metadef.MetadefObject),
                    ('property', models_metadef.MetadefProperty),
                    ('label', models_metadef.MetadefTag),
                    ('type', models_metadef.MetadefNamespaceResourceType),
                )
            }
            for row in page:
                found = row_fields.namespace(row)
                for kind, part in parts.items():
                    for place, held in enumerate(part.get(row['id'], [])):
                        name = (
                            types[held['resource_type_id']]
                            if kind == 'type'
                            else held['name']
                        )
                        found[f'{kind}:{name}'] = row_fields.content(
                            kind, row['namespace'], name, held, place
                        )
                yield 'namespace', row['namespace'], found

        yield from self._each(
            'resource_type', models_metadef.MetadefResourceType, make_types
        )
        yield from self._each(
            'namespace', models_metadef.MetadefNamespace, make
        )
