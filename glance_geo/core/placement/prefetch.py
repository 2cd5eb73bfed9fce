# SPDX-License-Identifier: Apache-2.0
"""Requests that a site has an image before somebody asks for it there.

An operator makes them. They are in the record with the decision which sites
hold the image, each in a field of its own, so that those of several sites, and
of several operators, merge by themselves. A request counts until somebody ends
it. Pure functions.
"""

import dataclasses
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core import units
from glance_geo.core.placement.policy import Decision

_SLACK_US = 3600 * 1_000_000
# What takes longer is said to take so long: there are no years enough.
_LONGEST_SECONDS = 10 * 365 * 86_400


@dataclasses.dataclass(frozen=True)
class PrefetchRequest:
    """A request for one image at one site. Times are in microseconds since
    1970.

    :ivar until: the site has to keep it until then
    :ivar by: when it should be there; None: as soon as may be
    """

    until: int
    by: int | None = None

    @property
    def why(self) -> str:
        """Why the site has the image, in one sentence."""
        due = f' by {units.moment(self.by)}' if self.by is not None else ''
        return f'staged: asked for{due}, and kept until ' + units.moment(
            self.until
        )

    def replaces(self, before: 'PrefetchRequest | None') -> bool:
        """Say whether this asks for something else, and is worth a write that
        goes to all sites. Who repeats a request each minute asks for little
        more each time."""
        return (
            before is None
            or self.by != before.by
            or abs(self.until - before.until) > _SLACK_US
        )


def of_document(found: Mapping[str, Any]) -> PrefetchRequest:
    """Return the request that a record tells."""
    return PrefetchRequest(found['until'], found.get('by'))


def document(found: PrefetchRequest) -> dict[str, Any]:
    """Return a request as a record tells it."""
    return dataclasses.asdict(found)


def arrivals(
    missing: Iterable[int], speed: int, now: int
) -> Iterator[int | None]:
    """Yield when each of some images is at a site that fetches them in this
    order, as fast as it does now.

    :param missing: bytes of each
    :param speed: bytes a second; 0: it fetches none, and nobody can tell
    """
    total = 0
    for size in missing:
        total += size
        seconds = min(total // speed, _LONGEST_SECONDS) if speed else None
        yield None if seconds is None else now + seconds * 1_000_000


def applied(found: Decision, request: PrefetchRequest | None) -> Decision:
    """Return what holds for a site of which something is asked.

    :param found: what holds without it. What an image's properties forbid
        stays so; who keeps a share is to have all.
    """
    has_all = found.wanted and not found.share
    if request is None or has_all or not found.allowed:
        return found
    return Decision(True, True, request.why)
