# SPDX-License-Identifier: Apache-2.0
"""Leaving the other sites, with nothing lost."""

import dataclasses
import time
from collections.abc import Callable, Mapping

from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.progress import ProgressReporter

_LOOK_SECONDS = 0.5
# Other sites may have to hear first of what was handed on just now.
_TRIES, _PAUSE_SECONDS = 10, 2.0


@dataclasses.dataclass(frozen=True)
class Drained:
    """How far a site is with handing on what it has.

    :ivar images: that it had something of
    :ivar handed_on: how many of them other sites keep
    :ivar bytes: of all these images
    :ivar bytes_handed_on: how many of them are at other sites
    :ivar bytes_per_second: that came there of late; None: none, or not known
    :ivar seconds_left: until all are there, if it goes on so; None: not known
    :ivar obstacle: in one line, why the site may not be switched off; None: it
        may
    :ivar waits: image -> what it waits for; the first hundred
    :ivar stuck: image -> why an operator has to see to it; likewise
    :ivar safe: whether the site may be switched off
    """

    images: int
    handed_on: int
    bytes: int
    bytes_handed_on: int
    bytes_per_second: int | None
    seconds_left: int | None
    obstacle: str | None
    waits: Mapping[str, str]
    stuck: Mapping[str, str]
    safe: bool


def drain(
    agent: AgentCalls,
    progress: ProgressReporter,
    waits: bool,
    report: Callable[[str], None] = lambda reason: None,
) -> Drained:
    """Have a site hand on what it has. The agent does, also if whoever asked
    does not wait. May be repeated.

    :param waits: until it may be switched off, or an operator has to see to
        all that is left
    :param report: called with the reason for waiting whenever that changes
    :raises SiteRetired: it has left
    :raises GeoError: the drain failed, or another command cancelled it
    """
    agent.call('/drain', {})
    reported = None
    while True:
        state = agent.call('/drained', {})
        if not state['draining']:
            raise errors.GeoError(
                'the drain was cancelled with "glance-geo site drain '
                '--cancel": do not switch the site off'
            )
        found = state['drain']
        if found is not None:
            if found['error']:
                raise errors.GeoError(found['error'])
            progress('Handing on', found['bytes_done'], found['bytes'])
            is_over = found['scanned'] and not found['waiting']
            if not waits or found['safe'] or (is_over and found['stuck']):
                return Drained(
                    found['images'],
                    found['done'],
                    found['bytes'],
                    found['bytes_done'],
                    found['bytes_per_second'],
                    found['seconds_left'],
                    found['blocked_reason'],
                    found['pending'],
                    found['stuck'],
                    found['safe'],
                )
            if found['scanned'] and found['blocked_reason'] != reported:
                reported = found['blocked_reason']
                report(reported)
        time.sleep(_LOOK_SECONDS)


def stay(agent: AgentCalls) -> None:
    """Take back that a site is to leave. May be repeated."""
    agent.call('/stay', {})


def leave(
    agent: AgentCalls,
    progress: ProgressReporter,
    report: Callable[[str], None] = lambda reason: None,
) -> tuple[Drained, str | None]:
    """Have a site hand on what it has, and another one release it.

    May be repeated.

    :param report: see ``drain``
    :returns: how far it is, and who released it; None: it is not safe yet
    :raises PeerRefused: no other site does; the text says why
    """
    drained = drain(agent, progress, True, report)
    if not drained.safe:
        return drained, None
    for left in reversed(range(_TRIES)):
        try:
            return drained, agent.call('/leave', {})['released_by']
        except errors.PeerRefused:
            if not left:
                raise
            time.sleep(_PAUSE_SECONDS)
    raise AssertionError
