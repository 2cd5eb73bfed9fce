# SPDX-License-Identifier: Apache-2.0
"""An image's data on its way to this node: who waits for it, who is asked.

There is one transfer however many readers there are, and a pull beside them.
"""

import functools
import random
import threading
import time
from collections.abc import Callable, Collection, Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.concurrency import ConcurrencyControl
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.requests import (
    ChunkRequest,
    PositionedNames,
    SwarmInfo,
)
from glance_geo.core.transfer.schedule import Schedule
from glance_geo.replication.transfer.delta_bases import Bases
from glance_geo.replication.transfer.failure_causes import unavailable
from glance_geo.replication.transfer.manifest_index import Tables
from glance_geo.replication.transfer.waiters import (
    Place,
    Places,
    Waiter,
    Wanted,
)

# Of those who may have an image, so many are asked at first, and so many more
# when they have not all.
_ASKED = 4
_KNOWN_SECONDS = 5.0
_STORED = 4096
# Nobody says that a reader has gone: who is forgotten is looked at again.
_READERS = 256
# Nodes that have some of it, and are not known here: who fetches from one that
# names more is given all by it.
_STRANGERS = 256


class Transfer:
    """One image's data. All but ``look``, ``finds_others`` and ``asked`` is
    for one thread at a time.

    :param find: returns who may have the image, best first
    :param chance: another one at each node
    :param clock: in seconds
    :param bases: images that are here and like this one; None: none is
    :ivar opening: held while the manifest itself is fetched: the first one
        for readers, who do not wait for what is planned
    :ivar used: when somebody wanted something last
    """

    def __init__(
        self,
        wanted: Wanted,
        tables: Tables,
        find: Callable[[], Sequence[Candidate]],
        chance: random.Random,
        clock: Callable[[], float] = time.monotonic,
        bases: Bases | None = None,
    ):
        self.wanted = wanted
        self.tables = tables
        self.opening = threading.Lock(), threading.Lock()
        self._clock = clock
        self.used = clock()
        self.schedule = Schedule(chance)
        self._find = find
        self._looking = threading.Lock()
        self._bases = bases
        self._looked = float('-inf')
        self._candidates: dict[str, Candidate] = {}
        self._met: set[str] = set()
        self._strangers: set[str] = set()
        # (who, part) → (to whom → what was referred to that one).
        self._referred: dict[tuple[str, int], dict[str, int]] = {}
        self._seen: dict[str, int] = {}
        # Of what is wanted. A chunk may be at several places: one is enough.
        self._places: dict[bytes, Place] = {}
        # What came, and is not durable yet; and what is since a moment ago.
        self._storing: set[bytes] = set()
        self._stored: set[bytes] = set()
        self._waiters: dict[Waiter, None] = {}
        # Reader -> before which place of the image nothing more is to be
        # fetched ahead of it.
        self._read: dict[str, float] = {}
        self._causes: dict[str, Exception | None] = {}
        self._failure: Exception | None = None

    # -- who has it -------------------------------------------------------
    def look(self) -> Collection[Candidate]:
        """Find out, now and then, who may have the image; reads records."""
        # Who comes while another one looks would find nobody yet.
        with self._looking:
            now = self._clock()
            if now - self._looked > _KNOWN_SECONDS:
                self._looked = now
                # Who may have it no more is found out when it is asked.
                self._candidates = {
                    **self._candidates,
                    **{each.node: each for each in self._find()},
                }
            return self._candidates.values()

    def finds_others(self, since: float) -> bool:
        """Say whether somebody may have the image of whom nothing was known
        when it was looked last, if that was before some time."""
        if self._looked >= since:
            return False
        before = set(self._candidates)
        self._looked = float('-inf')
        return any(each.node not in before for each in self.look())

    def _meet(self) -> bool:
        """Ask some more of those who may have the image, if there are any."""
        more = [
            each
            for each in self._candidates.values()
            if each.node not in self._met
        ]
        # Of whom nothing is known is asked when nobody else is left.
        likely = [each for each in more if each.rank is not None]
        for each in (likely or more)[:_ASKED]:
            self._met.add(each.node)
            self.schedule.providers.register(
                each.node, each.rank or SourceRank.COMPLETE
            )
        return bool(more)

    def opened(self, others: int) -> None:
        """So many other nodes fetched the image as the first answer came."""
        self.schedule.providers.is_alone = not others

    def told(self, request: ChunkRequest, crowd: SwarmInfo) -> None:
        """Somebody told what it gave to others."""
        self._seen[request.provider] = crowd.seen
        now = self._clock()
        for other, part, mask in crowd.sent:
            if not self.tables.may_have(part):
                continue  # what is noted is bounded by the manifest
            if other == request.provider:
                # Some of it came there while it answered.
                bitmaps.remove(request.skipped, part, mask)
                self.schedule.providers.record_announced(other, part, mask)
                continue
            if other in self._candidates:
                self.schedule.providers.register(other, SourceRank.PARTIAL)
                self.schedule.providers.record_incoming(other, part, mask, now)
            elif len(self._strangers) <= _STRANGERS:
                self._strangers.add(other)
            else:
                continue
            # It has what it refers to another one, and gives it if it is asked
            # without that one.
            if mask := mask & request.skipped.get(part, 0):
                its = self._referred.setdefault((request.provider, part), {})
                bitmaps.add(its, other, mask)
                if other not in request.excluded_nodes:
                    bitmaps.remove(request.skipped, part, mask)

    # -- who waits for it -------------------------------------------------
    def expect(self, waiter: Waiter) -> None:
        """Tell somebody of what comes from now on."""
        self.used = self._clock()
        self._waiters[waiter] = None
        if self._failure is not None:
            waiter.fail(self._failure)

    def want(self, waiter: Waiter, places: Places) -> None:
        """Have chunks brought for somebody who expects them.

        :param places: of the chunks, in order
        """
        wants = self._enter(places, self._storing)
        if waiter.is_reader:
            self.schedule.demand.set_reader_window(
                str(id(waiter)), wants, waiter.purpose
            )
        else:
            self.schedule.demand.plan(wants, waiter.purpose)
        if not self._met:
            self._meet()
        if self.schedule.unobtainable_chunks(self._clock()):
            # Whoever failed, or lacked it, may have it now.
            self.schedule.providers.reset_failures()
            self._causes.clear()

    def lacks_ahead(self, reader: str, start: int) -> int:
        """Return how many chunks from where a reader is should be on their way
        to it; 0: enough of them are.

        :param start: where in the image it is
        """
        if start < self._read.get(reader, 0):
            return 0
        ahead = self.schedule.read_ahead_size()
        wanted = self.schedule.demand.count(reader)
        return 0 if 2 * wanted > ahead else ahead

    def read(
        self,
        reader: str,
        places: Places,
        purpose: Priority = Priority.READ,
        until: float = 0,
    ) -> None:
        """Have brought what a reader needs next, in order.

        :param until: it needs no more before it is at this place of the image
        """
        self.used = self._clock()
        if until:
            if len(self._read) >= _READERS:
                self._read.clear()
            self._read[reader] = until
        # What came while its places were looked for is here.
        self.schedule.demand.set_reader_window(
            reader, self._enter(places, self._storing | self._stored), purpose
        )

    def _enter(self, places: Places, here: Collection[bytes]) -> ChunkBitmaps:
        wants: ChunkBitmaps = {}
        for name, place in places.items():
            if name not in here:
                bitmaps.add(wants, *self._places.setdefault(name, place))
        return wants

    def brings(self, name: bytes) -> bool:
        """Say whether a chunk is on its way, or will be."""
        place = self._places.get(name)
        return name in self._storing or (
            place is not None and self.schedule.demand.has(*place)
        )

    def leave(self, waiter: Waiter) -> None:
        """Somebody waits no more."""
        self._waiters.pop(waiter, None)
        self.schedule.demand.set_reader_window(str(id(waiter)), {})
        for name in waiter.left:
            place = self._places.get(name)
            if place is None or any(
                name in each.left for each in self._waiters
            ):
                continue
            self.schedule.demand.cancel(*place)
            if not self.brings(name):
                del self._places[name]

    def storing(self, name: bytes) -> None:
        """A chunk came, and is here soon."""
        self._storing.add(name)

    def came(self, names: Collection[bytes]) -> ChunkBitmaps:
        """Some chunks are here, whoever brought them.

        :returns: the places of those that were wanted
        """
        self._storing.difference_update(names)
        if len(self._stored) > _STORED:
            self._stored.clear()
        self._stored.update(names)
        found: ChunkBitmaps = {}
        for name in names:
            if name in self._places:
                bitmaps.add(found, *self._places.pop(name))
        self._settle(found)
        for waiter in self._waiters:
            waiter.came(names)
        return found

    def fail(self, error: Exception) -> None:
        """End: the disk, say, is full. Whoever wants more begins anew."""
        self._failure = error
        for waiter in self._waiters:
            waiter.fail(error)
        self._settle(self.schedule.demand.all())

    def _settle(self, places: ChunkBitmaps) -> None:
        for place in places.items():
            self.schedule.demand.discard(*place)

    @property
    def is_idle(self) -> bool:
        """Whether nobody wants anything of it."""
        return not self._waiters and not self.schedule.demand

    # -- asking -----------------------------------------------------------
    def next(
        self, node: str, pace: ConcurrencyControl, now: float
    ) -> tuple[Candidate, ChunkRequest] | None:
        """Return what to ask somebody for; None: nothing, for now."""
        candidate = self._candidates.get(node)
        if candidate is None:
            return None
        most = pace.request_size(self.schedule.providers.is_sole(node))
        request = self.schedule.next_request(node, most, now)
        if request is None:
            return None
        # Those to whom it was referred did not give it, or it would be here.
        for part, mask in request.positions.items():
            its = self._referred.get((node, part), {})
            request.excluded_nodes |= {
                each for each in its if its[each] & mask
            }
        return candidate, request

    def asked(
        self, request: ChunkRequest, told: Callable[[SwarmInfo], None]
    ) -> PositionedNames:
        """Return what a request says; reads tables.

        :param told: called with what the provider tells
        """
        seen: int | None = None
        if len(self._strangers) <= _STRANGERS:
            seen = self._seen.get(request.provider, 0)
        standing = self.schedule.providers[request.provider].standing
        request.excluded_nodes |= self._strangers
        # What an image is like is known by its segments; they are like none.
        is_of_segments = not any(map(bitmaps.table_of, request.positions))
        return PositionedNames(
            self.tables.names(request.positions),
            request.positions,
            request.limit,
            request.excluded_nodes,
            standing is SourceRank.COMPLETE and seen is not None,
            seen,
            told,
            functools.partial(self._bases.at, request.provider)
            if self._bases and not is_of_segments
            else tuple,
            request.mark_throttled,
        )

    def lost_base(self, request: ChunkRequest) -> None:
        """What others were told by is not here any more: ask without it. What
        a request has not brought is no word of its provider's."""
        if self._bases:
            self._bases.give_up()
        request.skipped.clear()

    def ended(
        self, request: ChunkRequest, now: float, cause: Exception | None
    ) -> None:
        """Somebody gave what it did.

        :param cause: why it broke off
        """
        self.schedule.finish_request(request, now, cause is not None)
        if cause is None and not request.skipped:
            return
        self._causes[request.provider] = cause
        lost = self.schedule.unobtainable_chunks(now)
        while lost and self._meet():
            lost = self.schedule.unobtainable_chunks(now)
        if lost:
            self._give_up(lost)

    def _give_up(self, lost: ChunkBitmaps) -> None:
        """Tell those who wait for what nobody gives."""
        self._read.clear()
        for waiter in list(self._waiters):
            places = map(self._places.get, waiter.left)
            count = sum(
                its is not None and lost.get(its[0], 0) & its[1] != 0
                for its in places
            )
            if count:
                del self._waiters[waiter]
                waiter.fail(self._unavailable(count))
        self._settle(lost)

    def _unavailable(self, count: int) -> errors.ImageDataUnavailable:
        asked = [
            (each.provider.label, self._causes[each.node])
            for each in self._candidates.values()
            if each.node in self._causes
        ]
        return unavailable(self.wanted.image, count, asked)
