# SPDX-License-Identifier: Apache-2.0
"""Forgets deleted records once every site that takes part has passed them:
markers of them stay.

Never by age alone: a site that was away for longer than any delay would bring
back what the others forgot.
"""

import collections
import dataclasses
import logging
import time
from collections.abc import Iterable

from glance_geo.core.images.site_local_stores import pending_deletions
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import includes

LOG = logging.getLogger(__name__)


@dataclasses.dataclass
class Tombstones:
    """What the last look found.

    :ivar waiting: old enough, and not passed by every site
    :ivar blocked_by: site -> how many of them it holds up: it did not say yet
        what it has, or has still to free bits
    :ivar collected: removed since the agent began
    """

    waiting: int = 0
    blocked_by: dict[str, int] = dataclasses.field(default_factory=dict)
    collected: int = 0


def collect(
    log: SiteRecords, sites: Iterable[str], days: float, found: Tombstones
) -> None:
    """Forget the tombstones that all sites have passed.

    :param sites: all that take part
    :param days: keep each at least this long, for people to look at
    :param found: gets the counts
    """
    sites = list(sites)
    passed, awaited = log.stable_vector(sites), log.awaited_sites(sites)
    before_us = time.time_ns() // 1000 - int(days * 86_400_000_000)
    waiting, blocked, forgotten = 0, collections.Counter[str](), 0
    for record, token in log.tombstones(before_us):
        # A site that has still to free its own store's bits needs it too.
        owes = {own.site for own in pending_deletions(record, sites)}
        if passed is None or not includes(passed, record.seen):
            waiting += 1
            blocked.update(owes.union(awaited))
        elif owes:
            waiting += 1
            blocked.update(owes)
        elif log.compact_tombstone(record, token):
            forgotten += 1
    found.waiting, found.blocked_by = waiting, dict(blocked)
    found.collected += forgotten
    if forgotten:
        LOG.info(
            '%d deleted records forgotten: every site has passed them',
            forgotten,
        )
