# SPDX-License-Identifier: Apache-2.0
"""Copies metadata from a source database to a record store, and verifies the
copy.

A copy is safe to run again and resumes after an interruption, because existing
records are merged or skipped.
"""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Protocol

from glance_geo.core import errors
from glance_geo.core.records import digests, image_fields
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import GENERATED_KEYS, resolved_values
from glance_geo.db.glance_sql import row_fields
from glance_geo.db.glance_sql.source import SQLSource
from glance_geo.db.migration.read_only import BackendReader
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.local_state import wall_ms
from glance_geo.db.records.record_store import Change, RecordStore

Step = Callable[[], object]
"""A progress callback that is called once per record."""


class MigrationSource(Protocol):
    """The read-only source of a metadata migration."""

    @property
    def unreadable(self) -> Mapping[str, str]:
        """Record key -> error message, for each unreadable or invalid record
        found so far.
        """

    def count(self) -> int: ...

    def close(self) -> None: ...

    def copy_to(self, target: RecordStore, step: Step) -> int:
        """Copy all records of the source into the target store. Safe to run
        again.

        :param step: progress callback, called once per record
        :returns: the number of records created or changed in the target
        """

    def find_differences(
        self, target: RecordEntries, step: Step
    ) -> Iterator[str]:
        """Yield the keys of the source's records that are missing or different
        in the target.

        :param step: progress callback, called once per record
        """


class RecordSource:
    """Migration source that reads another glance_geo metadata backend.

    Records are merged into the target together with their version history.
    """

    def __init__(self, source: BackendReader):
        self._source = source
        self._invalid: dict[str, str] = {}

    @property
    def unreadable(self) -> Mapping[str, str]:
        return {**self._source.unreadable, **self._invalid}

    def count(self) -> int:
        return sum(1 for _ in self._source.all_states())

    def close(self) -> None:
        self._source.backend.close()

    def copy_to(self, target: RecordStore, step: Step) -> int:
        # Read the version vector before the records, so that it does not cover
        # concurrent writes. Replication delivers those later.
        vector = self._source.replication.vector()
        changed = 0
        all_readable = True
        for record in self._source.all_states():
            step()
            if not isinstance(record, Record):
                all_readable = False
                continue
            try:
                changed += target.import_record(record)
            except errors.RecordInvalid as error:
                self._invalid[record.key] = str(error)
        # Do not advance past unreadable records, so that other sites still
        # send them.
        if all_readable:
            target.replication.advance(vector)
        return changed

    def find_differences(
        self, target: RecordEntries, step: Step
    ) -> Iterator[str]:
        # Read the target in batches to save round trips.
        for batch in _batches(self._source.all_states(), 200):
            target_digests = {
                record.key: digests.digest(record)
                for record in target.states([record.key for record in batch])
            }
            for record in batch:
                step()
                if isinstance(record, Record) and (
                    target_digests.get(record.key) != digests.digest(record)
                ):
                    yield record.key


class GlanceSource:
    """Migration source that reads the images, tasks and metadata definitions
    of a Glance SQL database.

    The records are written as if the target site had created them, with their
    original timestamps. A deleted image becomes a tombstone, because its ID
    must never be reused (OSSN-0075). Other deleted rows are skipped.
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
                stored: Any, fields: Any = fields, key: str = f'{kind}/{id}'
            ) -> Any:
                if stored is not None:
                    return _new_locations(stored, fields, target.site)
                created.add(key)
                return fields

            try:
                target.update(kind, id, change)
            except errors.IdTaken:
                pass  # already deleted in the target; keep it so
            except (errors.RecordTooLarge, errors.RecordInvalid) as error:
                self.unreadable[f'{kind}/{id}'] = str(error)
            step()
        self._reserve_deleted_ids(target)
        return len(created)

    def _reserve_deleted_ids(self, target: RecordStore) -> None:
        for id, owner in self._source.deleted_images():
            if target.backend.get(f'image/{id}') is None:
                fields = row_fields.deleted_image(
                    target.site, owner, wall_ms() * 1000
                )
                target.update('image', id, _if_absent(fields))

    def find_differences(
        self, target: RecordEntries, step: Step
    ) -> Iterator[str]:
        for batch in _batches(self._source.records(target.site), 200):
            target_values = {
                record.key: resolved_values(record)
                for record in target.states(
                    [f'{kind}/{id}' for kind, id, _ in batch]
                )
                if isinstance(record, Record)
            }
            for kind, id, fields in batch:
                step()
                values = target_values.get(f'{kind}/{id}', {})
                if any(
                    name not in values
                    or _normalized(kind, values[name])
                    != _normalized(kind, value)
                    for name, value in fields.items()
                    if kind not in DEFINITION_KINDS
                    or name not in GENERATED_KEYS
                ):
                    yield f'{kind}/{id}'
        for batch in _batches(self._source.deleted_images(), 200):
            keys = [f'image/{id}' for id, _ in batch]
            reserved = {record.key for record in target.states(keys)}
            yield from (key for key in keys if key not in reserved)


def _new_locations(
    stored: Record, fields: Mapping[str, Any], site: str
) -> dict[str, Any] | None:
    """Return the site-local locations to add to an image that another region
    has already adopted.

    Returns None if the two images have different data, the stored image is
    deleted, or no location needs to be added.
    """
    values = resolved_values(stored)
    if (
        stored.kind != 'image'
        or values.get('deletion')
        or not image_fields.is_same_data(values, fields)
        or any(
            location['site'] == site for _, location in LOCATIONS.of(values)
        )
    ):
        return None
    return {
        # Derive a new field name, because both databases may have used the
        # same row ID.
        image_fields.location_field(stored.id, location['url'], site): location
        for _, location in LOCATIONS.of(fields)
        if location['site'] == site
    } or None


def has_adopted_replica(record: Record, site: str) -> bool:
    """Return True if a migration added a site's copy to an existing image.

    This happens when the Glance database of ``site`` is migrated, and another
    site has already migrated an image with the same ID and data. The image
    then gains a location in the local store of ``site``.

    :param record: the image's record
    """
    return any(
        LOCATIONS.field(name)
        == image_fields.location_field(record.id, location['url'], site)
        for name, location in LOCATIONS.of(resolved_values(record))
    )


def _if_absent(fields: dict[str, Any]) -> Change:
    return lambda stored: fields if stored is None else None


DEFINITION_KINDS = ('namespace', 'resource_type')
"""Record kinds that the target may already have loaded from Glance's
definition files.
"""


def _normalized(kind: str, value: Any) -> Any:
    """Normalize a field value for comparison, dropping the generated parts of
    metadata definitions.
    """
    if kind not in DEFINITION_KINDS or not isinstance(value, dict):
        return value
    return {
        name: json.loads(part) if name == 'json_schema' else part
        for name, part in value.items()
        if name not in GENERATED_KEYS
    }


def _batches(items: Iterable, size: int) -> Iterator[list]:
    remaining = iter(items)
    while batch := list(itertools.islice(remaining, size)):
        yield batch
