# SPDX-License-Identifier: Apache-2.0
"""Loads metadata definitions from the JSON files that Glance ships.

Glance's own loader writes directly to SQL tables. This module
writes records instead, so it works with every metadata backend and the
definitions replicate to all sites.
"""

import hashlib
import json
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from glance_geo.core.records import collisions, image_fields
from glance_geo.core.records.record import NO_SITE, Record, Sibling
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.records.record_store import RecordStore

_ORIGIN = 'metadefs'
# A fixed timestamp, so that sites that load the files at different times get
# identical records.
_TIME_US = 946_684_800_000_000  # 2000-01-01
_TIMES = {'created_at': _TIME_US, 'updated_at': _TIME_US}


def read(directory: Path) -> list[dict[str, Any]]:
    """Parse the metadata definition files (``*.json``) in a directory, and
    return one document per namespace.

    :param directory: a directory, or a single file
    :raises ValueError: a file is not valid JSON or defines no namespace
    :raises OSError: a file cannot be read
    """
    documents = []
    paths = [directory] if directory.is_file() else directory.glob('*.json')
    for path in sorted(paths):
        try:
            document = json.loads(path.read_text())
            document['namespace']
        except (ValueError, KeyError, TypeError) as error:
            raise ValueError(
                f'{path} is not a metadata definition file (a JSON object '
                f'with a "namespace" key): {error!r}'
            ) from error
        documents.append(document)
    return documents


def records_of(document: dict[str, Any]) -> Iterator[Record]:
    """Yield the resource type records and the namespace record for one
    metadata definition document.

    The records, including their version information, depend only on the
    document. Sites that load the same file independently therefore have no
    conflicts.
    """
    for association in document.get('resource_type_associations', []):
        yield _record(
            'resource_type',
            association['name'],
            {
                'id': image_fields.stable_id(
                    'resource_type', association['name']
                ),
                'protected': True,
                'deleted': False,
                **_TIMES,
            },
        )
    name = document['namespace']
    fields: dict[str, Any] = {
        'id': image_fields.stable_id('namespace', name, _ORIGIN),
        'deleted': False,
        'owner': document.get('owner', 'admin'),
        **_TIMES,
        **{
            key: document.get(key)
            for key in (
                'display_name',
                'description',
                'visibility',
                'protected',
            )
        },
    }
    for position, (kind, item_name, values) in enumerate(_contents(document)):
        fields[f'{kind}:{item_name}'] = {
            **values,
            'order': [0, position],
            **_TIMES,
            **(
                {}
                if kind == 'type'
                else {
                    'id': image_fields.stable_id(
                        kind, name, item_name, _ORIGIN
                    )
                }
            ),
        }
    yield _record('namespace', name, fields)


def _contents(
    document: dict[str, Any],
) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield (kind, name, values) for each item of a namespace document."""
    for association in document.get('resource_type_associations', []):
        yield (
            'type',
            association['name'],
            {
                'prefix': association.get('prefix'),
                'properties_target': association.get('properties_target'),
            },
        )
    for name, schema in document.get('properties', {}).items():
        yield 'property', name, {'json_schema': json.dumps(schema)}
    for definition in document.get('objects', []):
        yield (
            'object',
            definition['name'],
            {
                'description': definition.get('description'),
                'required': None,
                'json_schema': json.dumps(definition.get('properties') or {}),
            },
        )
    for tag in document.get('tags', []):
        yield 'label', tag['name'], {}


def _record(kind: str, id: str, fields: dict[str, Any]) -> Record:
    digest = hashlib.blake2b(
        repr((kind, id, fields)).encode(), digest_size=6
    ).hexdigest()
    dot = (f'{NO_SITE}{_ORIGIN}.{digest}', 1)
    return Record(
        kind,
        id,
        (
            collisions.FROM_FILE
            if kind in collisions.USER_KEYED_KINDS
            else None
        ),
        {dot[0]: dot[1]},
        {name: {dot: Sibling(0, value)} for name, value in fields.items()},
    )


def _load_one(store: RecordStore, record: Record) -> bool:
    """Store the record unless a live one exists. Return True if it was
    stored.
    """
    stored = store.get(record.kind, record.id)
    if stored is not None and not resolved_values(stored).get('deleted'):
        return False
    if stored is None:
        store.import_record(record)
        # Sites replicate only records that some site wrote, so add a local
        # write.
        store.update(record.kind, record.id, lambda stored: {'loaded': True})
    else:
        store.create(
            record.kind,
            record.id,
            lambda stored: {**resolved_values(record), 'loaded': True},
        )
    return True


def load(
    data_api: Any,
    documents: Sequence[dict[str, Any]],
    progress: Callable[[str], None] = lambda name: None,
) -> int:
    """Load Glance's metadata definitions into the metadata backend.

    Creates the namespaces and resource types that do not exist yet. Safe to
    run again, and at several core sites.

    :param data_api: glance_geo's implementation of Glance's database API
    :param documents: the parsed JSON definition files, one per namespace
    :param progress: called with the name of each processed namespace
    :returns: the number of namespaces created
    """
    created = 0
    for document in documents:
        for record in records_of(document):
            is_new = _load_one(data_api.records, record)
            created += is_new and record.kind == 'namespace'
        progress(document['namespace'])
    return created


def unload(data_api: Any, context: Any) -> None:
    """Delete all metadata definition namespaces that are visible in the
    context. Resource types are kept.
    """
    for row in data_api.metadef_namespace_get_all(context):
        data_api.metadef_namespace_delete(context, row['namespace'])
