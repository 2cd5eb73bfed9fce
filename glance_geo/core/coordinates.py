# SPDX-License-Identifier: Apache-2.0
"""How far two sites are that never measured it: pure functions.

Each site has a position on a plane, and a height above it. The way from one to
the other, down, across and up, is as long as a packet takes there and back:
Vivaldi coordinates with height vectors (Dabek, Cox, Kaashoek, Morris:
"Vivaldi: A Decentralized Network Coordinate System", SIGCOMM 2004). The plane
stands for the core of the network, and the height for the link that all
packets of a site pass, such as a satellite's.

Vivaldi moves a site a little with each packet, and tells all others where it
is. Here a site finds its position at once, from all that it has measured, and
tells it only where that is worth while. So what others tell stands still
meanwhile, and the whole does not drift.
"""

import math
import random
import statistics
from collections.abc import Sequence
from typing import NamedTuple

# Positions are told in tenths of a millisecond. What is farther than the
# farthest counts as that far.
_UNIT = 1e-4
_FARTHEST = 30_000
# How often all that was measured is gone through, and which part of an error
# is made good at first.
_PASSES = 30
_STEP = 0.5
# A new position is worth telling if its mean relative error is less by so
# much.
_GAIN = 0.03


class Position(NamedTuple):
    """Where a site is, in seconds of a round trip."""

    x: float
    y: float
    height: float


class RTTSample(NamedTuple):
    """Another site.

    :ivar rtt: seconds of a round trip to it: more than 0
    :ivar position: where it says that it is
    """

    rtt: float
    position: Position


_MIDDLE = Position(0.0, 0.0, _UNIT)


def document(position: Position) -> list[int]:
    """Return a position as a record tells it."""
    return [round(each / _UNIT) for each in position]


def of_document(found: object) -> Position | None:
    """Return the position that a record tells; None: it tells none, or one
    that no site can have."""
    if (
        not isinstance(found, list | tuple)
        or len(found) != len(_MIDDLE)
        or any(type(each) is not int for each in found)
        or any(abs(each) > _FARTHEST for each in found)
        or found[-1] < 0
    ):
        return None
    return Position(*(each * _UNIT for each in found))


def distance(one: Position, other: Position) -> float:
    """Return the seconds that a round trip between two sites should take."""
    return (
        math.hypot(one.x - other.x, one.y - other.y)
        + one.height
        + other.height
    )


def better(
    present: Position | None, measured: Sequence[RTTSample], seed: str
) -> Position | None:
    """Return the position that a site should tell; None: the present one does.

    :param present: what it told last; None: nothing yet
    :param measured: other sites; the first one of all has none
    :param seed: another one for each site
    """
    if not measured:
        return _MIDDLE if present is None else None
    found = _found(present or _MIDDLE, measured, random.Random(seed))
    if present is not None and (
        _error(found, measured) > _error(present, measured) - _GAIN
    ):
        return None
    return found


def _error(here: Position, measured: Sequence[RTTSample]) -> float:
    """Return the mean relative error of what a position says of others. None
    counts for more than 1, or one that lies would count for all."""
    return statistics.fmean(
        min(1.0, abs(distance(here, its.position) / its.rtt - 1))
        for its in measured
    )


def _found(
    here: Position, measured: Sequence[RTTSample], chance: random.Random
) -> Position:
    order = list(measured)
    for left in range(_PASSES, 0, -1):
        chance.shuffle(order)
        for its in order:
            here = _moved(here, its, left / _PASSES, chance)
    most = _FARTHEST * _UNIT
    return Position(*(max(-most, min(most, each)) for each in here))


def _moved(
    here: Position, its: RTTSample, ease: float, chance: random.Random
) -> Position:
    """Return a position that is less wrong about one other site.

    :param ease: with which it moves, from 1 to 0
    """
    x, y = here.x - its.position.x, here.y - its.position.y
    across = math.hypot(x, y)
    if across < _UNIT:
        # Two at one position have to part, no matter in which direction.
        turn, across = chance.random() * math.tau, _UNIT
        x, y = across * math.cos(turn), across * math.sin(turn)
    heights = here.height + its.position.height
    way = across + heights
    # However wrong it is, it pulls no harder than others in the end: so one
    # that lies, or is reached by a detour, is outvoted.
    most = ease * its.rtt
    part = _STEP * ease * max(-most, min(most, its.rtt - way)) / way
    return Position(
        here.x + part * x,
        here.y + part * y,
        max(_UNIT, here.height + part * heights),
    )
