# SPDX-License-Identifier: Apache-2.0
"""Copies at this node: those that are on their way, and giving one up.

Each function may be repeated, and raises ``AgentAbsent`` if no agent answers.
"""

import dataclasses
from collections.abc import Iterator

from glance_geo.core.interfaces.agent import AgentCalls

_PAGE = 200


@dataclasses.dataclass(frozen=True)
class Pull:
    """An image that this node has tried to fetch, and does not have yet.

    :ivar since: when its state began, in ISO 8601, like ``next_attempt``
    :ivar error: why it failed last; for operators only
    """

    image: str
    state: str
    percent: float | None
    present_bytes: int | None
    total_bytes: int | None
    seconds_left: int | None
    since: str | None
    next_attempt: str | None
    error: str | None


def under_way(
    agent: AgentCalls, failed: bool = False, after: str = ''
) -> Iterator[Pull]:
    """Yield this node's pulls, in the order of their images' ids.

    :param failed: only those that failed, or do not fit
    :param after: only those of images with a greater id
    """
    names = [field.name for field in dataclasses.fields(Pull)]
    while True:
        found = agent.call(
            '/pulls', {'failed': failed, 'after': after, 'limit': _PAGE}
        )['pulls']
        yield from (Pull(*map(each.get, names)) for each in found)
        if len(found) < _PAGE:
            return
        after = found[-1]['image']


def retry(agent: AgentCalls, image: str | None = None) -> int:
    """Try failed pulls again now; return how many they are.

    :param image: only that of the image with this id
    """
    return int(agent.call('/retry', {'of': image})['retried'])


def evict(agent: AgentCalls, image: str) -> int:
    """Give up this node's copy of an image, under keep-leases (P8).

    :returns: the stored bytes that it took; 0: there was none
    :raises CopyNeeded: the copy stays, and the text says why
    """
    return int(agent.call('/evict', {'of': image})['stored'])
