# SPDX-License-Identifier: Apache-2.0
"""Replaces tombstones (deleted records) with compact deletion markers once
every member site has applied them.

Age alone is never sufficient: a site that was disconnected for longer than any
fixed delay would resurrect the records.
"""

import collections
import dataclasses
import logging
from collections.abc import Iterable

from glance_geo.core.images.site_local_stores import pending_deletions
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import includes

LOG = logging.getLogger(__name__)


@dataclasses.dataclass
class TombstoneStats:
    """Statistics of the garbage collection of tombstones (deleted records).

    :ivar waiting: number of tombstones that were old enough in the last run,
        but that some site still blocks
    :ivar blocked_by: number of tombstones that each site blocks, because it
        has not reported its version vector or must still delete image data
    :ivar collected: number of tombstones collected since the agent started
    """

    waiting: int = 0
    blocked_by: dict[str, int] = dataclasses.field(default_factory=dict)
    collected: int = 0


def collect(
    records: SiteRecords,
    sites: Iterable[str],
    days: float,
    stats: TombstoneStats,
) -> None:
    """Replace the tombstones (deleted records) that all sites have applied
    with compact deletion markers.

    :param sites: the names of all member sites
    :param days: minimum age of a tombstone, so that operators can inspect it
    :param stats: updated with the counts of this run
    """
    sites = list(sites)
    stable, awaited = (
        records.rounds.stable_vector(sites),
        records.rounds.awaited_sites(sites),
    )
    before_us = records.now_us() - int(days * 86_400_000_000)
    waiting, blocked, collected = 0, collections.Counter[str](), 0
    for record, token in records.gc.tombstones(before_us):
        # A site that must still delete image data from its site-local store
        # needs the tombstone too.
        pending_sites = {
            location.site for location in pending_deletions(record, sites)
        }
        if stable is None or not includes(stable, record.seen):
            waiting += 1
            blocked.update(pending_sites.union(awaited))
        elif pending_sites:
            waiting += 1
            blocked.update(pending_sites)
        elif records.gc.compact_tombstone(record, token):
            collected += 1
    stats.waiting, stats.blocked_by = waiting, dict(blocked)
    stats.collected += collected
    if collected:
        LOG.info(
            'Collected the tombstones of %d deleted records that every site '
            'has applied',
            collected,
        )
