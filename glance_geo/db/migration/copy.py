# SPDX-License-Identifier: Apache-2.0
"""Moves metadata between two stores, and compares them.

All of it may be repeated, and goes on where it was cut off: what is there
already is merged with, or skipped.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Protocol

from glance_geo.core import errors
from glance_geo.core.records import digests, image_fields
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import MADE, shown
from glance_geo.db.glance_sql import row_fields
from glance_geo.db.glance_sql.source import SQLSource
from glance_geo.db.migration.read_only import EngineReader
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.local_state import wall_ms
from glance_geo.db.records.record_store import Change, RecordStore

Step = Callable[[], object]
"""Called after each record."""


class Source(Protocol):
    """Where metadata comes from; it is only read."""

    @property
    def unreadable(self) -> Mapping[str, str]:
        """Key -> reason for the records that are unreadable or invalid."""

    def count(self) -> int: ...

    def close(self) -> None: ...

    def copy_to(self, target: RecordStore, step: Step) -> int:
        """Bring everything into a store.

        :returns: how many records changed there
        """

    def differing(self, target: RecordEntries, step: Step) -> Iterator[str]:
        """Yield the keys that the store does not have as the source has."""


class RecordSource:
    """The records of another engine; merged, with all their history."""

    def __init__(self, source: EngineReader):
        self._source = source
        self._invalid: dict[str, str] = {}

    @property
    def unreadable(self) -> Mapping[str, str]:
        return {**self._source.unreadable, **self._invalid}

    def count(self) -> int:
        return sum(1 for _ in self._source.all_states())

    def close(self) -> None:
        self._source.engine.close()

    def copy_to(self, target: RecordStore, step: Step) -> int:
        # Before the records: what is written meanwhile is not in it, and
        # the sync brings it again.
        vector = self._source.vector()
        changed = 0
        whole = True
        for record in self._source.all_states():
            step()
            if not isinstance(record, Record):
                whole = False
                continue
            try:
                changed += target.import_record(record)
            except errors.RecordInvalid as error:
                self._invalid[record.key] = str(error)
        # What could not be read here is still to come from other sites.
        if whole:
            target.advance(vector)
        return changed

    def differing(self, target: RecordEntries, step: Step) -> Iterator[str]:
        # By batches: the target is asked once for many keys.
        for batch in _batches(self._source.all_states(), 200):
            there = {
                record.key: digests.digest(record)
                for record in target.states([record.key for record in batch])
            }
            for record in batch:
                step()
                if isinstance(record, Record) and (
                    there.get(record.key) != digests.digest(record)
                ):
                    yield record.key


class GlanceSource:
    """The images, tasks and metadata definitions of a Glance SQL database.

    Created here as by this site, at the time at which they were created
    there. A deleted image becomes a tombstone, because its id must never be
    used again (OSSN-0075); other deleted rows are left out.
    """

    def __init__(self, source: SQLSource):
        self._source = source
        self.unreadable = source.unreadable

    def count(self) -> int:
        return self._source.count()

    def close(self) -> None:
        self._source.close()

    def copy_to(self, target: RecordStore, step: Step) -> int:
        created: set[str] = set()
        for kind, id, fields in self._source.records(target.site):

            def change(
                present: Any, fields: Any = fields, key: str = f'{kind}/{id}'
            ) -> Any:
                if present is not None:
                    return _new_locations(present, fields, target.site)
                created.add(key)
                return fields

            try:
                target.update(kind, id, change)
            except errors.IdTaken:
                pass  # deleted there since: it stays as it is
            except (errors.RecordTooLarge, errors.RecordInvalid) as error:
                self.unreadable[f'{kind}/{id}'] = str(error)
            step()
        self._reserve_deleted_ids(target)
        return len(created)

    def _reserve_deleted_ids(self, target: RecordStore) -> None:
        for id, owner in self._source.deleted_images():
            if target.engine.get(f'image/{id}') is None:
                fields = row_fields.deleted_image(
                    target.site, owner, wall_ms() * 1000
                )
                target.update('image', id, _if_absent(fields))

    def differing(self, target: RecordEntries, step: Step) -> Iterator[str]:
        for batch in _batches(self._source.records(target.site), 200):
            there = {
                record.key: shown(record)
                for record in target.states(
                    [f'{kind}/{id}' for kind, id, _ in batch]
                )
                if isinstance(record, Record)
            }
            for kind, id, fields in batch:
                step()
                values = there.get(f'{kind}/{id}', {})
                if any(
                    name not in values
                    or _meant(kind, values[name]) != _meant(kind, value)
                    for name, value in fields.items()
                    if kind not in DEFINITIONS or name not in MADE
                ):
                    yield f'{kind}/{id}'
        for batch in _batches(self._source.deleted_images(), 200):
            keys = [f'image/{id}' for id, _ in batch]
            taken = {record.key for record in target.states(keys)}
            yield from (key for key in keys if key not in taken)


def _new_locations(
    present: Record, fields: Mapping[str, Any], site: str
) -> dict[str, Any] | None:
    """Return the site-local locations to add to an image that another region
    has adopted already; None unless both have the same data."""
    values = shown(present)
    if (
        present.kind != 'image'
        or values.get('deletion')
        or not image_fields.is_same_data(values, fields)
        or any(each['site'] == site for _, each in LOCATIONS.of(values))
    ):
        return None
    return {
        # Both databases may have given their rows the same id.
        image_fields.location_field(present.id, each['url'], site): each
        for _, each in LOCATIONS.of(fields)
        if each['site'] == site
    } or None


def has_adopted_replica(record: Record, site: str) -> bool:
    """Return True if a migration has added a site's location to an image that
    existed already with the same data."""
    return any(
        LOCATIONS.field(name)
        == image_fields.location_field(record.id, each['url'], site)
        for name, each in LOCATIONS.of(shown(record))
    )


def _if_absent(fields: dict[str, Any]) -> Change:
    return lambda present: fields if present is None else None


DEFINITIONS = ('namespace', 'resource_type')
"""Kinds that may be there already, loaded from the files of a Glance."""


def _meant(kind: str, value: Any) -> Any:
    """Return what a field's value says, to be compared."""
    if kind not in DEFINITIONS or not isinstance(value, dict):
        return value
    return {
        name: json.loads(part) if name == 'json_schema' else part
        for name, part in value.items()
        if name not in MADE
    }


def _batches(found: Iterable, size: int) -> Iterator[list]:
    batch: list = []
    for item in found:
        batch.append(item)
        if len(batch) == size:
            yield batch
            batch = []
    if batch:
        yield batch
