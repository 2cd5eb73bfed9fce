# SPDX-License-Identifier: Apache-2.0
"""Stability rounds, which determine the writes that every site has applied.

A round spreads by gossip, and each site enters its version vector once. The
round keeps only the minimum of the vectors and the writes that each site had
made itself, so it holds two vectors regardless of the number of sites. Merging
two copies of a round is idempotent, commutative and associative, so gossip may
repeat and reorder it. Once every member has entered, the minimum is stable:
all members have applied it. The next round starts only after all members have
learned the result.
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
# A valid round number is at most the number of seconds since 1970. This margin
# allows for a clock that is a year behind.
_CLOCK_MARGIN_SECONDS = 366 * 86_400


@dataclasses.dataclass(frozen=True)
class Round:
    """One site's view of a gossip round that finds the writes that all sites
    have.

    :ivar number: increases with each round
    :ivar starter: site that started the round; breaks ties between equal
        numbers
    :ivar floor: rounds with a lower number are invalid, because a site was
        rolled back and lost writes that it had reported
    :ivar done: number of the last earlier round that all sites entered
    :ivar entered: sites that have contributed their version vector
    :ivar informed: entered sites that know that all sites have entered
    :ivar least: minimum of the contributed version vectors
    :ivar wrote: version vector of the writes that each entered site had made
        itself
    :ivar beyond: for each incarnation with a gap in its writes, a digest of
        the writes after the gap, if it is equal at all entered sites
    """

    number: int
    starter: str
    floor: int = 0
    done: int = 0
    entered: frozenset[str] = frozenset()
    informed: frozenset[str] = frozenset()
    least: Context = dataclasses.field(default_factory=dict)
    wrote: Context = dataclasses.field(default_factory=dict)
    beyond: Mapping[str, bytes] = dataclasses.field(default_factory=dict)

    @property
    def id(self) -> tuple[int, str]:
        """The unique sort key of this round: (number, site that started it).

        A round collects each site's version vector by gossip, to find the
        writes that all sites have applied.
        """
        return self.number, self.starter

    def merge(self, other: Round) -> Round:
        """Merge two sites' copies of a gossip round that collects version
        vectors.

        The result has the contributions of the sites in either copy, and the
        minimum of their vectors.
        """
        if not (self.entered and other.entered):
            return self if self.entered else other
        return dataclasses.replace(
            self,
            entered=self.entered | other.entered,
            informed=self.informed | other.informed,
            least=minimum(self.least, other.least),
            wrote=join(self.wrote, other.wrote),
            beyond=dict(sorted(self.beyond.items() & other.beyond.items())),
        )

    def enter(self, entry: RoundEntry) -> Round:
        """Return a copy of this gossip round with a site's version vector
        added.

        The round collects the vectors of all sites to find the writes that all
        have applied. If the site has already contributed, the round is
        returned unchanged.
        """
        if entry.site in self.entered:
            return self
        own = {
            name: wrote
            for name, wrote in entry.vector.items()
            if incarnation_site(name) == entry.site
        }
        return self.merge(
            dataclasses.replace(
                self,
                entered=frozenset((entry.site,)),
                least=entry.vector,
                wrote=join(own, entry.last),
                beyond=entry.beyond,
            )
        )

    def has(self, sites: Collection[str]) -> bool:
        """Return True if all given sites have contributed to this gossip
        round.

        A round collects each site's version vector, to find the writes that
        all sites have applied.
        """
        return self.entered.issuperset(sites)


def check_number(round_: Round, now: float) -> None:
    """Reject a peer's gossip round if its number is implausibly high.

    Sites collect each other's version vectors in consecutively numbered
    rounds. The check prevents a peer from exhausting the range of round
    numbers.

    :param now: current time in seconds since 1970; a valid number exceeds it
        by at most a year's seconds
    :raises PeerMisbehaved: the number is too high
    """
    if round_.number > now + _CLOCK_MARGIN_SECONDS:
        raise errors.PeerMisbehaved(
            'the peer sent an implausibly high round number '
            f'({round_.number}) while the sites were agreeing on which '
            'writes all of them have received: check the clocks of both '
            'sites'
        )


def latest(first: Round | None, second: Round | None) -> Round | None:
    """Return the later of two gossip rounds that collect version vectors.

    Two copies of the same round are merged. If one argument is None, the other
    is returned.
    """
    if first is None or second is None:
        return first or second
    if first == second:
        return first  # the common case
    if first.id == second.id:
        return first.merge(second)
    return max(first, second, key=lambda candidate: candidate.id)


@dataclasses.dataclass(frozen=True)
class RoundEntry:
    """One site's input to a gossip round that collects version vectors.

    The round determines the writes that all sites have applied.

    :ivar vector: the site's version vector
    :ivar beyond: for each writer ID with a gap in its writes, a digest of the
        writes after the gap
    :ivar is_stale: the site's data was restored from an older state, so it
        must not contribute yet
    :ivar last: the site's own writes after ``vector`` was read; a write made
        in the meantime may not have seen everything in ``vector``
    """

    site: str
    vector: Context
    beyond: Mapping[str, bytes]
    is_stale: bool = False
    last: Context = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True)
class RoundHistory:
    """The state that a site keeps about stability rounds.

    :ivar current: the latest known round
    :ivar done: the last round that all sites entered
    :ivar entered: ID of the last round that this site entered
    :ivar entered_digest: digest of the version vector that this site
        contributed to it
    """

    current: Round | None = None
    done: Round | None = None
    entered: tuple[int, str] = (0, '')
    entered_digest: bytes = b''

    def is_over(self, sites: Collection[str]) -> bool:
        """Return True if a new round of collecting version vectors may start.

        That is the case if there has been no round, or if all given sites know
        that every site has contributed to the latest round. An earlier start
        would overwrite that round's result.
        """
        return self.current is None or (
            self.done is not None
            and self.done.id == self.current.id
            and self.current.informed.issuperset(sites)
        )


def advance(
    history: RoundHistory,
    peer_round: Round | None,
    entry: RoundEntry,
    sites: Collection[str],
    may_start: bool,
) -> RoundHistory:
    """Take one gossip step towards finding the writes that all sites have.

    Sites collect their version vectors in numbered rounds. This function
    merges a peer's copy of the round with the local one, and adds this site's
    vector.

    :param history: the site's current and last completed round
    :param peer_round: a peer's copy of the current round, or None
    :param entry: the version vector that this site contributes
    :param sites: all member sites; empty if they are unknown
    :param may_start: start a new round if the previous one is over
    :returns: the updated history
    """
    current = latest(history.current, peer_round)
    # A round that lists this site without its knowledge is invalid. Either a
    # peer forged the entry, or this site was restored from a backup and has
    # lost writes that it reported.
    is_invalid = current is not None and (
        current.done > history.entered[0]
        or (entry.site in current.entered and current.id > history.entered)
    )
    if is_invalid or (
        may_start and not entry.is_stale and history.is_over(sites)
    ):
        current = _next(
            current, entry.site, None if is_invalid else history.done
        )
    if current is None:
        return history
    if not entry.is_stale:
        current = current.enter(entry)
    if entry.site in current.entered and current.id != history.entered:
        vector_digest = vectors.digest(entry.vector)
        history = dataclasses.replace(
            history, entered=current.id, entered_digest=vector_digest
        )
    is_done = bool(sites) and current.has(sites)
    if is_done and entry.site in current.entered:
        current = dataclasses.replace(
            current, informed=current.informed | {entry.site}
        )
    return dataclasses.replace(
        history, current=current, done=current if is_done else history.done
    )


def _next(current: Round | None, site: str, done: Round | None) -> Round:
    """Return the round that follows the current one.

    :param done: the last completed round, or None to invalidate all earlier
        rounds
    """
    number = 1 + (current.number if current else 0)
    if done is None:
        return Round(number, site, number)
    return Round(number, site, current.floor if current else 0, done.number)


def minimum(first: Mapping[str, int], second: Mapping[str, int]) -> Context:
    """Return the version vector of the writes that both given vectors
    include.
    """
    return Vector(
        {
            name: number
            for name in first.keys() | second.keys()
            if (number := min(first.get(name, 0), second.get(name, 0)))
        }
    ).compact()


def stable_vector(
    completed_round: Round | None,
    current_round: Round | None,
    local_vector: Mapping[str, int],
    sites: Collection[str],
) -> Context | None:
    """Return the version vector of the writes that all sites have applied.

    Tombstones that this vector covers can be garbage-collected. It is the
    result of a gossip round that collects the version vectors of all sites.

    :param completed_round: the last round to which all sites contributed
    :param current_round: the latest known round, which may invalidate earlier
        ones
    :param local_vector: this site's version vector
    :param sites: all member sites
    :returns: None until a valid round has included every member and this site
        has applied all writes that were reported in that round
    """
    if completed_round is None or not completed_round.has(sites):
        return None
    if (
        current_round is not None
        and completed_round.number < current_round.floor
    ):
        return None
    if any(
        vectors.gapless(number) > vectors.gapless(local_vector.get(name, 0))
        for name, number in completed_round.wrote.items()
        # The entry for a site's pruned incarnations is not a write to wait
        # for.
        if name != pruned_key(incarnation_site(name))
    ):
        return None
    return completed_round.least


def to_document(round_: Round, base: Mapping[str, int]) -> list[Any]:
    """Encode a gossip round that collects the sites' version vectors.

    :param base: a version vector that the reader also has; the round's vectors
        are encoded as differences from it
    :returns: a list that can be sent to a peer or stored
    """
    return [
        round_.number,
        round_.starter,
        round_.floor,
        round_.done,
        sorted(round_.entered),
        _to_bitmap(sorted(round_.entered), round_.informed),
        vectors.difference(round_.least, base),
        vectors.difference(round_.wrote, base),
        dict(round_.beyond),
    ]


def _to_bitmap(names: Sequence[str], subset: Collection[str]) -> bytes:
    """Return a bitmap with one bit per name, set if the name is in the
    subset.
    """
    number = sum(
        1 << index for index, name in enumerate(names) if name in subset
    )
    return number.to_bytes((len(names) + 7) // 8, 'little')


def _from_bitmap(names: Sequence[str], bitmap: bytes) -> list[str]:
    number = int.from_bytes(bitmap, 'little')
    return [name for index, name in enumerate(names) if number >> index & 1]


def from_document(encoded: object, base: Mapping[str, int]) -> Round:
    """Validate and decode a gossip round that collects version vectors.

    :param encoded: the round as a list, received from a peer or read from
        storage
    :param base: the version vector against which the round's vectors were
        delta-encoded
    :raises PeerMisbehaved: the encoded round is malformed
    """
    try:
        parts: list[Any] = list(encoded)  # type: ignore[call-overload]
        number, starter, floor, done, entered, informed, *rest = parts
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
            and isinstance(informed, bytes)
            and 8 * len(informed) < len(entered) + 8
            and isinstance(beyond, Mapping)
            and len(beyond) <= validation.INCARNATIONS_MAXIMUM
            and all(
                fields.is_name(name) and isinstance(digest, bytes)
                for name, digest in beyond.items()
            )
        ):
            raise ValueError
    except (TypeError, ValueError):
        raise errors.PeerMisbehaved(
            'the peer sent a malformed stability round (the message with '
            'which sites agree on which writes all of them have received)'
        ) from None
    return Round(
        number,
        starter,
        floor,
        done,
        frozenset(entered),
        frozenset(_from_bitmap(entered, informed)),
        validation.parse_vector_delta(base, least),
        validation.parse_vector_delta(base, wrote),
        dict(beyond),
    )
