# SPDX-License-Identifier: Apache-2.0
"""Records: metadata documents that every site may write.

A record maps field names to *siblings*: the values that were written
concurrently, each under the dot of its write. One causal context (a version
vector) per record says which writes the record has seen. This is the delta
CRDT "map of multi-value registers with a shared causal context" of Almeida,
Shoker and Baquero (2018), built on the dotted version vectors of Preguiça et
al. (2010).

A vector is enough as the context because a site writes one record strictly
after its own earlier writes of it (compare-and-set at its engine), and because
whole records travel, never single writes.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

Dot = tuple[str, int]
"""(site incarnation, counter): the identity of one write."""

Context = dict[str, int]
"""Incarnation -> highest counter seen."""

PENDING = 0
"""The counter of a write that the engine has not numbered yet."""


NO_SITE = 'moved.'
"""Prefix of the incarnations of dots that no site wrote, but every site makes
alike: sites do not sync by them."""


GONE = 'gone'
"""Entry of a *marker*, what is left of a tombstone: a hash of the owner."""

UNTIL = 'until'
"""Entry of a marker that is not kept for good: until when, in microseconds
since 1970."""

REVOKED = 'revoked'
"""Entry of a site's record: the certificates that were issued until then do
not count any more; in microseconds since 1970. It never goes back: as all
entries beside fields it is merged by its size, whatever a write claims to
have seen."""

KEPT_BY_MARKERS = frozenset((GONE, UNTIL, 'moved_from', 'place', 'replaces'))


class _Removed:
    """The marker for a field that a write takes away."""

    def __repr__(self) -> str:
        return 'REMOVED'


REMOVED = _Removed()


@dataclasses.dataclass(frozen=True)
class ValueRemoval:
    """A write's change to a field that takes single values away: those with
    these dots. The other values stay as they are, as if the write had not seen
    them."""

    dots: frozenset[Dot]


@dataclasses.dataclass(frozen=True)
class Sibling:
    """One value of a field and the clock reading of its write."""

    hlc: int
    data: Any


Siblings = dict[Dot, Sibling]


@dataclasses.dataclass(frozen=True, order=True)
class Creation:
    """Identity of a record's creation; the earlier of two keeps the key."""

    hlc: int
    site: str
    nonce: str


@dataclasses.dataclass(frozen=True, order=True)
class Sealed:
    """A state of a record that only a newer release can read.

    It is kept and passed on as it came. Its context lets it be dropped once
    something that has seen all of it is here.
    """

    value: bytes
    version: int
    seen: tuple[tuple[str, int], ...]

    @property
    def context(self) -> Context:
        return dict(self.seen)


@dataclasses.dataclass
class Record:
    """One metadata document.

    :ivar kind: ``image``, ``namespace``, ``task``, ``site``, ``holding``, …
    :ivar id: unique within the kind
    :ivar creation: None for kinds whose key can't be claimed twice
    :ivar context: the writes that ``fields`` have seen
    :ivar extra: top-level entries of newer releases, kept and passed on
    :ivar sealed: states that this release can't read, in order
    """

    kind: str
    id: str
    creation: Creation | None = None
    context: Context = dataclasses.field(default_factory=dict)
    fields: dict[str, Siblings] = dataclasses.field(default_factory=dict)
    extra: dict[str, Any] = dataclasses.field(default_factory=dict)
    sealed: tuple[Sealed, ...] = ()

    @property
    def seen(self) -> Context:
        """All sites' writes that are in the record, read or not."""
        seen = dict(self.context)
        for part in self.sealed:
            seen = join(seen, part.context)
        return {
            name: counter
            for name, counter in seen.items()
            if not name.startswith(NO_SITE)
        }

    @property
    def key(self) -> str:
        return f'{self.kind}/{self.id}'

    @property
    def is_marker(self) -> bool:
        """Whether this says no more than that such a record existed."""
        return GONE in self.extra

    def copy(self) -> Record:
        """Return a copy whose maps can be changed without touching this."""
        return dataclasses.replace(
            self,
            context=dict(self.context),
            fields={name: dict(s) for name, s in self.fields.items()},
            extra=dict(self.extra),
        )


@dataclasses.dataclass(frozen=True)
class Unreadable:
    """Stands for a record that a site has and can't read, or can't send. The
    record must not be taken for absent.

    :ivar why: for people
    :ivar dot: a write that it has seen, where that is known: whoever does
        not have that write must not count it as seen
    """

    key: str
    why: str
    dot: Dot | None = None


def covers(context: Mapping[str, int], dot: Dot) -> bool:
    """Say whether the write is among those that the context has seen."""
    return dot[1] <= context.get(dot[0], -1)


def join(a: Mapping[str, int], b: Mapping[str, int]) -> Context:
    """Return the least context that has seen what either has seen."""
    return {
        site: max(a.get(site, 0), b.get(site, 0))
        for site in sorted(a.keys() | b.keys())
    }


def write(
    record: Record,
    incarnation: str,
    hlc: int,
    changes: Mapping[str, Any],
    counter: int = PENDING,
) -> Record:
    """Return the record after one local write.

    The write saw every value of the fields that it changes, and replaces
    them; other fields keep their siblings.

    :param changes: field -> new value, ``REMOVED``, or ``ValueRemoval``
    :param counter: the write's number; ``PENDING`` lets the engine number it
        in the same atomic step that stores it
    """
    after = record.copy()
    for name, data in changes.items():
        if isinstance(data, ValueRemoval):
            left = {
                dot: value
                for dot, value in after.fields.pop(name, {}).items()
                if dot not in data.dots
            }
            if left:
                after.fields[name] = left
        elif data is REMOVED:
            after.fields.pop(name, None)
        else:
            after.fields[name] = {(incarnation, counter): Sibling(hlc, data)}
    after.context[incarnation] = (
        PENDING
        if counter == PENDING
        else max(counter, after.context.get(incarnation, 0))
    )
    return after


def number(record: Record, incarnation: str, counter: int) -> Record:
    """Give the record's pending write its number."""
    pending = (incarnation, PENDING)
    for siblings in record.fields.values():
        if pending in siblings:
            siblings[(incarnation, counter)] = siblings.pop(pending)
    record.context[incarnation] = counter
    return record


def renumbered(
    record: Record, old: str, above: int, new: str
) -> Record | None:
    """Return a record whose values with some dots have a new, pending one.

    Dots that stand for two writes each: what has seen one of them has not
    seen the other, so that neither the record's context may cover them.

    :param old: the incarnation of those dots
    :param above: its last number that stands for one write
    :returns: None if there is nothing to do; of a field with several such
        values one gets its dot, so that it takes as many rounds
    """
    if record.context.get(old, 0) <= above:
        return None
    after = record.copy()
    more = False
    for siblings in after.fields.values():
        twice = sorted(
            dot for dot in siblings if dot[0] == old and dot[1] > above
        )
        if twice:
            siblings[(new, PENDING)] = siblings.pop(twice[0])
            more = more or len(twice) > 1
    if not more:
        after.context[old] = above
        if not above:
            del after.context[old]
    after.context[new] = PENDING
    return after


def includes(a: Mapping[str, int], b: Mapping[str, int]) -> bool:
    """Say whether a context has seen all that another has."""
    return all(counter <= a.get(site, -1) for site, counter in b.items())


def _merge_sealed(
    parts: Iterable[Sealed], context: Context
) -> tuple[Sealed, ...]:
    """Unite sealed states, less those that another part has seen whole."""
    kept = sorted(set(parts))
    return tuple(
        part
        for part in kept
        if not includes(context, part.context)
        and not any(
            includes(other.context, part.context)
            and (not includes(part.context, other.context) or other < part)
            for other in kept
            if other is not part
        )
    )


def _merge_field(
    a: Siblings, a_context: Context, b: Siblings, b_context: Context
) -> Siblings:
    kept = {
        dot: value
        for dot, value in a.items()
        if dot in b or not covers(b_context, dot)
    }
    # A value that is here under a dot stays: no other site may replace it
    # under the same dot.
    kept.update(
        (dot, value)
        for dot, value in b.items()
        if dot not in a and not covers(a_context, dot)
    )
    return dict(sorted(kept.items()))


def join_extra(a: Mapping[str, Any], b: Mapping[str, Any]) -> dict[str, Any]:
    """Return the entries beside the fields that two states come to."""
    # Of two unknown top-level entries neither can be judged here: taking the
    # greater by its text is arbitrary, but the same at every site.
    return {
        name: max((side[name] for side in (a, b) if name in side), key=repr)
        for name in sorted(a.keys() | b.keys())
    }


def merge(a: Record, b: Record) -> Record:
    """Unite two states of one record (same key, same creation).

    Commutative, associative and idempotent: a value stays unless the other
    side has seen its write and no longer has it. A marker absorbs all else.
    """
    if a.is_marker or b.is_marker:
        return Record(
            a.kind,
            a.id,
            a.creation,
            extra={
                name: entry
                for name, entry in join_extra(a.extra, b.extra).items()
                if name in KEPT_BY_MARKERS
            },
        )
    fields = {}
    for name in sorted(a.fields.keys() | b.fields.keys()):
        siblings = _merge_field(
            a.fields.get(name, {}),
            a.context,
            b.fields.get(name, {}),
            b.context,
        )
        if siblings:
            fields[name] = siblings
    context = join(a.context, b.context)
    return Record(
        a.kind,
        a.id,
        a.creation,
        context,
        fields,
        join_extra(a.extra, b.extra),
        _merge_sealed((*a.sealed, *b.sealed), context),
    )


def unite(states: Iterable[Record]) -> Record:
    """Merge any number of states (at least one) of one record.

    In pairs: merging costs the size of both, and a peer may send thousands.
    """
    rest = list(states)
    while len(rest) > 1:
        last = rest[-1:] if len(rest) % 2 else []
        rest = [*map(merge, rest[::2], rest[1::2]), *last]
    return rest[0]
