# SPDX-License-Identifier: Apache-2.0
"""Tracks the acknowledged writes, and which site has received each of them.

The model does not know how records are stored or merged. An *entity* (an
image, a namespace or a task) is identified by the step that created it, even
if its id or name changes. A *write* sets one field, and replaces the writes of
that field that its site had received. Records are sent whole, so the receiver
of an entity learns all writes to it that the sender knew.
"""

import copy
import dataclasses
from typing import Any

DELETION = 'deletion'


@dataclasses.dataclass(frozen=True)
class FieldWrite:
    """One acknowledged write of one field.

    :ivar bit: the bit for this write in the bit sets of its entity
    :ivar replaces: bit set of the writes that this write replaced
    """

    bit: int
    field: str
    value: Any
    replaces: int


@dataclasses.dataclass
class Entity:
    """An image, namespace or task whose creation was acknowledged.

    :ivar number: number of the step that created it
    :ivar key: id or name under which it was created
    :ivar site: site that created it
    :ivar at: wall clock of that site at creation, in ms
    :ivar instead_of: numbers of the deleted entities that it replaced
    """

    number: int
    kind: str
    key: str
    owner: str
    site: str
    at: int
    instead_of: frozenset[int] = frozenset()
    acts: list[FieldWrite] = dataclasses.field(default_factory=list)

    def __str__(self) -> str:
        return f'{self.kind} {self.number} ({self.key}, of {self.owner})'

    def fields(self, known: int) -> dict[str, None]:
        """Return the fields set by the writes in the bit set ``known``."""
        return dict.fromkeys(
            write.field for write in self.acts if write.bit & known
        )

    def live(self, field: str, known: int) -> list[Any]:
        """Return the values of a field that no write in ``known`` replaced."""
        writes = [
            write
            for write in self.acts
            if write.field == field and write.bit & known
        ]
        replaced = 0
        for write in writes:
            replaced |= write.replaces
        return [write.value for write in writes if not write.bit & replaced]

    def deleted(self, known: int) -> bool:
        return any(
            write.field == DELETION and write.bit & known
            for write in self.acts
        )


class Model:
    """The checker's record of one history."""

    def __init__(self, sites: tuple[str, ...], judges_equals: bool = False):
        self.things: dict[int, Entity] = {}
        #: site -> entity -> bit set of the writes that the site made or
        #: received
        self.known: dict[str, dict[int, int]] = {site: {} for site in sites}
        #: whether a clock was changed, so that the order of creations is
        #: unknown
        self.scrambled = False
        #: whether a conflict between equal values is an error
        self.judges_equals = judges_equals

    def created(self, site: str, entity: Entity) -> None:
        self.things[entity.number] = entity
        self.known[site][entity.number] = 0

    def wrote(self, site: str, number: int, field: str, value: Any) -> None:
        """Record an acknowledged write."""
        entity, known = self.things[number], self.known[site]
        replaces = 0
        for write in entity.acts:
            if write.field == field:
                replaces |= write.bit & known.get(number, 0)
        write = FieldWrite(1 << len(entity.acts), field, value, replaces)
        entity.acts.append(write)
        known[number] = known.get(number, 0) | write.bit

    def sent(self, source: str, to: str, number: int) -> None:
        """Record that site ``to`` merged an entity as ``source`` had it."""
        known = self.known[to]
        known[number] = known.get(number, 0) | self.known[source].get(
            number, 0
        )

    def copy_of(self, site: str) -> dict[int, int]:
        return copy.copy(self.known[site])

    def restored(self, site: str, copied: dict[int, int]) -> None:
        """Record that a site was restored from a backup.

        Writes that no site knows any longer are lost, as documented for
        restores.
        """
        self.known[site] = copy.copy(copied)

    def surviving(self) -> dict[int, int]:
        """Return, for each entity, the writes that some site still knows."""
        result: dict[int, int] = {}
        for known in self.known.values():
            for number, writes in known.items():
                result[number] = result.get(number, 0) | writes
        return result

    def alone_at(self, site: str) -> set[int]:
        """Return the entities with a write that only this site knows."""
        return {
            number
            for number, writes in self.known[site].items()
            if any(
                writes & write.bit
                and not any(
                    known.get(number, 0) & write.bit
                    for other, known in self.known.items()
                    if other != site
                )
                for write in self.things[number].acts
            )
        }

    def gone(self, number: int, known: dict[int, int]) -> bool:
        """Return whether an entity was deleted, or replaced by another."""
        return self.things[number].deleted(known.get(number, 0)) or any(
            number in self.things[other].instead_of
            for other, writes in known.items()
            if writes
        )

    def heard_of(self, site: str, kind: str, key: str) -> list[int]:
        """Return the entities created under a key that a site knows."""
        return [
            number
            for number, writes in self.known[site].items()
            if writes
            and self.things[number].kind == kind
            and self.things[number].key == key
        ]

    def deleted_at(self, site: str, kind: str, key: str) -> frozenset[int]:
        """Return the entities that a new one with this key replaces at a site.

        These are the entities deleted under the key, and those that they
        replaced.
        """
        known, result = self.known[site], set()
        for number, writes in known.items():
            entity = self.things[number]
            if entity.kind == kind and any(
                write.field == DELETION
                and write.bit & writes
                and write.value == key
                for write in entity.acts
            ):
                result |= {number, *entity.instead_of}
        return frozenset(result)
