# SPDX-License-Identifier: Apache-2.0
"""Deletion markers, which replace tombstones that every member site has
applied.

A marker prevents a deleted record from reappearing, for example from an old
backup. It has the record's key and creation and, for an image, a hash of the
owner, but no fields and no context. Replication, anti-entropy, exports and
migrations treat it like any other record.

What remains of a deleted record depends on its kind:

- Markers of images and namespaces are kept permanently, so an image ID is
  never reused.
- Markers of tasks, which are numerous, are removed once every state of the
  task that a backup could restore has expired.
- Resource types keep their tombstones, because they are few and their names
  are reused.
- Replica reports and placement records leave nothing once their image has a
  marker. A replica report can also be removed once a replica index page
  includes it. Until then the tombstone stays.
"""

import hashlib

from glance_geo.core.records import collisions, lifetimes
from glance_geo.core.records.record import (
    GONE,
    KEPT_BY_MARKERS,
    UNTIL,
    Creation,
    Record,
)
from glance_geo.core.records.resolution import resolved_values

_BYTES = 8

KINDS_WITHOUT_MARKERS = ('resource_type',)
"""Record kinds whose tombstones are never replaced by markers."""

KINDS_WITH_UNIQUE_IDS = ('image', 'task')
"""Record kinds whose IDs are never reused. The names of other kinds can be."""

IMAGE_DEPENDENT_KINDS = ('holding', 'placement')
"""Record kinds that are obsolete once their image is a deletion marker."""


def owner_hash(owner: str | None) -> bytes:
    """Return an 8-byte hash of the project ID that owns a record.

    The minimal record that remains after a tombstone is garbage-collected
    stores this hash instead of the project ID.
    """
    return hashlib.blake2b((owner or '').encode(), digest_size=_BYTES).digest()


def remainder_after_gc(record: Record, now_us: int) -> Record | None:
    """Return the record to keep when a tombstone is garbage-collected.

    This is usually a *deletion marker*: a record without fields that prevents
    the deleted record from reappearing, for example from a backup.

    :param record: a deleted or expired record, or a deletion marker, that
        every member site has applied
    :param now_us: current time in microseconds since 1970
    :returns: a deletion marker, the unchanged record for a Glance resource
        type, or None if nothing has to be kept
    """
    if record.kind in KINDS_WITHOUT_MARKERS:
        return record
    if record.kind == 'task':
        end = lifetimes.final_expiry(record)
        return make_marker(record) if end is None or end > now_us else None
    return (
        make_marker(record)
        if record.kind in collisions.USER_KEYED_KINDS
        else None
    )


def make_marker(record: Record) -> Record:
    """Return the deletion marker for a deleted record.

    The marker is a minimal record without fields that prevents the deleted
    record from reappearing.
    """
    extra = {
        name: entry
        for name, entry in record.extra.items()
        if name in KEPT_BY_MARKERS
    }
    if record.kind in collisions.USER_KEYED_KINDS:
        extra[GONE] = owner_hash(resolved_values(record).get('owner'))
    else:
        extra[GONE] = b''
        end = lifetimes.final_expiry(record)
        if end is not None:
            extra[UNTIL] = end
    return Record(record.kind, record.id, record.creation, extra=extra)


def proves_deletion(present: Record | None, creation: Creation | None) -> bool:
    """Return True if a stored record proves an earlier one's final deletion.

    That is the case if the stored record is the marker left by
    garbage-collecting the earlier record's tombstone, or a successor that has
    reused its key.

    :param present: the record now stored under the key, or None
    :param creation: time, site and nonce that identify the earlier record;
        None for record kinds whose keys cannot collide
    """
    if present is None:
        return False
    if present.is_marker and present.creation == creation:
        return True
    return (
        present.creation is not None
        and creation is not None
        and any(
            replaced.nonce == creation.nonce
            for replaced in collisions.lineage_of(present)[:-1]
        )
    )
