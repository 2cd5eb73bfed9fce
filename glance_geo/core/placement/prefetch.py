# SPDX-License-Identifier: Apache-2.0
"""Prefetch requests, which replicate an image to a site before it is read.

Operators and drains create the requests. They are stored in the image's
placement record, in one field per site, so that concurrent requests for
different sites merge without a conflict. A request applies until it is removed
from the record.
"""

import dataclasses
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core import units
from glance_geo.core.placement.policy import Decision

_NEVER_US = 253_370_764_800 * 1_000_000  # the year 9999
_SLACK_US = 3600 * 1_000_000
# Longer estimates are capped, so that the result is still a valid date.
_MAX_ESTIMATE_SECONDS = 10 * 365 * 86_400


@dataclasses.dataclass(frozen=True)
class PrefetchRequest:
    """A request to replicate one image to one site in advance.

    Times are in microseconds since 1970.

    :ivar until: time until which the site must keep the replica
    :ivar by: deadline for the download, or None for as soon as possible
    :ivar drained: the site whose drain made the request, which then never
        expires
    """

    until: int
    by: int | None = None
    drained: str | None = None

    @classmethod
    def for_drain(cls, site: str) -> 'PrefetchRequest':
        """Return the request with which a site hands over a replica."""
        return cls(_NEVER_US, drained=site)

    @property
    def reason(self) -> str:
        """One sentence that explains to an operator why the site stores the
        image.
        """
        if self.drained:
            return 'taken over from a drained site'
        due = f' by {units.moment(self.by)}' if self.by is not None else ''
        return f'prefetch: requested{due}, and kept until ' + units.moment(
            self.until
        )

    def replaces(self, previous: 'PrefetchRequest | None') -> bool:
        """Return True if this request differs enough from the stored one to be
        saved.

        Every write is replicated to all sites. A request that only moves the
        expiry time by an hour or less, as one repeated every minute does, is
        therefore not saved.

        :param previous: the stored request, or None if there is none
        """
        if previous is None or previous.drained:
            return previous is None
        return (
            self.by != previous.by
            or abs(self.until - previous.until) > _SLACK_US
        )


def from_document(document: Mapping[str, Any]) -> PrefetchRequest:
    """Build a prefetch request from the value of its field in a placement
    record.
    """
    return PrefetchRequest(
        document['until'], document.get('by'), document.get('drained')
    )


def to_document(request: PrefetchRequest) -> dict[str, Any]:
    """Convert a prefetch request to the dictionary that a placement record
    stores.
    """
    drained = {'drained': request.drained} if request.drained else {}
    return {'until': request.until, 'by': request.by, **drained}


def estimate_completion_times(
    missing: Iterable[int], speed: int, now: int
) -> Iterator[int | None]:
    """Yield the estimated completion time of each download in a queue.

    The downloads are assumed to run one after another at a constant rate.

    :param missing: bytes still to download for each image, in queue order
    :param speed: download rate in bytes per second; if 0, every estimate is
        None
    :param now: current time; like the results, in microseconds since 1970
    """
    total = 0
    for size in missing:
        total += size
        seconds = min(total // speed, _MAX_ESTIMATE_SECONDS) if speed else None
        yield None if seconds is None else now + seconds * 1_000_000


def apply_request(
    decision: Decision, request: PrefetchRequest | None
) -> Decision:
    """Require an image at a site if a prefetch to that site was requested.

    A prefetch request makes a complete replica required, also at a site that
    would otherwise keep only a subset of the image's chunks. The request has
    no effect at a site that the image's policy excludes.

    :param decision: whether the placement policy alone requires or allows the
        image at the site
    :param request: the request to download the image to the site in advance,
        or None
    :returns: the placement decision with the request applied
    """
    requires_complete = decision.required and not decision.shard
    if request is None or requires_complete or not decision.allowed:
        return decision
    return Decision(True, True, request.reason)
