# SPDX-License-Identifier: Apache-2.0
"""The names under which writes are numbered, and reading what they made."""

from __future__ import annotations

import dataclasses
import uuid
from collections.abc import Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records import codec, collisions
from glance_geo.core.records.record import PENDING, Record


@dataclasses.dataclass(frozen=True)
class Name:
    """Under what one write is numbered: taken when the write is built, and
    valid for it alone.

    :ivar generation: of the engine's data; None: the engine has none
    :ivar counter: the write's number; ``PENDING``: the engine gives it
    """

    incarnation: str
    generation: str | None = None
    counter: int = PENDING


def fresh_incarnation(site: str) -> str:
    """Return the name under which a process writes that shares none."""
    return f'{site}.{uuid.uuid4().hex[:12]}'


def decode(entry: Entry) -> Sequence[Record]:
    """Return what is at a key: the record that keeps it, then those that
    move aside from it.

    :raises RecordCorrupt, RecordTooNew: it can't be read
    """
    if not entry.values:
        raise errors.RecordCorrupt('there is no value')
    first, *others = (
        codec.decode(value, entry.stamp) for value in entry.values
    )
    found = [first]
    for other in others:
        kept, *aside = collisions.reconcile(found[0], other)
        found = [kept, *found[1:], *aside]
    return found
