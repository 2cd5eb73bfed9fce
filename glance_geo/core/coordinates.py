# SPDX-License-Identifier: Apache-2.0
"""Estimates the round-trip time between sites that have not measured it.

Each site has a position on a plane and a height above the plane. The estimate
for two sites is their distance on the plane plus both heights. These are
Vivaldi coordinates with height vectors (Dabek, Cox, Kaashoek, Morris:
"Vivaldi: A Decentralized Network Coordinate System", SIGCOMM 2004). The plane
models the network core. The height models the access link that all of a site's
packets cross, such as a satellite link.

Vivaldi adjusts and publishes a position after every packet. Here, a site
computes its position from all of its measurements at once, and publishes it
only if it is significantly better. The other sites' positions thus stay fixed
during the computation, and the coordinate system does not drift.
"""

import math
import random
import statistics
from collections.abc import Sequence
from typing import NamedTuple

# Positions are published in tenths of a millisecond, and each coordinate is
# clamped to _MAX_COORDINATE of these units.
_UNIT = 1e-4
_MAX_COORDINATE = 30_000
# The number of passes over the samples, and the fraction of an error that the
# first pass corrects.
_PASSES = 30
_STEP = 0.5
# A new position is published only if it reduces the mean relative error by at
# least this much.
_GAIN = 0.03


class Position(NamedTuple):
    """A site's Vivaldi network coordinates, in seconds of round-trip time."""

    x: float
    y: float
    height: float


class RTTSample(NamedTuple):
    """A round-trip time measurement to another site.

    :ivar rtt: round-trip time in seconds, greater than 0
    :ivar position: the network coordinates that the other site publishes
    """

    rtt: float
    position: Position


_ORIGIN = Position(0.0, 0.0, _UNIT)


def encode_position(position: Position) -> list[int]:
    """Encode network coordinates for a site record, as integers in tenths of a
    millisecond.
    """
    return [round(coordinate / _UNIT) for coordinate in position]


def decode_position(value: object) -> Position | None:
    """Decode network coordinates from a site record, or return None if the
    value is absent or invalid.
    """
    if (
        not isinstance(value, list | tuple)
        or len(value) != len(_ORIGIN)
        or any(type(coordinate) is not int for coordinate in value)
        or any(abs(coordinate) > _MAX_COORDINATE for coordinate in value)
        or value[-1] < 0
    ):
        return None
    return Position(*(coordinate * _UNIT for coordinate in value))


def distance(first: Position, second: Position) -> float:
    """Return the estimated round-trip time in seconds between the sites at two
    network coordinates.
    """
    return (
        math.hypot(first.x - second.x, first.y - second.y)
        + first.height
        + second.height
    )


def improve_position(
    current: Position | None, samples: Sequence[RTTSample], seed: str
) -> Position | None:
    """Compute new network coordinates for a site from its round-trip time
    measurements.

    :param current: the position that the site last published, or None
    :param samples: measurements to other sites; empty for the first site
    :param seed: random seed, which must differ between sites
    :returns: the position to publish, or None if it is not significantly
        better than ``current``
    """
    if not samples:
        return _ORIGIN if current is None else None
    position = _fit_position(current or _ORIGIN, samples, random.Random(seed))
    if current is not None and (
        _error(position, samples) > _error(current, samples) - _GAIN
    ):
        return None
    return position


def _error(position: Position, samples: Sequence[RTTSample]) -> float:
    """Return the mean relative error of a position's round-trip time
    estimates.

    Each error is capped at 1, so that one site with a false position cannot
    dominate the result.
    """
    return statistics.fmean(
        min(1.0, abs(distance(position, sample.position) / sample.rtt - 1))
        for sample in samples
    )


def _fit_position(
    position: Position, samples: Sequence[RTTSample], rng: random.Random
) -> Position:
    order = list(samples)
    for left in range(_PASSES, 0, -1):
        rng.shuffle(order)
        for sample in order:
            position = _adjust(position, sample, left / _PASSES, rng)
    limit = _MAX_COORDINATE * _UNIT
    return Position(
        *(max(-limit, min(limit, coordinate)) for coordinate in position)
    )


def _adjust(
    position: Position, sample: RTTSample, damping: float, rng: random.Random
) -> Position:
    """Move a position so that its estimate for one sample improves.

    :param damping: scales the step; decreases from 1 to 0 over the passes
    """
    x, y = position.x - sample.position.x, position.y - sample.position.y
    plane_distance = math.hypot(x, y)
    if plane_distance < _UNIT:
        # Two sites at the same position are separated in a random direction.
        angle, plane_distance = rng.random() * math.tau, _UNIT
        x, y = (
            plane_distance * math.cos(angle),
            plane_distance * math.sin(angle),
        )
    heights = position.height + sample.position.height
    estimate = plane_distance + heights
    # Limit the pull of one sample, so that the other samples outweigh a site
    # that has a false position or an indirect route.
    limit = damping * sample.rtt
    step = (
        _STEP
        * damping
        * max(-limit, min(limit, sample.rtt - estimate))
        / estimate
    )
    return Position(
        position.x + step * x,
        position.y + step * y,
        max(_UNIT, position.height + step * heights),
    )
