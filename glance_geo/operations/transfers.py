# SPDX-License-Identifier: Apache-2.0
"""What moves between this site and others, and stopping it."""

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any

from glance_geo.core import errors, units
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.records.record import Record

_ALL = ''


@dataclasses.dataclass(frozen=True)
class Moving:
    """What moves of an image, or between this node and other sites.

    :ivar kind: ``image``, ``site``, or ``all``: all sites together
    :ivar paused_since: None: it is not paused
    :ivar rate_limit: bytes a second that may move each way now; None: any number
    :ivar received_bytes: since the agent began; None: not counted
    """

    kind: str
    name: str | None
    paused_since: str | None
    rate_limit: int | None = None
    received_bytes: int | None = None
    sent_bytes: int | None = None


@dataclasses.dataclass(frozen=True)
class Waiting:
    """Those who wait for their turn now, by what they move chunks for.

    :ivar fetching: how many bring chunks here
    """

    fetching: Mapping[str, int]
    giving: Mapping[str, int]


def moving(agent: AgentCalls) -> tuple[list[Moving], Waiting]:
    """Return what moves, as this node's agent has it."""
    return _told(agent.call('/transfers', {}))


def pause(
    agent: AgentCalls, site: str | None = None, image: Record | None = None
) -> list[Moving]:
    """Stop transfers with a site, or of an image; without either, all. May be
    repeated.

    :raises ConfigurationInvalid: there is no such site
    """
    if image is not None:
        names = sorted(read_image_info(image).names)
        asked = {'kind': 'image', 'name': image.id, 'names': names}
    else:
        if site is not None:
            known = agent.call('/status', {})['sites']
            if site not in known:
                raise errors.ConfigurationInvalid(
                    f'no site {site} is known: there are {", ".join(known)}'
                )
        asked = {'kind': 'site', 'name': site or _ALL, 'names': []}
    return _told(agent.call('/pause', asked))[0]


def resume(
    agent: AgentCalls, site: str | None = None, image: str | None = None
) -> list[Moving]:
    """Let go on what was paused; without a site or an image's id, all. May be
    repeated.

    :raises ConfigurationInvalid: it was not paused by itself
    """
    asked: dict[str, str] = {}
    if site is not None or image is not None:
        asked = (
            {'kind': 'image', 'name': image}
            if image is not None
            else {'kind': 'site', 'name': site or _ALL}
        )
        paused = agent.call('/transfers', {})['paused']
        if not any(asked.items() <= each.items() for each in paused):
            raise errors.ConfigurationInvalid(
                f'{asked["kind"]} {asked["name"]} is not paused by itself: '
                f'see "glance-geo transfer list"'
            )
    return _told(agent.call('/resume', asked))[0]


def _told(state: Mapping[str, Any]) -> tuple[list[Moving], Waiting]:
    fetched, given = state['received'], state['sent']
    return (
        list(_lines(state['paused'], fetched, given)),
        Waiting(fetched['waiting'], given['waiting']),
    )


def _lines(
    paused: list[dict[str, Any]],
    fetched: Mapping[str, Any],
    given: Mapping[str, Any],
) -> Iterator[Moving]:
    since = {
        (each['kind'], each['name']): units.moment(each['since'])
        for each in paused
    }
    sites = {
        *fetched['bytes'],
        *given['bytes'],
        *fetched['rate_limits'],
        *(name for kind, name in since if kind == 'site'),
    }
    for site in sorted({_ALL, *sites}):
        rate = fetched['rate_limits'].get(site)
        yield Moving(
            'site' if site else 'all',
            site or None,
            since.get(('site', site)),
            None if rate is None else int(rate),
            _sum(fetched['bytes'], site),
            _sum(given['bytes'], site),
        )
    for (kind, name), when in since.items():
        if kind == 'image':
            yield Moving(kind, name, when)


def _sum(moved: Mapping[str, Mapping[str, int]], site: str) -> int:
    return sum(
        sum(its.values())
        for name, its in moved.items()
        if site in (_ALL, name)
    )
