# SPDX-License-Identifier: Apache-2.0
"""Decides the order and the concurrency of a node's background fetches.

Pulls start by prefetch deadline, and then in order of arrival. Large images
are pulled one at a time, so that the first one is usable as early as possible.
Small images, whose time is mostly network latency, are pulled alongside. Fills
have slots of their own.
"""

import bisect
import dataclasses
import hashlib
import itertools
import math
from collections.abc import Collection, Iterable, Mapping, Sequence

from glance_geo.core import errors
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.core.replicas.plan import StartFetch
from glance_geo.core.topology import NodeName

PULL_SLOTS = 4
"""Number of concurrent pulls, not counting throttled ones."""
FILL_SLOTS = 2
"""Number of concurrent fills."""
THROTTLED_SLOTS = 8
"""Number of pulls that can wait for a bandwidth limit without using a slot."""
LARGE_BYTES = 32 * 1024 * 1024
"""The size above which only one image is pulled at a time."""

ThrottledLinks = Mapping[str, str]
"""Site name -> ID of the image whose pull uses up the bandwidth limit of the
link to that site.
"""


@dataclasses.dataclass(frozen=True, slots=True)
class Fetch:
    """A background fetch that is queued or running.

    :ivar sequence: position in the order of arrival
    :ivar sources: the reachable sites that are known to have the data; empty
        until they were looked up, just before the first attempt
    """

    image: str
    request: StartFetch
    sequence: int
    sources: tuple[str, ...] = ()

    @property
    def is_fill(self) -> bool:
        """Whether the fetch is optional, as opposed to a pull."""
        return self.request.fill is not None

    @property
    def is_large(self) -> bool:
        """Whether the image must not be pulled alongside another large one."""
        return self.request.size > LARGE_BYTES


@dataclasses.dataclass(frozen=True, slots=True)
class Obstacle:
    """The reason why a fetch cannot proceed now.

    :ivar state: waiting, paused, failed or does not fit
    :ivar reason: the explanation for operators
    :ivar brief: a version that any user may see, for replica reports; None if
        ``reason`` is suitable
    """

    state: ReplicaState
    reason: str
    brief: str | None = None

    @classmethod
    def from_error(
        cls, error: Exception, state: ReplicaState | None = None
    ) -> 'Obstacle':
        """Describe an error that ended a fetch.

        :param state: the resulting state; by default, "does not fit" for a
            full store and "failed" for any other error
        """
        is_full = isinstance(error, errors.StoreFull)
        return cls(
            state
            or (ReplicaState.DOES_NOT_FIT if is_full else ReplicaState.FAILED),
            str(error) or type(error).__name__,
            getattr(error, 'plain', None),
        )


def queue_position(fetch: Fetch) -> tuple[bool, float, int]:
    """Return the sort key of a queued fetch; the smallest is served first."""
    deadline = fetch.request.deadline
    return (
        fetch.is_fill,
        math.inf if deadline is None else deadline,
        fetch.sequence,
    )


def next_fetches(
    waiting: Sequence[Fetch], running: Collection[Fetch], links: ThrottledLinks
) -> list[Fetch]:
    """Return the queued fetches that start now.

    A throttled pull only waits for its link, so it uses no slot and does not
    delay large images on other links. The number of running fetches never
    exceeds the sum of the three kinds of slots.

    :param waiting: the fetches that are ready, sorted by ``queue_position``.
        The caller keeps them sorted, because there can be 100,000.
    :param running: the fetches that occupy a thread, including cancelled ones
    """
    busy = {fetch.image for fetch in running}
    links = {site: image for site, image in links.items() if image in busy}
    pulls = [fetch for fetch in running if not fetch.is_fill]
    active = [fetch for fetch in pulls if fetch.image not in links.values()]
    free_pulls = PULL_SLOTS - max(len(active), len(pulls) - THROTTLED_SLOTS)
    free_fills = FILL_SLOTS - (len(running) - len(pulls))
    has_large = any(fetch.is_large for fetch in active)
    first_fill = bisect.bisect(waiting, False, key=lambda fetch: fetch.is_fill)

    selected: list[Fetch] = []
    for fetch in itertools.islice(waiting, first_fill):
        if len(selected) >= free_pulls:
            break
        if not (
            (has_large and fetch.is_large)
            or fetch.image in busy
            or link_obstacle(fetch, links)
        ):
            selected.append(fetch)
            has_large |= fetch.is_large
    fills = (
        fetch for fetch in waiting[first_fill:] if fetch.image not in busy
    )
    return [*selected, *itertools.islice(fills, max(0, free_fills))]


def link_obstacle(fetch: Fetch, links: ThrottledLinks) -> Obstacle | None:
    """Return an obstacle if other pulls use up the links to all sources.

    A second pull on such a link would only delay the first one.
    """
    if not fetch.sources or any(
        links.get(site, fetch.image) == fetch.image for site in fetch.sources
    ):
        return None
    site = fetch.sources[0]
    return Obstacle(
        ReplicaState.WAITING,
        f'the download of image {fetch.image} is deferred: image '
        f'{links[site]} is using the link to site {site}',
        f'waiting for image {links[site]}',
    )


def first_node(image: str, nodes: Iterable[NodeName]) -> NodeName:
    """Return the node of a site that pulls an image from other sites.

    The other nodes copy the image from that node, so that it crosses the WAN
    only once. All nodes select the same one, by rendezvous hashing.
    """
    return min(
        nodes,
        key=lambda node: hashlib.blake2b(f'{image} {node}'.encode()).digest(),
    )
