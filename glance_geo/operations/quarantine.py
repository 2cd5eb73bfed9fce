# SPDX-License-Identifier: Apache-2.0
"""Lists, restores and discards quarantined records.

Records that are invalid or unreadable are kept until an operator decides what
to do with them.
"""

import dataclasses
import hashlib
import uuid
from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records import (
    access,
    codec,
    collisions,
    deletion_markers,
    fields,
    validation,
)
from glance_geo.core.records.families import MEMBER_STATUSES, MEMBERS
from glance_geo.core.records.quarantine import (
    DAMAGED,
    PRUNED,
    REFUSED,
    UNAUTHORIZED,
    UNDONE,
    QuarantineEntry,
)
from glance_geo.core.records.record import Record, Unreadable
from glance_geo.core.records.resolution import resolved_values, visible_content
from glance_geo.core.user_messages import describe_name, describe_record
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore

UNREADABLE = 'unreadable'
"""Entry kind for an unreadable local record that no peer has replaced yet."""


def list_entries(records: RecordStore) -> Iterator[QuarantineEntry]:
    """Yield all quarantined records, and all unreadable records of this site.

    This scans every record in the metadata backend.
    """
    yield from records.quarantine.pending()
    for record in records.all_states():
        if isinstance(record, Unreadable):
            entry = records.backend.get(record.key)
            if entry is not None:
                yield QuarantineEntry(
                    _make_entry_id(record.key),
                    UNREADABLE,
                    None,
                    record.key,
                    record.reason,
                    0,
                    entry.values[0],
                )


def _make_entry_id(key: str) -> str:
    return hashlib.blake2b(
        f'{UNREADABLE} {key}'.encode(), digest_size=6
    ).hexdigest()


def find(records: RecordStore, id: str) -> QuarantineEntry:
    """Return the quarantine entry with the given ID.

    :raises QuarantineEntryNotFound: there is no such entry
    """
    for entry in list_entries(records):
        if entry.id == id:
            return entry
    raise errors.QuarantineEntryNotFound(
        f'there is no quarantine entry {id}: "glance-geo quarantine list" '
        'shows the entries'
    )


def record_of(entry: QuarantineEntry) -> Record | None:
    """Decode the record in a quarantine entry; return None if it is
    unreadable.
    """
    try:
        return None if entry.value is None else codec.decode(entry.value)
    except errors.UNREADABLE_RECORD:
        return None


def values_of(entry: QuarantineEntry) -> dict[str, Any] | None:
    """Return field -> value of a quarantined record; None if it is
    unreadable.
    """
    record = record_of(entry)
    return None if record is None or record.sealed else resolved_values(record)


@dataclasses.dataclass(frozen=True)
class QuarantineDetails:
    """A quarantine entry with its decoded contents, for display.

    :ivar advice: short description of the operator's options
    :ivar values: field -> value; None if the record is unreadable
    """

    entry: QuarantineEntry
    advice: str
    values: Mapping[str, Any] | None


def get_details(records: RecordStore, id: str) -> QuarantineDetails:
    """Return the quarantine entry with the given ID, with its decoded fields.

    :raises QuarantineEntryNotFound: there is no such entry
    """
    entry = find(records, id)
    values = values_of(entry)
    return QuarantineDetails(
        entry,
        suggest_action(entry),
        None
        if values is None
        else {
            describe_name(name): visible_content(value)
            for name, value in sorted(values.items())
        },
    )


def restore(records: RecordStore, id: str) -> Record:
    """Restore a quarantined record as a new write that replicates to all
    sites.

    A deleted image or task is restored under a new ID, because IDs are never
    reused. An image becomes private, because the quarantined state may be
    outdated or forged.

    :param id: ID of the quarantine entry
    :returns: the restored record
    :raises QuarantineEntryNotFound: there is no such entry
    :raises RecordInvalid: the record is unreadable, invalid or a deletion, or
        it would overwrite a live record
    """
    entry = find(records, id)
    record, values = record_of(entry), values_of(entry)
    if record is None or values is None:
        raise errors.RecordInvalid(
            f'cannot restore {describe_record(entry.key)} because it is '
            f'unreadable ({entry.reason}); run "glance-geo audit" to fetch '
            'it if another site has it'
        )
    validation.check_record(record)
    if index_terms.deletion_time(record) is not None:
        raise errors.RecordInvalid(
            f'cannot restore {describe_record(entry.key)}: the quarantined '
            'record is a deletion marker, so there is nothing to restore'
        )
    target, extra = _choose_target(records, record)
    if record.kind == 'image':
        latest = records.get(record.kind, record.id)
        if latest is not None:
            values = access.restrict(values, resolved_values(latest))
        values['visibility'] = 'private'

    def change(present: Record | None) -> dict[str, Any]:
        if present is not None and index_terms.deletion_time(present) is None:
            raise errors.RecordInvalid(
                f'{target.replace("/", " ", 1)} already exists and would be '
                'overwritten: delete it first, or discard the quarantine '
                'entry'
            )
        # Peers would reject the fields that only another site may write.
        return {
            name: data
            for name, data in values.items()
            if fields.exclusive_writer(record, name, data)
            in (None, records.site)
            and not name.startswith((MEMBERS.prefix, MEMBER_STATUSES.prefix))
        }

    kind, _, name = target.partition('/')
    restored = records.create(kind, name, change, extra)
    records.quarantine.discard(entry)
    return restored


def _choose_target(
    records: RecordStore, record: Record
) -> tuple[str, dict[str, Any]]:
    """Return the key under which to restore a record, and its ``extra``
    entries.
    """
    if record.kind not in deletion_markers.KINDS_WITH_UNIQUE_IDS:
        return record.key, {}
    present = records.get(record.kind, record.id)
    deleted = (
        present is not None and index_terms.deletion_time(present) is not None
    )
    if not deleted and not records.gc.is_marked(record.key, record.creation):
        return record.key, {}
    target = f'{record.kind}/{uuid.uuid4()}'
    if record.kind != 'image':
        return target, {}
    # Nodes keep the data under the id for which the locations were issued.
    image_info = read_image_info(record)
    issued_for = (
        location.image
        for location in (*image_info.locations, *image_info.files)
    )
    earlier = record.extra.get(collisions.MOVED_FROM, record.id)
    return target, {collisions.MOVED_FROM: min(issued_for, default=earlier)}


def discard(records: RecordStore, id: str) -> QuarantineEntry:
    """Delete a quarantine entry, or an unreadable local record, and return it.

    If a peer sends the same record again, it is ignored.

    :raises QuarantineEntryNotFound: there is no such entry
    """
    entry = find(records, id)
    if entry.kind != UNREADABLE:
        records.quarantine.discard(entry)
        return entry
    stored = records.backend.get(entry.key)
    if stored is not None and stored.values[0] == entry.value:
        records.gc.purge(entry.key, stored.token)
        records.unreadable.pop(entry.key, None)
    return entry


def reset_metadata(records: RecordStore, source: str = '') -> None:
    """Erase this site's metadata, keeping only the quarantine entries.

    Unreadable records are moved to the quarantine first. The site gets a new
    ID in version vectors, so that its future writes cannot be confused with
    the erased ones.

    :param source: a site whose records are loaded next. They are all checked
        again, so the entries from that site are not kept.
    """
    entries = [e for e in list_entries(records) if e.peer != source]
    records.backend.reset()
    records.rollbacks.renew_incarnation()
    for entry in entries:
        records.quarantine.add(
            DAMAGED if entry.kind == UNREADABLE else entry.kind,
            entry.key,
            entry.reason,
            entry.value or b'',
            entry.peer,
        )


def suggest_action(entry: QuarantineEntry) -> str:
    """Return a short hint on what an operator can do with a quarantine
    entry.
    """
    if entry.kind == UNREADABLE:
        return 'run "glance-geo audit", or discard the entry'
    if entry.kind == UNAUTHORIZED:
        return 'check whether the peer is compromised, then discard'
    if entry.kind == REFUSED:
        return 'discard, to ignore it from now on'
    if entry.kind in (PRUNED, UNDONE):
        return 'show the entry, set the needed values again, then discard it'
    return 'restore, or discard' if values_of(entry) else 'discard'
