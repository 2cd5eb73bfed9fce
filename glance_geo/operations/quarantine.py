# SPDX-License-Identifier: Apache-2.0
"""Records that were set aside, or can't be read: people decide on them."""

import dataclasses
import hashlib
import uuid
from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records import (
    codec,
    collisions,
    deletion_markers,
    fields,
    validation,
)
from glance_geo.core.records.quarantine import (
    DAMAGED,
    REFUSED,
    TAKEN_OUT,
    QuarantineEntry,
)
from glance_geo.core.records.record import Record, Unreadable
from glance_geo.core.records.resolution import resolved_values, visible_content
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore

UNREADABLE = 'unreadable'
"""A record of this site can't be read, and no other site has given another
copy yet."""


def found(records: RecordStore) -> Iterator[QuarantineEntry]:
    """Yield all that waits for somebody's decision. Reads every record."""
    yield from records.list_quarantine()
    for record in records.all_states():
        if isinstance(record, Unreadable):
            entry = records.engine.get(record.key)
            if entry is not None:
                yield QuarantineEntry(
                    _id(record.key),
                    UNREADABLE,
                    None,
                    record.key,
                    record.reason,
                    0,
                    entry.values[0],
                )


def _id(key: str) -> str:
    return hashlib.blake2b(
        f'{UNREADABLE} {key}'.encode(), digest_size=6
    ).hexdigest()


def find(records: RecordStore, id: str) -> QuarantineEntry:
    """Return the entry that is listed under an id.

    :raises ReviewMissing: nothing is
    """
    for one in found(records):
        if one.id == id:
            return one
    raise errors.QuarantineEntryNotFound(
        f'nothing is kept for review under {id}: "glance-geo quarantine list" '
        f'shows what is'
    )


def record_of(one: QuarantineEntry) -> Record | None:
    """Return the record that was set aside, as far as it can be read."""
    try:
        return None if one.value is None else codec.decode(one.value)
    except (errors.RecordCorrupt, errors.RecordTooNew):
        return None


def values_of(one: QuarantineEntry) -> dict[str, Any] | None:
    """Return field -> shown value of what was set aside; None if it can't be
    read."""
    record = record_of(one)
    return None if record is None or record.sealed else resolved_values(record)


@dataclasses.dataclass(frozen=True)
class Details:
    """Something that was set aside, opened.

    :ivar advice: what can be done, in a few words
    :ivar values: field -> value, as a person reads it; None: the record can't
        be read
    """

    one: QuarantineEntry
    advice: str
    values: Mapping[str, Any] | None


def details(records: RecordStore, id: str) -> Details:
    """Return the entry that is listed under an id, with the record's values.

    :raises ReviewMissing: nothing is
    """
    one = find(records, id)
    values = values_of(one)
    return Details(
        one,
        advice(one),
        None
        if values is None
        else {
            name: visible_content(value)
            for name, value in sorted(values.items())
        },
    )


def restore(records: RecordStore, id: str) -> Record:
    """Write what was set aside anew, as this site's own write, so that every
    site gets it.

    An image or a task whose id was deleted gets another one: an id never
    comes back.

    :returns: the record as it is now
    :raises ReviewMissing: nothing is kept under the id
    :raises RecordInvalid: it can't be restored; the text says why
    """
    one = find(records, id)
    record, values = record_of(one), values_of(one)
    if record is None or values is None:
        raise errors.RecordInvalid(
            f'{one.key} can not be read ({one.reason}), and so not be restored; '
            f'"glance-geo audit" brings it if another site has it'
        )
    validation.check_record(record)
    if index_terms.deletion_time(record) is not None:
        raise errors.RecordInvalid(
            f'{one.key} is a deletion: there is nothing to restore'
        )
    target, extra = _target(records, record)

    def change(present: Record | None) -> dict[str, Any]:
        if present is not None and index_terms.deletion_time(present) is None:
            raise errors.RecordInvalid(
                f'{target.replace("/", " ", 1)} is there, and not deleted: '
                f'nothing is restored over it; delete it first, or discard '
                f'this'
            )
        # Fields that only another site may write are left out: no site would
        # accept them from this one.
        return {
            name: data
            for name, data in values.items()
            if fields.exclusive_writer(record, name, data)
            in (None, records.site)
        }

    kind, _, name = target.partition('/')
    made = records.create(kind, name, change, extra)
    records.pass_over(one)
    return made


def _target(
    records: RecordStore, record: Record
) -> tuple[str, dict[str, Any]]:
    """Return under which key a record is restored, and with what entries."""
    if record.kind not in deletion_markers.KINDS_WITH_UNIQUE_IDS:
        return record.key, {}
    present = records.get(record.kind, record.id)
    deleted = (
        present is not None and index_terms.deletion_time(present) is not None
    )
    if not deleted and not records.is_marked(record.key, record.creation):
        return record.key, {}
    target = f'{record.kind}/{uuid.uuid4()}'
    if record.kind != 'image':
        return target, {}
    # Nodes keep the data under the id for which the locations were issued.
    bits = read_image_info(record)
    issued_for = (each.image for each in (*bits.locations, *bits.files))
    earlier = record.extra.get(collisions.MOVED_FROM, record.id)
    return target, {collisions.MOVED_FROM: min(issued_for, default=earlier)}


def discard(records: RecordStore, id: str) -> QuarantineEntry:
    """Forget what was set aside, and the row of what can't be read.

    What a peer sent is passed over from then on, should it come again.

    :raises ReviewMissing: nothing is kept under the id
    """
    one = find(records, id)
    if one.kind != UNREADABLE:
        records.pass_over(one)
        return one
    entry = records.engine.get(one.key)
    if entry is not None and entry.values[0] == one.value:
        records.purge(one.key, entry.token)
        records.unreadable.pop(one.key, None)
    return one


def begin_anew(records: RecordStore) -> None:
    """Empty a site, but for what was kept for review."""
    kept = list(found(records))
    records.engine.reset()
    records.renew_incarnation()
    for one in kept:
        records.add_to_quarantine(
            DAMAGED if one.kind == UNREADABLE else one.kind,
            one.key,
            one.reason,
            one.value or b'',
            one.peer,
        )


def advice(one: QuarantineEntry) -> str:
    """Say in a few words what can be done."""
    if one.kind == UNREADABLE:
        return 'audit, or discard'
    if one.kind == REFUSED:
        return 'discard, to pass it over'
    if one.kind == TAKEN_OUT:
        return 'show, set again what is wanted, discard'
    return 'restore, or discard' if values_of(one) else 'discard'
