# SPDX-License-Identifier: Apache-2.0
"""Incarnation names for new writes, and decoding of entries with siblings."""

from __future__ import annotations

import dataclasses
import uuid
from collections.abc import Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records import codec, collisions, trash
from glance_geo.core.records.record import PENDING, Record


@dataclasses.dataclass(frozen=True)
class WriteName:
    """Identifies one metadata write in version vectors.

    :ivar incarnation: the ID under which the writing site or process numbers
        its writes
    :ivar generation: the database generation (an ID that changes after a
        restore or failover) in which the write is valid; None if the backend
        has no generations
    :ivar counter: the sequence number, or ``PENDING`` if the backend assigns
        it
    """

    incarnation: str
    generation: str | None = None
    counter: int = PENDING


def fresh_incarnation(site: str) -> str:
    """Return a new ID under which one process numbers its metadata writes.

    The ID (an incarnation) is a key in version vectors, and has the form
    ``<site>.<random hex digits>``.
    """
    return f'{site}.{uuid.uuid4().hex[:12]}'


def decode(entry: Entry) -> Sequence[Record]:
    """Decode a backend entry and merge its concurrent values into records.

    Values that were created independently under the same key, such as two
    images with the same ID, are separate records. Only one of them keeps the
    key.

    :returns: the record that keeps the key, followed by any others
    :raises RecordCorrupt, RecordTooNew: a value cannot be decoded
    """
    if not entry.values:
        raise errors.RecordCorrupt(
            'the metadata backend returned an entry that has no value'
        )
    first, *others = (
        codec.decode(value, entry.stamp) for value in entry.values
    )
    records = [first]
    for other in others:
        winner, *displaced = collisions.reconcile(records[0], other)
        records = [winner, *records[1:], *displaced]
    if others and trash.is_deleted(records[0]):
        # Merging drops the receipts, and with them the start of the period.
        records[0].receipt = max(
            filter(None, (sibling.receipt for sibling in (first, *others))),
            key=lambda receipt: (receipt.observed_us, receipt.is_purged),
            default=None,
        )
    return records
