# SPDX-License-Identifier: Apache-2.0
"""Markers: they replace the tombstones that every member has passed, so that
no deleted record comes back, whoever still has it.

A *marker* has the record's key and creation, and of an image a hash of its
owner; no fields, no context. It is a record like any other to the sync,
audits, exports and migrations. Those of images and namespaces are kept for
good: an image's id is never free again. Those of tasks, which are many, go
when nothing that a backup may bring of the task could be shown any more.

Resource types are few, and their names come back into use: their tombstones
stay as they are. Of a holding nothing needs to be left once its image is
marked, which tells that nobody holds it, or once a page has taken it in;
before, its tombstone stays. So it is with the decision which sites hold an
image.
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
from glance_geo.core.records.resolution import shown

_BYTES = 8

KEPT_WHOLE = ('resource_type',)
"""Kinds whose tombstones stay as they are."""

NEVER_AGAIN = ('image', 'task')
"""Kinds whose ids are not given again; names are."""

OF_IMAGES = ('holding', 'placement')
"""Kinds whose records count as long as their image's is no marker."""


def owner_hash(owner: str | None) -> bytes:
    """Return the hash of an owner that a marker keeps."""
    return hashlib.blake2b((owner or '').encode(), digest_size=_BYTES).digest()


def left_of(record: Record, now_us: int) -> Record | None:
    """Return the marker that stays of a deleted or expired record, or of a
    marker, that every member has passed; None: nothing stays.

    :param now_us: the time, in microseconds since 1970
    """
    if record.kind in KEPT_WHOLE:
        return record
    if record.kind == 'task':
        end = lifetimes.end(record)
        return marker(record) if end is None or end > now_us else None
    return marker(record) if record.kind in collisions.CLAIMED else None


def marker(record: Record) -> Record:
    """Return the marker of a deleted record."""
    extra = {
        name: entry
        for name, entry in record.extra.items()
        if name in KEPT_BY_MARKERS
    }
    if record.kind in collisions.CLAIMED:
        extra[GONE] = owner_hash(shown(record).get('owner'))
    else:
        extra[GONE] = b''
        end = lifetimes.end(record)
        if end is not None:
            extra[UNTIL] = end
    return Record(record.kind, record.id, record.creation, extra=extra)


def marks(present: Record | None, creation: Creation | None) -> bool:
    """Say whether a record tells that one of this creation, under its key, is
    gone for good.

    :param creation: None for the kinds whose key can't be claimed twice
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
            for replaced in collisions.line(present)[:-1]
        )
    )
