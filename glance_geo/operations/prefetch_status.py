# SPDX-License-Identifier: Apache-2.0
"""How far images are that sites are to have before somebody asks for them."""

import dataclasses
import math
import time
from collections import defaultdict
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images import progress as image_progress
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.progress import State
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.progress import ProgressReporter
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import prefetch
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.records.record import Record
from glance_geo.operations.prefetch import requested
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.replicas.replica_status import Place

# Of so many images it is asked what comes of them at this moment.
_ASKED = 8
_LOOK_SECONDS = 1.0


def _now() -> int:
    return time.time_ns() // 1000


@dataclasses.dataclass(frozen=True)
class Staged:
    """An image that a site is to have before somebody asks for it there.

    Times are in microseconds since 1970.

    :ivar image: its id
    :ivar progress: how far it is, at the node that has most of it
    :ivar refused: why it may not come any more; None: it may
    :ivar expected: when it is there, if what the site fetches goes on as it
        does now; None: nobody can tell
    :ivar away: the site can't be reached: what it told is old
    """

    image: str
    name: str | None
    site: str
    request: PrefetchRequest
    progress: image_progress.Progress
    refused: str | None = None
    expected: int | None = None
    away: bool = False

    @property
    def is_there(self) -> bool:
        return self.progress.state is State.COMPLETE

    @property
    def is_late(self) -> bool | None:
        """Whether it is there too late, as far as can be told now; None:
        nobody said by when it should be there."""
        if self.request.by is None:
            return None
        return not self.is_there and self.request.by < max(
            _now(), self.expected or 0
        )


def look(
    records: RecordReader,
    agent: AgentCalls,
    images: Collection[str] | None = None,
    sites: Collection[str] | None = None,
) -> tuple[list[Staged], str | None]:
    """Return what is asked for, those first that should be there first.

    What the sites fetch for others of these images is reckoned with, too.

    :param images: of which to tell; None: of all
    :param sites: at which; None: at all
    :returns: also why this node's agent tells nothing, if so: what is
        returned is then what all sites told last
    """
    nodes = replica_status.members(records, ())
    asked = {
        image: ({site: its[site] for site in its if site in nodes}, bits)
        for image, its in requested(records, None)
        if (bits := _bits(records, image)) is not None
    }
    found = {
        image: list(_of_image(records, bits, its, nodes))
        for image, (its, bits) in asked.items()
    }
    # What is on its way first: the others come after it.
    order = sorted(
        filter(found.get, found),
        key=lambda image: (
            State.PULLING not in {its.progress.state for its in found[image]},
            images is not None and image not in images,
        ),
    )
    silent, away = None, set[str]()
    for image in order[:_ASKED]:
        try:
            said = agent.call('/holdings', {'image': image})
        except errors.Unreachable as error:
            silent = str(error)
            break
        away.update(said.get('away', ()))
        its, bits = asked[image]
        found[image] = list(
            _of_image(records, bits, its, nodes, said['holdings'])
        )
    rows = _expected(each for some in found.values() for each in some)
    return [
        dataclasses.replace(each, away=each.site in away)
        for each in rows
        if (images is None or each.image in images)
        and (sites is None or each.site in sites)
    ], silent


def _bits(records: RecordReader, image: str) -> ImageInfo | None:
    """Return an image as it is here; None: it is deleted, or not known."""
    for record in records.states([f'image/{image}']):
        if isinstance(record, Record) and not record.is_marker:
            bits = read_image_info(record)
            return None if bits.deleted else bits
    return None


def _of_image(
    records: RecordReader,
    bits: ImageInfo,
    requests: Mapping[str, PrefetchRequest],
    nodes: Mapping[str, Collection[Any]],
    live: Iterable[Mapping[str, Any]] = (),
) -> Iterator[Staged]:
    """Yield how far an image is at each site that is to have it.

    :param live: holdings as they are at this moment, if somebody told
    """
    by_site: dict[str, list[Place]] = defaultdict(list)
    for place in replica_status.of_image(
        records,
        bits,
        {site: nodes[site] for site in requests},
        [its for its in live if its['site'] in requests],
    ):
        if place.placement != 'site-local':
            by_site[place.site].append(place)
    for site, its in by_site.items():
        best = max(its, key=_standing)
        refused = best.why if best.placement == 'excluded' else None
        progress = best.progress
        if refused is None and progress.state in (State.NONE, State.PARTIAL):
            # It is yet to be uploaded.
            progress = dataclasses.replace(progress, state=State.WAITING)
        yield Staged(
            bits.image, bits.name, site, requests[site], progress, refused
        )


def _standing(place: Place) -> tuple[bool, bool, int]:
    its = place.progress
    return (
        its.state is State.COMPLETE,
        its.state is State.PULLING,
        its.present_bytes,
    )


def _expected(found: Iterable[Staged]) -> list[Staged]:
    """Return them in the order in which they come, and when they are there.

    A site fetches what should be there first before the rest, as fast as it
    fetches now.
    """
    rows = sorted(
        found,
        key=lambda each: (
            math.inf if each.request.by is None else each.request.by,
            each.name or '',
            each.image,
            each.site,
        ),
    )
    by_site: dict[str, list[Staged]] = defaultdict(list)
    for each in rows:
        if not each.is_there and each.refused is None:
            by_site[each.site].append(each)
    expected: dict[tuple[str, str], int | None] = {}
    for site, its in by_site.items():
        speed = sum(
            each.progress.stats.speed for each in its if each.progress.stats
        )
        missing = [
            (each.progress.total_bytes or 0) - each.progress.present_bytes
            for each in its
        ]
        for each, at in zip(
            its,
            prefetch.estimate_completion_times(missing, speed, _now()),
            strict=True,
        ):
            expected[each.image, site] = at
    return [
        dataclasses.replace(
            each, expected=expected.get((each.image, each.site))
        )
        for each in rows
    ]


def wait(
    look: Callable[[], Sequence[Staged]],
    progress: ProgressReporter,
    report: Callable[[str], None] = lambda reason: None,
) -> Sequence[Staged]:
    """Return once all that is asked for is there, may not come any more, or
    should have been there by now.

    :param look: returns how far it is
    :param progress: gets the bytes that are at each site, and that are to be
    :param report: called with the reason for waiting whenever that changes
    """
    told: dict[str, tuple[int, int]] = {}
    reported = None
    while True:
        began = time.monotonic()
        found = look()
        sums: dict[str, tuple[int, int]] = {}
        for each in found:
            held, wanted = sums.get(each.site, (0, 0))
            its = each.progress
            sums[each.site] = (
                held + its.present_bytes,
                wanted + (its.total_bytes or 0),
            )
        for site, both in sums.items():
            if told.get(site) != both:
                progress(site, both[0], both[1] or None)
        told = sums
        pending = [
            each
            for each in found
            if not each.is_there
            and each.refused is None
            and (each.request.by is None or each.request.by > _now())
        ]
        if not pending:
            return found
        if (reason := _waiting_for(pending)) != reported:
            report(reported := reason)
        # With thousands of images, a look takes seconds.
        time.sleep(max(_LOOK_SECONDS, time.monotonic() - began))


def _waiting_for(pending: Sequence[Staged]) -> str:
    """Describe the first of the requests that are not complete yet."""
    first = pending[0]
    state = (
        'the site is unreachable'
        if first.away
        else first.progress.error or first.progress.state
    )
    more = f', and {len(pending) - 1} more' if len(pending) > 1 else ''
    return f'image {first.image} at site {first.site} ({state}){more}'
