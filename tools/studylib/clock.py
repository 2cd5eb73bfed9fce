# SPDX-License-Identifier: Apache-2.0
"""A clock that nobody waits for, and work that goes on at its times.

Whoever waits gives way to what is due sooner. Each piece of work has a stack
of its own (a greenlet), so that code which waits for an answer in the middle
of a function runs as it is; there are no threads.
"""

import contextlib
import functools
import heapq
import itertools
import random
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from typing import Any
from unittest import mock

import greenlet

from glance_geo.core.records import codec, stability_rounds
from glance_geo.db.records import local_state
from glance_geo.replication.pki import certificates
from glance_geo.replication.runtime.worker_pool import PooledWorker, WorkerPool

DRAWN_SECONDS = 24.0
"""When sites draw new random partners, for the first time."""
# They do at whole multiples of ten minutes.
_EPOCH = 1_790_000_400.0 - DRAWN_SECONDS
# Agents take a monotonic clock at 0 for one that has just begun.
_UPTIME = 1_000_000.0
_ROUNDS = 1024
_LOOK_SECONDS = 0.05


class Process:
    """What ends at once as a whole, or stands still: an agent.

    :ivar stands: whether it stands still
    :ivar has_ended: whether it does nothing any more
    """

    def __init__(self, clock: 'Clock') -> None:
        self._clock = clock
        self.has_ended = False
        self._held: list[Callable[[], Any]] = []
        self.stands = False

    def does(self, work: Callable[[], Any]) -> bool:
        """Say whether work that is due is done now; it may be done later."""
        if self.stands:
            self._held.append(work)
        return not (self.stands or self.has_ended)

    def stall(self) -> None:
        """Stand still, as if stopped by a signal."""
        self.stands = True

    def go_on(self) -> None:
        """Go on where it stood still."""
        self.stands = False
        held, self._held = self._held, []
        for work in held:
            self._clock.at(0.0, work, self)

    def end(self) -> None:
        """End in the middle of whatever it does, as if killed."""
        self.stands, self.has_ended = False, True
        self._held.clear()


class _Work(greenlet.greenlet):
    """Some work, and the process that does it."""

    process: Process | None = None


class Clock:
    """Knows what happens when.

    :ivar now: seconds since the simulation began
    """

    def __init__(self, seed: int) -> None:
        self.now = 0.0
        self._due: list[
            tuple[float, int, Callable[[], Any], Process | None]
        ] = []
        self._order = itertools.count()
        self._main = greenlet.getcurrent()
        self._chance = random.Random(seed)

    def after(
        self,
        seconds: float,
        work: Callable[[], Any],
        process: Process | None = None,
    ) -> None:
        """Do some work after a while.

        :param process: that does it; None: one that never ends
        """

        def begin() -> None:
            made = _Work(work)
            made.process = process
            made.switch()

        self.at(seconds, begin, process)

    def at(
        self, seconds: float, call: Callable[[], Any], process: Process | None
    ) -> None:
        """Call something after a while that does not wait itself."""
        heapq.heappush(
            self._due, (self.now + seconds, next(self._order), call, process)
        )

    def wait(self, seconds: float) -> None:
        """Let others work meanwhile."""
        me = greenlet.getcurrent()
        if not isinstance(me, _Work):
            self.run(seconds)
            return
        self.at(seconds, me.switch, me.process)
        self._main.switch()

    def wait_for(self, happens: Callable[[], bool], seconds: float) -> bool:
        """Wait until something is true, or for so long; say whether it is."""
        ends = self.now + seconds
        while not happens() and self.now < ends:
            self.wait(min(_LOOK_SECONDS, ends - self.now))
        return happens()

    def run(
        self, seconds: float, until: Callable[[], bool] = lambda: False
    ) -> None:
        """Let some time pass, or less, if something becomes true."""
        end = self.now + seconds
        while self._due and self._due[0][0] <= end and not until():
            self.now, _, call, process = heapq.heappop(self._due)
            if process is None or process.does(call):
                call()
        if not until():
            self.now = end

    @contextlib.contextmanager
    def ticking(self) -> Iterator[None]:
        """Make this the process's clock, and random names repeatable."""
        with (
            _instead('monotonic', lambda: _UPTIME + self.now),
            _instead('time', lambda: _EPOCH + self.now),
            _instead('time_ns', lambda: int((_EPOCH + self.now) * 1e9)),
            _instead('sleep', self.wait),
            mock.patch.object(uuid, 'uuid4', self._uuid),
            # Pure functions, of which hundreds of sites ask the same.
            _remembered(codec, 'decode', 8192),
            _remembered(local_state, 'unpack', 1024),
            _remembered(certificates, '_time', 16),
            _remembered(certificates, 'parse_uri', 2048),
            mock.patch.object(stability_rounds, 'from_document', _Rounds()),
        ):
            yield

    def _uuid(self) -> uuid.UUID:
        return uuid.UUID(int=self._chance.getrandbits(128), version=4)


def _instead(name: str, simulated: Callable[..., Any]) -> Any:
    """Replace a function of ``time``, for this thread: others of the process
    have nothing to do with the simulation."""
    real, here = getattr(time, name), threading.get_ident()

    def call(*arguments: float) -> Any:
        own = threading.get_ident() == here
        return (simulated if own else real)(*arguments)

    return mock.patch.object(time, name, call)


def _remembered(module: Any, name: str, most: int) -> Any:
    return mock.patch.object(
        module, name, functools.lru_cache(most)(getattr(module, name))
    )


class _Rounds:
    """``rounds.of_document``, which remembers what it made of a note: those
    are remembered, too."""

    def __init__(self) -> None:
        self._made: dict[int, tuple[object, stability_rounds.Round]] = {}
        self._of_document = stability_rounds.from_document

    def __call__(
        self, found: object, base: Mapping[str, int]
    ) -> stability_rounds.Round:
        if base:
            return self._of_document(found, base)
        before, made = self._made.get(id(found), (None, None))
        if made is None or before is not found:
            made = self._of_document(found, base)
            if len(self._made) > _ROUNDS:
                self._made.clear()
            self._made[id(found)] = found, made
        return made


class SimulatedPool(WorkerPool):
    """Runs an agent's workers when the clock says, in no thread."""

    def __init__(self, clock: Clock, process: Process) -> None:
        super().__init__('simulated')
        self._clock = clock
        self._process = process

    def schedule(self, worker: PooledWorker, seconds: float) -> None:
        at = self._clock.now + seconds
        if worker.due is not None and worker.due <= at:
            return
        worker.due = at

        def run() -> None:
            # What was scheduled anew since runs at another time.
            if worker.due == at:
                worker.due = None
                worker.run()

        self._clock.after(seconds, run, self._process)
