# SPDX-License-Identifier: Apache-2.0
"""The record store of a site that keeps its images in Glance's own SQL
database.

Image records are built from Glance's tables on each read. The records that
agents write, such as sites and replica reports, are stored in extra tables of
the same database. The database itself replicates both to all sites.
"""

import datetime
import json
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import sqlalchemy as sa
from glance.db.sqlalchemy import models

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend
from glance_geo.core.interfaces.keys import RecordKeys
from glance_geo.core.records import codec, image_fields
from glance_geo.core.records.families import PROPERTIES
from glance_geo.core.records.record import Context, Record, Unreadable, write
from glance_geo.db.glance_sql import extra_fields
from glance_geo.db.glance_sql.source import SQLSource
from glance_geo.db.records import index_terms
from glance_geo.db.records.change_feed import PASS_SECONDS
from glance_geo.db.records.gc import RecordCollector
from glance_geo.db.records.local_state import wall_ms
from glance_geo.db.records.record_store import AGENT_KINDS, Change, RecordStore
from glance_geo.db.records.replication_log import ReplicationLog

_CHANGED = 'sql'
# Polls overlap because Glance sets an image's timestamps from the clock of
# whichever site made the change.
_OVERLAP_MS = 120_000
_BATCH = 200
SITE = 'site'
"""Key in a location's metadata that names the site that received the upload.
"""


def _check_agent_kind(kind: str) -> None:
    """Check that agents, not Glance, own records of this kind.

    :raises ConfigurationInvalid: Glance's tables store this kind of record
    """
    if kind not in AGENT_KINDS:
        raise errors.ConfigurationInvalid(
            f'cannot access {kind} records: with metadata_backend = sql they '
            "are stored in Glance's own database, which only Glance may "
            'change; use the Glance API or glance-manage'
        )


def upload_site(location_metadata: Iterable[Any]) -> str | None:
    """Return the site that received an image's first upload, or None if
    unknown.

    :param location_metadata: the metadata of each of the image's locations, as
        a mapping or as JSON text
    """
    for metadata in location_metadata:
        if isinstance(metadata, str):
            metadata = json.loads(metadata or '{}')
        if (metadata or {}).get(SITE):
            return metadata[SITE]
    return None


def image_values(
    row: Mapping[str, Any],
    properties: Sequence[Mapping[str, Any]],
    home: str | None,
) -> dict[str, Any]:
    """Return the record fields for an image's columns and properties.

    :param row: the image's row in the ``images`` table
    :param properties: its rows in ``image_properties`` that are not deleted
    :param home: the image's home site, unless a drain has moved it
    """
    columns = {
        name: row[name]
        for name in (
            *image_fields.PLAIN,
            *image_fields.DATA,
            'status',
            'deleted',
        )
    }
    for name in image_fields.TIMES:
        columns[name] = image_fields.to_us(row[name])
    fields = {**image_fields.image_changes({}, columns), 'home': home}
    for prop in properties:
        if not extra_fields.is_reserved(prop['name']):
            fields[PROPERTIES.field(prop['name'])] = {
                'value': prop['value'],
                'removed': False,
            }
    return fields | extra_fields.from_properties(properties)


def image_record(
    site: str,
    row: Mapping[str, Any],
    properties: Sequence[Mapping[str, Any]],
    locations: Sequence[Mapping[str, Any]],
) -> Record:
    """Build an image record from rows of Glance's SQL tables. The image may be
    deleted.

    :param site: the site to which locations outside the geo store are
        attributed
    :param row: the image's row in the ``images`` table
    :param properties: its rows in ``image_properties``
    :param locations: its rows in ``image_locations``
    """
    fields = image_values(
        row,
        properties,
        upload_site(location['meta_data'] for location in locations),
    )
    for position, location in enumerate(locations):
        fields[
            image_fields.location_field(
                row['id'], location['value'], location['id']
            )
        ] = image_fields.new_location(
            {
                'url': location['value'],
                'metadata': {},
                'status': location['status'],
            },
            [0, position],
            site,
            fields['updated_at'],
        )
    return write(Record('image', row['id']), _CHANGED, 0, fields, 1)


class SQLRecords(RecordStore):
    """Record store for a site that keeps images in Glance's SQL database.

    Images come from Glance's tables, and only their ``extra_fields`` can be
    changed. The agents' own records, such as those that describe sites and the
    replicas on each node, are stored in a separate, writable metadata backend.
    Any other write, and a scan of the indexes of any other kind of record,
    raises ConfigurationInvalid.
    """

    def __init__(
        self,
        backend: MetadataBackend,
        site: str,
        source: SQLSource,
        keys: RecordKeys | None = None,
        changed: Callable[[], None] = lambda: None,
        trash_days: float = 0.0,
    ):
        self._source = source
        super().__init__(
            backend, site, changed, keys=keys, trash_days=trash_days
        )

    def _create_log(self, fence_dir: str | None) -> ReplicationLog:
        return SQLChangeLog(self, self._source)

    def _create_collector(self) -> RecordCollector:
        return _AgentRecordCollector(self)

    # -- images -----------------------------------------------------------
    def images_where(self, where: Any) -> Iterator[Record]:
        """Yield the images that match an SQLAlchemy condition, by ID."""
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
            properties = self._source.child_rows(
                models.ImageProperty, 'image_id', ids
            )
            locations = self._source.child_rows(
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
        return next(self.images_where(models.Image.__table__.c.id == id), None)

    def images_of(self, id: str) -> Sequence[Record]:
        record = self.get('image', id)
        return [] if record is None else [record]

    def list(self, kind: str) -> Iterator[Record]:
        if kind != 'image':
            yield from super().list(kind)
            return
        yield from self.images_where(sa.true())

    def list_strict(self, kind: str) -> Iterator[Record]:
        yield from (
            self.images_where(sa.true())
            if kind == 'image'
            else super().list_strict(kind)
        )

    def states(self, keys: Sequence[str]) -> Iterator[Record | Unreadable]:
        images = [key for key in keys if key.startswith('image/')]
        for key in images:
            record = self.get(*key.split('/', 1))
            if record is not None:
                yield record
        yield from super().states([key for key in keys if key not in images])

    def all_states(self) -> Iterator[Record | Unreadable]:
        yield from super().all_states()
        yield from self.images_where(sa.true())

    def seen_at(self, key: str) -> Context:
        kind, _, id = key.partition('/')
        if kind != 'image':
            return super().seen_at(key)
        record = self.get(kind, id)
        return {} if record is None else record.seen

    # -- operations restricted to records that agents own -----------------
    def walk(
        self, index: str, *arguments: Any, **options: Any
    ) -> Iterator[Record]:
        _check_agent_kind(index.removeprefix(index_terms.kind_index('')))
        return super().walk(index, *arguments, **options)

    def _write(
        self, kind: str, id: str, change: Change, *arguments: Any
    ) -> Any:
        if kind == 'image' and (record := self.get(kind, id)) is not None:
            changes = change(record)
            if not changes:
                return record
            if changes.keys() <= extra_fields.PROPERTY_NAMES.keys():
                self._source.set_properties(
                    id, extra_fields.to_properties(changes)
                )
                self.changed()
                return self.get(kind, id)
        _check_agent_kind(kind)
        return super()._write(kind, id, change, *arguments)

    def merge(self, incoming: Record) -> bool:
        _check_agent_kind(incoming.kind)
        return super().merge(incoming)


class _AgentRecordCollector(RecordCollector):
    """A garbage collector that removes only the records that agents own."""

    def drop(self, key: str) -> bool:
        _check_agent_kind(key.partition('/')[0])
        return super().drop(key)

    def purge(self, key: str, token: Any) -> bool:
        _check_agent_kind(key.partition('/')[0])
        return super().purge(key, token)

    def compact_tombstone(self, record: Record, token: Any) -> bool:
        _check_agent_kind(record.kind)
        return super().compact_tombstone(record, token)


class SQLChangeLog(ReplicationLog):
    """Finds changed images by polling the timestamps in Glance's tables."""

    def __init__(self, records: SQLRecords, source: SQLSource):
        super().__init__(records)
        self._store = records
        self._source = source
        self._yielded_images: dict[str, bytes] = {}
        self._fingerprints: set[int] = set()
        self._next_pass = 0.0

    def vector(self) -> Context:
        return {_CHANGED: wall_ms()}

    def newer(self, than: Mapping[str, int]) -> Iterator[Record]:
        """Yield the image records that have changed since an earlier poll.

        Only one consumer is supported: the store remembers the images that it
        yielded, and skips them until they change again.

        :param than: the store's version vector at the earlier poll, which here
            holds only a timestamp; an empty mapping yields all images
        """
        if _CHANGED not in than:
            times = self._read_fingerprints()
            yield from self._store.list('image')
            self._fingerprints = set(times)
            return
        shown: dict[str, bytes] = {}
        for record in self._changed(than[_CHANGED]):
            state = codec.encode(record)
            if (
                shown.get(record.id, self._yielded_images.get(record.id))
                != state
            ):
                yield record
            # The consumer has processed the record at this point.
            shown[record.id] = state
        self._yielded_images = shown

    def changes(self, since: Context) -> Iterator[Record | Unreadable]:
        """Yield the changed images, and then the agents' changed records."""
        yield from self.newer(since)
        yield from self._numbered_changes(since)

    def _changed(self, since_ms: int) -> Iterator[Record]:
        since = datetime.datetime.fromtimestamp(
            (since_ms - _OVERLAP_MS) / 1000, datetime.UTC
        ).replace(tzinfo=None)
        table = models.Image.__table__
        yield from self._store.images_where(
            sa.or_(table.c.updated_at >= since, table.c.deleted_at >= since)
        )
        if time.monotonic() < self._next_pass:
            return
        # Periodically compare all timestamps, to find changes made at a site
        # whose clock is slow.
        fingerprints = self._read_fingerprints()
        late = [
            fingerprints[fingerprint]
            for fingerprint in fingerprints.keys() - self._fingerprints
        ]
        for start in range(0, len(late), _BATCH):
            yield from self._store.images_where(
                table.c.id.in_(late[start : start + _BATCH])
            )
        self._fingerprints = set(fingerprints)
        self._next_pass = time.monotonic() + PASS_SECONDS

    def _read_fingerprints(self) -> dict[int, str]:
        """Return all image IDs, keyed by a hash of the image's ID and
        timestamps.
        """
        table = models.Image.__table__
        return {
            hash(tuple(row.values())): row['id']
            for row in self._source.rows(
                sa.select(table.c.id, table.c.updated_at, table.c.deleted_at)
            )
        }
