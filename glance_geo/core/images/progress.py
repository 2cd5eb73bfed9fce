# SPDX-License-Identifier: Apache-2.0
"""Progress of an image at a site (P9): pure functions.

One set of words, and one place where they are chosen: commands, the agent's
status and its metrics say the same of the same image.
"""

import dataclasses
from collections.abc import Mapping
from enum import StrEnum
from typing import Any

from glance_geo.core import units
from glance_geo.core.images import replica_reports
from glance_geo.core.images.replica_reports import ReplicaReport
from glance_geo.core.placement.policy import Decision
from glance_geo.core.transfer.stats import TransferStats


class State(StrEnum):
    """State of an image at a site."""

    COMPLETE = 'complete'
    SHARD = 'shard'
    """The site has all that it keeps of an image that is spread."""
    PULLING = 'pulling'
    """The image is wanted there, and on its way."""
    WAITING = 'waiting'
    """The image is wanted there, and its turn is to come."""
    FAILED = 'failed'
    """The image is wanted there, and could not be fetched; the site tries
    again."""
    DOES_NOT_FIT = 'does not fit'
    """The image is wanted there, and comes when there is room."""
    PARTIAL = 'partial'
    """Parts of the image were read there; the rest is not wanted."""
    NONE = 'none'


PULLS = (State.PULLING, State.WAITING, State.FAILED, State.DOES_NOT_FIT)
"""States of an image that a site wants and does not have."""


@dataclasses.dataclass(frozen=True)
class Progress:
    """Progress of an image at one node, in one store.

    Times are in microseconds since 1970.

    :ivar held: how many of the image's bytes are there
    :ivar wanted: how many there are in all; None: not known yet
    :ivar since: when the state began; None: not known
    :ivar source: who gave some of it last
    :ivar error: why it failed last, in few words
    :ivar next_attempt: when it is tried again, as the site said last
    :ivar pause: seconds between its tries
    :ivar movement: what comes of it now; None: its agent did not say
    """

    state: State
    held: int = 0
    wanted: int | None = None
    since: int | None = None
    source: str | None = None
    error: str | None = None
    next_attempt: int | None = None
    pause: int | None = None
    movement: TransferStats | None = None

    @property
    def moves(self) -> bool:
        """Whether some of it comes at this moment, as far as is known."""
        return self.movement is not None and bool(self.movement.sources)

    @property
    def seconds_left(self) -> int | None:
        """Seconds until all is there, if it goes on like this; None: nobody
        can tell."""
        if (
            self.state is not State.PULLING
            or self.wanted is None
            or self.movement is None
            or not self.movement.speed
        ):
            return None
        return -(-(self.wanted - self.held) // self.movement.speed)

    @property
    def percent(self) -> float:
        """Share of the bytes that is held, in steps of 0.1; 100 only for
        all."""
        if self.state is State.COMPLETE:
            return 100.0
        return min(99.9, self.held * 1000 // max(1, self.wanted or 0) / 10)


def as_fields(found: Progress, now: int) -> dict[str, Any]:
    """Return the fields that programs get.

    :param now: the time, in microseconds since 1970
    """
    again = found.next_attempt
    return {
        'state': str(found.state),
        'percent': found.percent,
        'present_bytes': found.held,
        'total_bytes': found.wanted,
        'missing_bytes': (
            None if found.wanted is None else found.wanted - found.held
        ),
        'transferred_bytes': found.movement and found.movement.moved,
        'sources': found.movement and dict(found.movement.sources),
        'seconds_left': found.seconds_left,
        'since': None if found.since is None else units.moment(found.since),
        'source': found.source,
        'error': found.error,
        # A site does not report each attempt, so the reported one may be
        # long past.
        'next_attempt': (
            None if again is None or again < now else units.moment(again)
        ),
        'retry_seconds': found.pause,
    }


def of(
    size: int | None,
    decision: Decision,
    ready: bool,
    holding: ReplicaReport | None,
    told: int | None = None,
) -> Progress:
    """Return the progress of an image at a site.

    :param size: of the image, in bytes
    :param decision: what placement says of the site
    :param ready: the image is active, so that it may be copied
    :param holding: what a node of the site told of it; what its agent says at
        this moment has a ``movement``
    :param told: when that was written
    """
    wanted = ready and decision.wanted
    if holding is None:
        return Progress(State.WAITING if wanted else State.NONE, 0, size)
    movement = TransferStats.from_wire(holding.get('movement'))
    if replica_reports.is_whole(holding):
        return Progress(
            State.COMPLETE,
            size or 0,
            size,
            told,
            holding.get('source'),
            # Nothing of it is to come, whatever came a moment ago.
            movement=movement and TransferStats(movement.moved),
        )
    held = _held(size, holding)
    if wanted and decision.share and holding.get('kept'):
        return Progress(
            State.SHARD,
            held,
            size,
            told,
            holding.get('source'),
            movement=movement,
        )
    pull: Mapping[str, Any] = holding.get('pull') or {}
    if not wanted and not (ready and replica_reports.fill(holding)):
        return Progress(
            State.PARTIAL if held or holding['here'] else State.NONE,
            held,
            size,
            told if held else None,
            holding.get('source'),
            movement=movement,
        )
    state = next(
        (each for each in PULLS if each == pull.get('state')), State.WAITING
    )
    return Progress(
        state,
        held,
        size,
        pull.get('since'),
        holding.get('source'),
        pull.get('error'),
        pull.get('next'),
        pull.get('pause'),
        movement,
    )


def _held(size: int | None, holding: ReplicaReport) -> int:
    """Return the size of an incomplete replica in bytes, estimated from its
    chunk counts if the optional ``data`` entry is absent."""
    held = holding.get('data')
    if held is None:
        held = (
            (size or 0)
            * min(holding['here'], holding['total'])
            // (holding['total'] or 1)
        )
    return held if size is None else min(held, size)
