# SPDX-License-Identifier: Apache-2.0
"""The records of a site whose images are in Glance's own SQL database.

Images are read there, as they are at the moment; what agents write (sites,
holdings) is in tables beside Glance's. The database brings both to all sites.
"""

import datetime
import json
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import sqlalchemy as sa
from glance.db.sqlalchemy import models

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend
from glance_geo.core.records import codec, image_fields
from glance_geo.core.records.families import PROPERTIES
from glance_geo.core.records.record import Context, Record, Unreadable, write
from glance_geo.db.glance_sql.source import SQLSource
from glance_geo.db.records import index_terms
from glance_geo.db.records.change_feed import PASS_SECONDS
from glance_geo.db.records.local_state import wall_ms
from glance_geo.db.records.record_store import OF_AGENTS, RecordStore

_CHANGED = 'sql'
# Glance's clocks, at all sites, set when an image was changed.
_OVERLAP_MS = 120_000
_BATCH = 200
# Decisions are few, and nobody waits for them.
_LOOK_SECONDS = 30.0
SITE = 'site'
"""In a location's metadata: where its bits were uploaded."""


def _check(kind: str) -> None:
    """Refuse what is not written by agents.

    :raises ConfigurationInvalid: saying who has it
    """
    if kind not in OF_AGENTS:
        raise errors.ConfigurationInvalid(
            f"metadata_backend = sql: {kind} is in Glance's own database, "
            f'which Glance alone changes: use its API and glance-manage'
        )


def _home(locations: Sequence[Mapping[str, Any]]) -> str | None:
    """Return the site of an image's first upload."""
    for row in locations:
        metadata = row['meta_data']
        if isinstance(metadata, str):
            metadata = json.loads(metadata or '{}')
        if (metadata or {}).get(SITE):
            return metadata[SITE]
    return None


def image_record(
    site: str,
    row: Mapping[str, Any],
    properties: Sequence[Mapping[str, Any]],
    locations: Sequence[Mapping[str, Any]],
) -> Record:
    """Return an image's record, deleted ones' too.

    :param site: whose record it is to be
    """
    wanted = {
        name: row[name]
        for name in (
            *image_fields.PLAIN,
            *image_fields.DATA,
            'status',
            'deleted',
        )
    }
    for name in ('created_at', 'updated_at', 'deleted_at'):
        wanted[name] = image_fields.to_us(row[name])
    fields = {
        **image_fields.image_changes({}, wanted),
        'home': _home(locations),
    }
    for prop in properties:
        fields[PROPERTIES.field(prop['name'])] = {
            'value': prop['value'],
            'removed': False,
        }
    for place, found in enumerate(locations):
        fields[
            image_fields.location_field(row['id'], found['value'], found['id'])
        ] = image_fields.new_location(
            {'url': found['value'], 'metadata': {}, 'status': found['status']},
            [0, place],
            site,
            wanted['updated_at'],
        )
    return write(Record('image', row['id']), _CHANGED, 0, fields, 1)


class SQLRecords(RecordStore):
    """What replication sees of such a site.

    Agents write sites and holdings. All else is Glance's: images are read
    from its tables, and a call that would write one, or read other kinds,
    where nobody looks for them raises ConfigurationInvalid.
    """

    def __init__(self, engine: MetadataBackend, site: str, source: SQLSource):
        super().__init__(engine, site)
        self._source = source
        self._shown: dict[str, bytes] = {}
        self._times: set[int] = set()
        self._next_pass = 0.0
        self._decided: dict[str, bytes] = {}
        self._next_look = 0.0

    @property
    def has_change_feed(self) -> bool:
        """Images change without a word to us."""
        return False

    # -- images -----------------------------------------------------------
    def _images(self, where: Any) -> Iterator[Record]:
        table, last = models.Image.__table__, ''
        while True:
            page = self._source.rows(
                sa.select(table)
                .where(where, table.c.id > last)
                .order_by(table.c.id)
                .limit(_BATCH)
            )
            if not page:
                return
            ids = [row['id'] for row in page]
            properties = self._source.of(models.ImageProperty, 'image_id', ids)
            locations = self._source.of(
                models.ImageLocation, 'image_id', ids, deleted=True
            )
            for row in page:
                yield image_record(
                    self.site,
                    row,
                    properties.get(row['id'], []),
                    locations.get(row['id'], []),
                )
            if len(page) < _BATCH:
                return
            last = ids[-1]

    def get(self, kind: str, id: str) -> Record | None:
        if kind != 'image':
            return super().get(kind, id)
        return next(self._images(models.Image.__table__.c.id == id), None)

    def images_of(self, id: str) -> Sequence[Record]:
        found = self.get('image', id)
        return [] if found is None else [found]

    def list(self, kind: str) -> Iterator[Record]:
        if kind != 'image':
            yield from super().list(kind)
            return
        yield from self._images(sa.true())

    def list_strict(self, kind: str) -> Iterator[Record]:
        yield from (
            self._images(sa.true())
            if kind == 'image'
            else super().list_strict(kind)
        )

    def states(self, keys: Sequence[str]) -> Iterator[Record | Unreadable]:
        images = [key for key in keys if key.startswith('image/')]
        for key in images:
            found = self.get(*key.split('/', 1))
            if found is not None:
                yield found
        yield from super().states([key for key in keys if key not in images])

    def all_states(self) -> Iterator[Record | Unreadable]:
        yield from super().all_states()
        yield from self._images(sa.true())

    def seen_at(self, key: str) -> Context:
        kind, _, id = key.partition('/')
        if kind != 'image':
            return super().seen_at(key)
        found = self.get(kind, id)
        return {} if found is None else found.seen

    # -- what is refused --------------------------------------------------
    def walk(self, index: str, *how: Any, **more: Any) -> Iterator[Record]:
        _check(index.removeprefix(index_terms.kind_index('')))
        return super().walk(index, *how, **more)

    def _write(self, kind: str, *how: Any) -> Any:
        _check(kind)
        return super()._write(kind, *how)

    def merge(self, incoming: Record) -> bool:
        _check(incoming.kind)
        return super().merge(incoming)

    def drop(self, key: str) -> bool:
        _check(key.partition('/')[0])
        return super().drop(key)

    def purge(self, key: str, token: Any) -> bool:
        _check(key.partition('/')[0])
        return super().purge(key, token)

    def compact_tombstone(self, record: Record, token: Any) -> bool:
        _check(record.kind)
        return super().compact_tombstone(record, token)

    # -- following --------------------------------------------------------
    def vector(self) -> Context:
        return {_CHANGED: wall_ms()}

    def newer(self, than: Mapping[str, int]) -> Iterator[Record]:
        """Yield the images that changed since, and now and then the decisions
        which sites hold them.

        For one follower: it gets an image again only when that differs from
        what it was shown last.
        """
        if _CHANGED not in than:
            times = self._all_times()
            yield from self.list('image')
            self._times = set(times)
            yield from self._new_decisions()
            return
        shown: dict[str, bytes] = {}
        for record in self._changed(than[_CHANGED]):
            state = codec.encode(record)
            if shown.get(record.id, self._shown.get(record.id)) != state:
                yield record
            # Here, the follower has dealt with it.
            shown[record.id] = state
        self._shown = shown
        if time.monotonic() >= self._next_look:
            yield from self._new_decisions()

    def _new_decisions(self) -> Iterator[Record]:
        """Yield those that are not as the follower was shown them."""
        self._next_look = time.monotonic() + _LOOK_SECONDS
        for record in self.list('placement'):
            state = codec.encode(record)
            if self._decided.get(record.id) != state:
                yield record
                self._decided[record.id] = state

    def _changed(self, at: int) -> Iterator[Record]:
        since = datetime.datetime.fromtimestamp(
            (at - _OVERLAP_MS) / 1000, datetime.UTC
        ).replace(tzinfo=None)
        table = models.Image.__table__
        yield from self._images(
            sa.or_(table.c.updated_at >= since, table.c.deleted_at >= since)
        )
        if time.monotonic() < self._next_pass:
            return
        # Also what was given the time of a clock that is behind.
        times = self._all_times()
        late = [times[place] for place in times.keys() - self._times]
        for start in range(0, len(late), _BATCH):
            yield from self._images(
                table.c.id.in_(late[start : start + _BATCH])
            )
        self._times = set(times)
        self._next_pass = time.monotonic() + PASS_SECONDS

    def _all_times(self) -> dict[int, str]:
        """Return each image by its times, as one number."""
        table = models.Image.__table__
        return {
            hash(tuple(row.values())): row['id']
            for row in self._source.rows(
                sa.select(table.c.id, table.c.updated_at, table.c.deleted_at)
            )
        }
