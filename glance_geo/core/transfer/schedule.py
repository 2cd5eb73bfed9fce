# SPDX-License-Identifier: Apache-2.0
"""Which chunks of an image a node asks of whom next.

Connections ask the schedule whenever they are free: a provider that is fast
gives more by itself, and nothing has to be planned anew when one slows or
goes. What readers wait for comes first and in order, then what placement
wants. Where several nodes fetch an image, each begins with another part of it,
and they give each other what they have: who has all of it gives each chunk
about once.

Times are in seconds, and told.
"""

import functools
import math
import operator
import random
from collections.abc import Callable, Collection, Iterable

from glance_geo.core.transfer.bitmaps import (
    PART,
    ChunkBitmaps,
    add,
    count,
    first_of,
    remove,
)
from glance_geo.core.transfer.demand import ChunkDemand
from glance_geo.core.transfer.hedges import Hedges
from glance_geo.core.transfer.provider import (
    Provider,
    Providers,
    SourceRank,
    overdue,
)
from glance_geo.core.transfer.requests import MOST, ChunkRequest
from glance_geo.core.transfer.stragglers import Stragglers, is_overdue

# What would come later than the rest by so much is asked of another one too.
_LATE_SECONDS = 5.0
_LATE = 3.0
# Who is asked by several is offered more than is to come, and gives what it
# has given to nobody.
_OFFERED = 4
_SPREAD = 0.3
# Shorter requests would mostly wait for their first byte.
_FEWEST = 8
# How often others that fetch the image too are asked what they have, and for
# few chunks: each request costs some milliseconds at both ends.
_NEWS_SECONDS = 1.0
_GATHER_SECONDS = 0.4
_MANY = 16
# How far ahead of a reader is fetched: seconds, and chunks. Where others read
# the same, there must be enough for each to begin elsewhere.
_AHEAD_SECONDS = 10.0
_AHEAD = 512
_AHEAD_SHARED = 1024
_AHEAD_MOST = 8192


class Schedule:
    """Of one image's data at one node.

    :param chance: by which nodes begin with different parts
    :ivar wants: what is to come
    :ivar providers: who may give it
    """

    def __init__(self, chance: random.Random):
        self._chance = chance
        self.wants = ChunkDemand()
        self.providers = Providers()
        self._hedges = Hedges(self.providers)
        self._requests: dict[ChunkRequest, None] = {}
        self._flying: ChunkBitmaps = {}
        self._speed = 0.0

    def ahead(self) -> int:
        """Return how many chunks should be fetched ahead of a reader."""
        least = _AHEAD_SHARED if self.providers.shared else _AHEAD
        # What it was once: few connections are busy while one holds up all.
        self._speed = max(
            self._speed,
            sum(
                self.providers[each.provider].speed for each in self._requests
            ),
        )
        return int(min(_AHEAD_MOST, max(least, self._speed * _AHEAD_SECONDS)))

    def lost(self, now: float) -> ChunkBitmaps:
        """Return what is wanted, and nobody is left to be asked for."""
        found: ChunkBitmaps = {}
        for part, mask in self.wants.all().items():
            mask &= ~self._flying.get(part, 0)
            for its in self.providers:
                if mask and not its.failed:
                    mask &= ~its.may_give(part, now)
            add(found, part, mask)
        return found

    # -- asking -----------------------------------------------------------
    def asked(self, name: str | None = None) -> int:
        """Return how many requests to somebody are under way, or to all."""
        return sum(
            name in (None, request.provider) for request in self._requests
        )

    def next(self, name: str, most: int, now: float) -> ChunkRequest | None:
        """Return what to ask somebody for; None: nothing, for now.

        :param most: how many chunks
        """
        self._notice_silence(now)
        its = self.providers[name]
        if now < its.again or its.silent:
            return None
        if its.standing is SourceRank.PART:
            most = max(most, _MANY)
        # Or all connections of one provider would end and ask together, and
        # the link be idle meanwhile.
        most = round(most * self._chance.uniform(1 - _SPREAD, 1 + _SPREAD))
        offered = most
        if self.providers.shared and its.standing is SourceRank.WHOLE:
            offered = min(_OFFERED * most, MOST)
        without = {each.name for each in self.providers if not each.answers}
        stragglers = Stragglers(self.providers, self._under_way(), now)
        behind = stragglers.behind(its)
        flying = self._flying_but(behind)

        def gives(part: int) -> int:
            mask = self.providers.gives(its, part, now)
            return mask & ~stragglers.left_to_others(its, part)

        for reader, wants in self.wants.in_order():
            left = {
                part: mask & ~flying.get(part, 0)
                for part, mask in wants.items()
            }
            portion = max(round(its.speed), self._share(left))
            parts = self._pick(
                its, left, gives, reader is None, min(offered, portion)
            )
            if parts:
                if reader is not None:
                    self.wants.had_turn(reader)
                break
        else:
            parts = self._hedge(stragglers.speed(its), most, gives, now)
            if not parts:
                parts = self._late(its, most, without, now)
        if not self._is_worth_it(its, parts, now):
            return None
        its.asked = now
        for each in behind:
            each.is_overtaken |= any(
                mask & each.left.get(part, 0) for part, mask in parts.items()
            )
        for part, mask in parts.items():
            add(self._flying, part, mask)
            without.update(
                each.name for each in self.providers if each.lacks(part, mask)
            )
        request = ChunkRequest(
            name,
            parts,
            most,
            frozenset(without),
            now,
            now,
            dict(parts),
            self.wants.purpose,
        )
        self._requests[request] = None
        return request

    def _flying_but(self, these: Collection[ChunkRequest]) -> ChunkBitmaps:
        """Return what is on its way by other requests than these."""
        if not these:
            return self._flying
        flying: ChunkBitmaps = {}
        for each in self._under_way():
            if each not in these:
                for place in each.left.items():
                    add(flying, *place)
        return flying

    def _share(self, left: ChunkBitmaps) -> int:
        """Return how many chunks one connection is to bring, so that all end
        at about the same time (guided self-scheduling, Polychronopoulos and
        Kuck, 1987)."""
        return max(_FEWEST, math.ceil(count(left) / (len(self._requests) + 1)))

    def _is_worth_it(
        self, its: Provider, parts: ChunkBitmaps, now: float
    ) -> bool:
        """Whether to ask somebody for so little now. One that fetches the
        image too has more a moment later, and tells what it has by then."""
        if its.standing is not SourceRank.PART:
            return bool(parts)
        if not self.wants:
            return False
        since = now - its.asked
        if not parts:
            return since > _NEWS_SECONDS
        return count(parts) >= _MANY or since > _GATHER_SECONDS

    def _pick(
        self,
        its: Provider,
        left: ChunkBitmaps,
        gives: Callable[[int], int],
        is_planned: bool,
        most: int,
    ) -> ChunkBitmaps:
        free = [
            (part, mask)
            for part, wanted in left.items()
            if wanted and (mask := wanted & gives(part))
        ]
        if not free:
            return {}
        if its.standing is SourceRank.PART:
            # What nobody else has first: then others can give it too.
            others = [
                each for each in self.providers.members() if each is not its
            ]
            free = [
                (part, rare)
                for part, mask in free
                if (
                    rare := mask
                    & ~_union(each.held.get(part, 0) for each in others)
                )
            ] or free
        if is_planned or self.providers.shared:
            free = self._from_somewhere(its, free)
        found = first_of(free, most)
        its.at = next(reversed(found))
        return found

    def _from_somewhere(
        self, its: Provider, free: list[tuple[int, int]]
    ) -> list[tuple[int, int]]:
        """Go on behind what was asked last, or else begin anywhere: others
        that want the same begin elsewhere."""
        for at, (part, _) in enumerate(free):
            if part in (its.at, its.at + 1):
                return free[at:] + free[:at]
        at = self._chance.randrange(len(free))
        part, mask = free[at]
        later = mask & -(1 << self._chance.randrange(PART))
        return [(part, later or mask), *free[at + 1 :], *free[:at]]

    # -- what comes late --------------------------------------------------
    def _notice_silence(self, now: float) -> None:
        for request in self._requests:
            its = self.providers[request.provider]
            # One connection that hangs beside sound ones is for a hedge.
            waited = now - max(request.heard, its.heard)
            if not its.silent and waited > its.patience:
                self._set_silent(its, True)

    def _set_silent(self, its: Provider, silent: bool) -> None:
        if its.silent != silent:
            its.silent = silent
            self.providers.share()
            for each in self._requests:
                if each.provider == its.name:
                    self._note_flying(each.left)
                    each.was_silent = True

    def _under_way(self) -> list[ChunkRequest]:
        """Return the requests of which something is expected."""
        return [
            each
            for each in self._requests
            if not self.providers[each.provider].silent
        ]

    def _note_flying(self, some: Iterable[int]) -> None:
        """See anew what is on its way of some parts. Two requests may have a
        chunk: it is on its way while one of them may bring it."""
        requests = self._under_way()
        for part in some:
            self._flying.pop(part, None)
            for each in requests:
                add(self._flying, part, each.left.get(part, 0))

    def _hedge(
        self, speed: float, most: int, gives: Callable[[int], int], now: float
    ) -> ChunkBitmaps:
        # All is on its way: what comes late is divided among those that are
        # free, as the rest was.
        wanted = self.wants.all()
        return self._hedges.choose(
            speed,
            self._requests,
            min(most, self._share(wanted)),
            lambda part: gives(part) & wanted.get(part, 0),
            now,
        )

    def _late(
        self, its: Provider, most: int, without: set[str], now: float
    ) -> ChunkBitmaps:
        """Return what one of the others that fetch the image has alone, and
        would give much later than the rest comes; add it to those without
        which that has to come."""
        if its.standing is SourceRank.PART:
            return {}
        wanted = self.wants.all()
        for request in self._requests:
            # What is on its way comes twice, unless that way is very slow.
            if not (
                self.providers[request.provider].standing is SourceRank.PART
                and is_overdue(request, its.speed, now)
            ):
                for part, mask in request.left.items():
                    remove(wanted, part, mask)
        speed = sum(each.speed for each in self.providers)
        rest = count(wanted) / speed if speed else 0.0
        seconds = _LATE_SECONDS + _LATE * rest
        late, those = overdue(wanted, self.providers.members(), seconds, now)
        without.update(those)
        return first_of(
            (
                (part, mask & its.gives(part, now))
                for part, mask in late.items()
            ),
            most,
        )

    # -- what comes -------------------------------------------------------
    def arrived(
        self, request: ChunkRequest, part: int, mask: int, now: float
    ) -> bool:
        """Some chunks came of a request.

        :returns: whether to leave it: others have come before it
        """
        request.came += mask.bit_count()
        self.providers[request.provider].throughput.came(mask.bit_count(), now)
        self._heard(request, part, mask, now)
        if self.wants.has(part, mask):
            self._hedges.came(mask.bit_count())
        elif request.is_overtaken and request.left:
            return True
        self.wants.settle(part, mask)
        if not (request.left and (request.hedged or request.was_silent)):
            return False
        wanted = self.wants.all()
        return not any(
            mask & wanted.get(part, 0) for part, mask in request.left.items()
        )

    def passed(
        self, request: ChunkRequest, part: int, mask: int, now: float
    ) -> None:
        """Some chunks do not come of a request."""
        add(request.passed, part, mask)
        self._heard(request, part, mask, now)

    def _heard(
        self, request: ChunkRequest, part: int, mask: int, now: float
    ) -> None:
        its = self.providers[request.provider]
        request.heard = its.heard = now
        remove(request.left, part, mask)
        self._note_flying([part])
        self._set_silent(its, False)

    def ended(self, request: ChunkRequest, now: float, failed: bool) -> None:
        """A request is over.

        :param failed: it was refused, or broke off
        """
        del self._requests[request]
        self._note_flying(request.left)
        its = self.providers[request.provider]
        self._set_silent(its, False)
        if request.parts:
            its.gave(request.came, request.began, now)
        if failed:
            if not any(
                each.provider == its.name
                and each.heard > max(each.began, now - _LATE_SECONDS)
                for each in self._requests
            ):
                its.fail(now)
                self.providers.share()
        elif request.parts and request.left == request.parts:
            # Its link has no room now, say: others may take that over.
            its.rest(now)
        elif request.came < request.most:
            for part, mask in request.passed.items():
                its.refused(part, mask, now)
            self.providers.share()


def _union(masks: Iterable[int]) -> int:
    return functools.reduce(operator.or_, masks, 0)
