# SPDX-License-Identifier: Apache-2.0
"""Finding out what all sites have, without anybody knowing what each has.

A round goes from site to site. Each enters itself once, with its vector. What
is kept is the least of all entries, and what each site had written: as much as
two vectors, however many sites there are. Two copies of a round are united in
whatever order they meet (the union is idempotent, commutative and associative,
so gossip may repeat it). Once every site that takes part is in it, all have
passed the least. Before the next round begins, all have heard of that. Pure
functions.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.records import fields, validation, vectors
from glance_geo.core.records.record import Context, join
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import incarnation_site, pruned_key

_NUMBER_END = 1 << 40
# No cloud has had more rounds than there were seconds since 1970, by clocks
# that may be a year behind.
_BEHIND_SECONDS = 366 * 86_400


@dataclasses.dataclass(frozen=True)
class Round:
    """Where a round is, as one site knows it.

    :ivar number: later rounds have higher ones
    :ivar starter: the site that began it; orders two of one number
    :ivar floor: rounds before this number count no more: a site does not have
        what it said then, since its data went backwards
    :ivar done: the last round before it that all were in
    :ivar entered: the sites that are in it
    :ivar told: those of them that know that all are in it
    :ivar least: what each of them had when it entered
    :ivar wrote: what each of them had written itself
    :ivar beyond: incarnation -> digest of what lies beyond a gap of it, if
        that is the same at all
    """

    number: int
    starter: str
    floor: int = 0
    done: int = 0
    entered: frozenset[str] = frozenset()
    told: frozenset[str] = frozenset()
    least: Context = dataclasses.field(default_factory=dict)
    wrote: Context = dataclasses.field(default_factory=dict)
    beyond: Mapping[str, bytes] = dataclasses.field(default_factory=dict)

    @property
    def id(self) -> tuple[int, str]:
        return self.number, self.starter

    def united(self, other: Round) -> Round:
        """Return what two copies of one round tell."""
        if not (self.entered and other.entered):
            return self if self.entered else other
        return dataclasses.replace(
            self,
            entered=self.entered | other.entered,
            told=self.told | other.told,
            least=minimum(self.least, other.least),
            wrote=join(self.wrote, other.wrote),
            beyond=dict(sorted(self.beyond.items() & other.beyond.items())),
        )

    def enter(self, entry: RoundEntry) -> Round:
        """Return the round with a site in it: what it said first counts."""
        if entry.site in self.entered:
            return self
        own = {
            name: wrote
            for name, wrote in entry.vector.items()
            if incarnation_site(name) == entry.site
        }
        return self.united(
            dataclasses.replace(
                self,
                entered=frozenset((entry.site,)),
                least=entry.vector,
                wrote=join(own, entry.last),
                beyond=entry.beyond,
            )
        )

    def has(self, sites: Collection[str]) -> bool:
        """Say whether all of some sites are in it."""
        return self.entered.issuperset(sites)


def check_number(its: Round, now: float) -> None:
    """Refuse a round after which there would soon be no number left.

    :param now: in seconds since 1970
    :raises PeerMisbehaved: it is one
    """
    if its.number > now + _BEHIND_SECONDS:
        raise errors.PeerMisbehaved(
            f'no cloud has come to round {its.number} yet'
        )


def latest(one: Round | None, other: Round | None) -> Round | None:
    """Return the later one of two rounds; of one and the same, all that is
    known of it."""
    if one is None or other is None:
        return one or other
    if one == other:
        return one  # as mostly
    if one.id == other.id:
        return one.united(other)
    return max(one, other, key=lambda each: each.id)


@dataclasses.dataclass(frozen=True)
class RoundEntry:
    """What a site says of itself in a round.

    :ivar vector: what it has
    :ivar beyond: what it has beyond gaps, see ``Round.beyond``
    :ivar waits: whether its data is an older copy, so that it says nothing yet
    :ivar last: what it had written itself when all of the vector was read: a
        write of meanwhile may not have seen what the vector has
    """

    site: str
    vector: Context
    beyond: Mapping[str, bytes]
    waits: bool = False
    last: Context = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True)
class RoundHistory:
    """What a site remembers of rounds.

    :ivar going: the present one
    :ivar done: the last that all were in
    :ivar entered: the one that the site entered last
    :ivar said: digest of the vector with which it did
    """

    going: Round | None = None
    done: Round | None = None
    entered: tuple[int, str] = (0, '')
    said: bytes = b''

    def is_over(self, sites: Collection[str]) -> bool:
        """Say whether no round goes on, and all know what came of the last:
        another one would overtake the news."""
        return self.going is None or (
            self.done is not None
            and self.done.id == self.going.id
            and self.going.told.issuperset(sites)
        )


def advanced(
    kept: RoundHistory,
    theirs: Round | None,
    entry: RoundEntry,
    sites: Collection[str],
    begins: bool,
) -> RoundHistory:
    """Return what a site remembers after it heard of a round.

    :param theirs: what another site knows of it; None: nothing
    :param sites: all that take part; none: they are not known
    :param begins: whether to begin another one, if none goes on
    """
    going = latest(kept.going, theirs)
    # Nobody else may enter a site; and one whose data was put back does not
    # remember that it did, nor has any more what it said.
    is_false = going is not None and (
        going.done > kept.entered[0]
        or (entry.site in going.entered and going.id > kept.entered)
    )
    if is_false or (begins and not entry.waits and kept.is_over(sites)):
        going = _next(going, entry.site, None if is_false else kept.done)
    if going is None:
        return kept
    if not entry.waits:
        going = going.enter(entry)
    if entry.site in going.entered and going.id != kept.entered:
        said = vectors.digest(entry.vector)
        kept = dataclasses.replace(kept, entered=going.id, said=said)
    is_done = bool(sites) and going.has(sites)
    if is_done and entry.site in going.entered:
        going = dataclasses.replace(going, told=going.told | {entry.site})
    return dataclasses.replace(
        kept, going=going, done=going if is_done else kept.done
    )


def _next(going: Round | None, site: str, done: Round | None) -> Round:
    """Return a round that follows another one.

    :param done: the last that all were in; None: none of them counts any more
    """
    number = 1 + (going.number if going else 0)
    if done is None:
        return Round(number, site, number)
    return Round(number, site, going.floor if going else 0, done.number)


def minimum(one: Mapping[str, int], other: Mapping[str, int]) -> Context:
    """Return what two vectors both have."""
    return Vector(
        {
            name: number
            for name in one.keys() | other.keys()
            if (number := min(one.get(name, 0), other.get(name, 0)))
        }
    ).compact()


def passed(
    done: Round | None,
    going: Round | None,
    mine: Mapping[str, int],
    sites: Collection[str],
) -> Context | None:
    """Return the writes that every site has, where what all had written when
    they said so is here.

    :param done: the last round that all were in
    :param going: the present one
    :param mine: this site's vector
    :param sites: all that take part
    :returns: None if some site was not in it, or what one had is to come
    """
    if done is None or not done.has(sites):
        return None
    if going is not None and done.number < going.floor:
        return None
    if any(
        vectors.gapless(number) > vectors.gapless(mine.get(name, 0))
        for name, number in done.wrote.items()
        # That something is settled is news, and no write that is to come.
        if name != pruned_key(incarnation_site(name))
    ):
        return None
    return done.least


def document(its: Round, base: Mapping[str, int]) -> list[Any]:
    """Return a round as it is sent and kept.

    :param base: a vector that the reader has too; what is equal is left out
    """
    return [
        its.number,
        its.starter,
        its.floor,
        its.done,
        sorted(its.entered),
        _bits(sorted(its.entered), its.told),
        vectors.difference(its.least, base),
        vectors.difference(its.wrote, base),
        dict(its.beyond),
    ]


def _bits(names: Sequence[str], some: Collection[str]) -> bytes:
    """Return a bit for each name: whether it is among some."""
    number = sum(
        1 << place for place, name in enumerate(names) if name in some
    )
    return number.to_bytes((len(names) + 7) // 8, 'little')


def _of_bits(names: Sequence[str], bits: bytes) -> list[str]:
    number = int.from_bytes(bits, 'little')
    return [name for place, name in enumerate(names) if number >> place & 1]


def of_document(found: object, base: Mapping[str, int]) -> Round:
    """Return the round that a document tells of.

    :raises PeerMisbehaved: it is malformed
    """
    try:
        parts: list[Any] = list(found)  # type: ignore[call-overload]
        number, starter, floor, done, entered, told, *rest = parts
        least, wrote, beyond = rest
        if not (
            type(number) is int
            and 0 < number < _NUMBER_END
            and type(floor) is int
            and 0 <= floor <= number
            and type(done) is int
            and 0 <= done <= number
            and fields.is_name(starter)
            and isinstance(entered, list | tuple)
            and len(entered) <= fields.SITES_MAXIMUM
            and all(map(fields.is_name, entered))
            and isinstance(told, bytes)
            and 8 * len(told) < len(entered) + 8
            and isinstance(beyond, Mapping)
            and len(beyond) <= validation.INCARNATIONS_MAXIMUM
            and all(
                fields.is_name(name) and isinstance(digest, bytes)
                for name, digest in beyond.items()
            )
        ):
            raise ValueError
    except (TypeError, ValueError):
        raise errors.PeerMisbehaved('round is malformed') from None
    return Round(
        number,
        starter,
        floor,
        done,
        frozenset(entered),
        frozenset(_of_bits(entered, told)),
        validation.changed(base, least),
        validation.changed(base, wrote),
        dict(beyond),
    )
