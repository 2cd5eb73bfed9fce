# SPDX-License-Identifier: Apache-2.0
"""What a node knows of others that may give it an image's chunks."""

import enum
import heapq
import math
from collections.abc import Collection, Iterable, Iterator, Sequence

from glance_geo.core.transfer.bitmaps import (
    ALL,
    ChunkBitmaps,
    add,
    count,
    first_of,
    remove,
)
from glance_geo.core.transfer.throughput import Throughput

# What a node has not that seemed to have all does not come to it soon.
_LACKS_SECONDS = 30.0
# What is on its way to a node is there soon, or never.
_SOON_SECONDS = 0.25
_TRIES = 6
_EMPTY = 8
_EMPTY_SECONDS = 0.5
# Who gives nothing while it could have given so many chunks, and for so long,
# may have gone.
_SILENT_CHUNKS = 4
_SILENT_SECONDS = 3.0
# After a failure.
_PAUSE_SECONDS = 2.0
# Over how many connections each is asked while others fetch the image too.
_SHARED_CONNECTIONS = 2


class SourceRank(enum.IntEnum):
    """How much of an image somebody has, as far as is known; best first."""

    NEAR = 1
    """All or some, and it is of this site: other sites are asked for the rest
    alone."""
    WHOLE = 2
    """All."""
    PART = 3
    """What was told of it. It fetches the image too."""


class Provider:
    """Somebody who may give chunks of one image.

    :ivar held: what it is said to have, if that is not all
    :ivar vain: what it was said to have, and did not give
    :ivar speed: chunks a second over one connection
    :ivar throughput: over all of them
    :ivar since: when it was heard first that it has something
    :ivar at: the part that it was asked for last
    :ivar asked: when that was
    :ivar heard: when something came of it last, over any connection
    :ivar failed: it gave nothing; it is asked now and then, not before
        ``again``, and others for the same
    :ivar doubted: it has given nothing since it failed
    :ivar silent: it was asked, and nothing comes
    """

    def __init__(self, name: str, standing: SourceRank):
        self.name = name
        self.standing = standing
        self.held: ChunkBitmaps = {}
        self.vain: ChunkBitmaps = {}
        self._said: ChunkBitmaps = {}
        self.speed = 0.0
        self.throughput = Throughput()
        self.at = -1
        self.failed = self.doubted = self.silent = False
        self.again = self.since = self.asked = self.heard = 0.0
        self._empty = 0
        self._pause_seconds = _PAUSE_SECONDS
        # What it lacks for now, and until when.
        self._lacks: ChunkBitmaps = {}
        self._until: list[tuple[float, int, int]] = []
        # What it did not give once, twice …
        self._tried: list[ChunkBitmaps] = [{} for _ in range(_TRIES)]

    @property
    def answers(self) -> bool:
        return not (self.failed or self.silent)

    def may_give(self, part: int, now: float) -> int:
        """Return what it has of a part, or will have, as far as is known."""
        if self.standing is SourceRank.PART:
            return self.held.get(part, 0)
        return self.gives(part, now)

    def gives(self, part: int, now: float) -> int:
        """Return what it can be asked for of a part."""
        while self._until and self._until[0][0] <= now:
            _, *places = heapq.heappop(self._until)
            remove(self._lacks, *places)
        has_all = self.standing is not SourceRank.PART
        mask = ALL if has_all else self.held.get(part, 0)
        return mask & ~self._lacks.get(part, 0)

    def _pause(self, part: int, mask: int, until: float) -> None:
        if mask:
            add(self._lacks, part, mask)
            heapq.heappush(self._until, (until, part, mask))

    def refused(self, part: int, mask: int, now: float) -> None:
        """It had not what it was asked for."""
        if self.standing is not SourceRank.PART:
            self._pause(part, mask, now + _LACKS_SECONDS)
            return
        it_said = mask & self._said.get(part, 0)
        mask &= ~it_said
        if it_said:
            self._empty += 1
            if self._empty > _EMPTY:
                self.fail(now)
        for times, tried in enumerate(self._tried):
            first = mask & ~tried.get(part, 0)
            add(tried, part, first)
            self._pause(part, first, now + _SOON_SECONDS * 2**times)
            mask &= ~first
        mask |= it_said
        remove(self.held, part, mask)
        add(self.vain, part, mask)

    def lacks(self, part: int, mask: int) -> bool:
        """Whether it did not give some chunks that it should have."""
        its = self.vain if self.standing is SourceRank.PART else self._lacks
        return its.get(part, 0) & mask != 0

    def has(self, part: int, mask: int) -> None:
        """It says itself that it has some chunks."""
        add(self._said, part, mask)
        add(self.held, part, mask & ~self.vain.get(part, 0))

    def will_have(self, part: int, mask: int, now: float) -> None:
        """Some chunks are on their way to it, another one says."""
        if self.standing is not SourceRank.PART:
            return
        if not self.held:
            self.since = now
        mask &= ~(self.held.get(part, 0) | self.vain.get(part, 0))
        add(self.held, part, mask)
        self._pause(part, mask, now + _SOON_SECONDS)

    def fail(self, now: float) -> None:
        """It gave nothing, and said why, or broke off."""
        self.failed = self.doubted = True
        self.again = now + self._pause_seconds
        self._pause_seconds = min(2 * self._pause_seconds, _LACKS_SECONDS)

    def hope(self) -> None:
        """It may be asked again, for everything."""
        self.failed = self.silent = False
        self.again = 0.0
        self._pause_seconds = _PAUSE_SECONDS
        self.vain.clear()
        self._lacks.clear()
        self._until.clear()

    @property
    def patience(self) -> float:
        """For how many seconds it may give nothing before others are asked."""
        return _SILENT_SECONDS + _SILENT_CHUNKS / (self.speed or 1.0)

    def takes(self, chunks: int, now: float) -> float:
        """Return in how many seconds it would give some chunks."""
        if self.speed:
            return chunks / self.speed
        # It has given nothing yet: as long again as it was waited for.
        return now - self.since

    def gave(self, chunks: int, began: float, now: float) -> None:
        """It gave some chunks, or none, over one connection."""
        self.throughput.ended(began, now)
        if chunks:
            speed = chunks / max(now - began, 1e-3)
            self.speed = (self.speed + speed) / 2 if self.speed else speed
            self._empty = 0
            self.failed = self.doubted = False
            self._pause_seconds = _PAUSE_SECONDS
        elif self.standing is SourceRank.PART:
            self.rest(now)

    def rest(self, now: float) -> None:
        """It gives nothing at the moment, and that is no failure."""
        self.again = now + _EMPTY_SECONDS


def overdue(
    wanted: ChunkBitmaps,
    members: Iterable[Provider],
    seconds: float,
    now: float,
) -> tuple[ChunkBitmaps, Sequence[str]]:
    """Return what one of some providers would give later than it should, and
    those without which that has to come: nobody who has it is faster.

    :param seconds: in which all should be here
    """
    # Each chunk comes from the fastest of those that have it.
    ranked = sorted(members, key=lambda each: each.takes(1, now))
    slowest, late = len(ranked), {}
    for at, its_own in enumerate(_divided(wanted, ranked)):
        chunks = count(its_own)
        takes = ranked[at].takes(chunks, now) if chunks else 0.0
        if takes > seconds:
            excess = math.ceil(chunks * (1 - seconds / takes))
            slowest, late = at, first_of(its_own.items(), excess)
            seconds = takes
    return late, [each.name for each in ranked[slowest:]]


def _divided(
    wanted: ChunkBitmaps, members: Iterable[Provider]
) -> Iterator[ChunkBitmaps]:
    """Yield what each has that none before it has."""
    left = dict(wanted)
    for each in members:
        found: ChunkBitmaps = {}
        for part, mask in list(left.items()):
            held = mask & each.held.get(part, 0)
            add(found, part, held)
            remove(left, part, held)
        yield found


class Providers:
    """All who may give chunks of one image.

    :ivar shared: what those have who fetch the image too, and answer
    :ivar is_alone: somebody said that nobody else fetches it
    """

    def __init__(self) -> None:
        self.is_alone = False
        self._known: dict[str, Provider] = {}
        self.shared: ChunkBitmaps = {}

    @property
    def names(self) -> Collection[str]:
        return list(self._known)

    def __iter__(self) -> Iterator[Provider]:
        return iter(self._known.values())

    def __getitem__(self, name: str) -> Provider:
        return self._known[name]

    def is_sole(self, name: str) -> bool:
        """Whether nobody else gives something of the image."""
        return not any(its.answers for its in self if its.name != name)

    def connections(self, name: str, pays: int) -> int:
        """Return over how many connections to ask somebody.

        :param pays: how many would pay, if nobody else fetched the image: each
            would take from the others then
        """
        its = self._known[name]
        if its.doubted or its.standing is SourceRank.PART:
            return 1
        # Whether others fetch it is told with the first answer.
        is_alone = (its.speed or self.is_alone) and not self.shared
        return pays if is_alone else min(pays, _SHARED_CONNECTIONS)

    def meet(self, name: str, standing: SourceRank) -> None:
        """Note that somebody may have some of the image."""
        its = self._known.get(name)
        if its is None:
            self._known[name] = Provider(name, standing)
        elif standing < its.standing:
            its.standing = standing
            self.share()

    def has(self, name: str, part: int, mask: int) -> None:
        """Note that somebody has some chunks."""
        self._known[name].has(part, mask)
        self._add_shared(name, part, mask)

    def will_have(self, name: str, part: int, mask: int, now: float) -> None:
        """Note that some chunks are on their way to somebody."""
        self._known[name].will_have(part, mask, now)
        self._add_shared(name, part, mask)

    def _add_shared(self, name: str, part: int, mask: int) -> None:
        its = self._known[name]
        mask &= its.held.get(part, 0)
        if its.standing is SourceRank.PART and its.answers:
            add(self.shared, part, mask)

    def hope(self) -> None:
        """Let everybody be asked again who failed, or lacked something."""
        for its in self:
            its.hope()
        self.share()

    def members(self) -> Iterator[Provider]:
        """Yield those that fetch the image too, and answer."""
        for its in self:
            if its.standing is SourceRank.PART and its.answers:
                yield its

    def share(self) -> None:
        """See again what those have: one answers again, or does no more."""
        self.shared = {}
        for its in self.members():
            for part, mask in its.held.items():
                add(self.shared, part, mask)

    def gives(self, its: Provider, part: int, now: float) -> int:
        """Return what one of them is to be asked for of a part, rather than
        another one."""
        mask = its.gives(part, now)
        if its.standing is SourceRank.WHOLE:
            mask &= ~self.shared.get(part, 0)
        if its.standing is not SourceRank.NEAR:
            for other in self:
                if other.standing is SourceRank.NEAR and other.answers:
                    mask &= ~other.gives(part, now)
        return mask
