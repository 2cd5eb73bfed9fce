# SPDX-License-Identifier: Apache-2.0
"""Keeps records small: folds what tells of removals that every site has
passed, and relieves records that many sites made too large at once.

Both are writes like any other. One site makes them, where that matters: the
record's home, or another in its place.
"""

import logging
import random
from collections.abc import Collection, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import codec, field_gc, sibling_pruning
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import (
    acknowledge_deletion,
    resolved_values,
)
from glance_geo.replication.rpc import framing

LOG = logging.getLogger(__name__)

# Of the sites that have a record which they can't send, so many do something
# about it at a time: what two write at once adds up again.
_EAGER = 0.25


def home(record: Record, sites: Collection[str]) -> str | None:
    """Return the site that tidies a record up, of those that take part."""
    first: str | None = resolved_values(record).get('home')
    if first is None and record.creation is not None:
        first = record.creation.site
    return first if first in sites else min(sites, default=None)


def fold(log: SiteRecords, site: str, sites: Collection[str]) -> int:
    """Fold the markers in this site's images that all sites have passed.

    :param sites: all that take part
    :returns: how many images changed
    """
    passed = log.stable_vector(sites)
    if passed is None:
        return 0

    def change(present: Any) -> Mapping[str, Any] | None:
        if present is None or present.sealed:
            return None
        return field_gc.gc_changes(present, passed) or None

    done = 0
    for record in log.images_with_field_tombstones():
        if home(record, sites) == site and change(record):
            log.update('image', record.id, change)
            done += 1
    return done


def relieve(
    log: SiteRecords,
    site: str,
    sites: Collection[str],
    chance: random.Random | None = None,
) -> int:
    """Make the records that are too large smaller, if this site should.

    :returns: how many records changed
    """
    chance = chance or random.Random()
    done = 0
    for key in sorted(log.large):
        kind, _, id = key.partition('/')
        try:
            record = log.get(kind, id)
        except (errors.RecordCorrupt, errors.RecordTooNew):
            continue
        size = 0 if record is None else len(codec.encode(record))
        if record is None or size <= codec.MAX_RECORD_BYTES:
            log.large.discard(key)
            continue
        if home(record, sites) == site or (
            size > framing.RECORD_MAXIMUM and chance.random() < _EAGER
        ):
            done += _relieve_one(log, record)
    return done


def _relieve_one(log: SiteRecords, record: Record) -> bool:
    def change(present: Any) -> Mapping[str, Any] | None:
        if present is None or present.sealed:
            return None
        changes = sibling_pruning.pruning_changes(
            present, codec.MAX_RECORD_BYTES, framing.RECORD_MAXIMUM
        )
        if not changes:
            return None
        size = len(codec.encode(present))
        # First: a crash in between must not lose it.
        log.quarantine_pruned(
            present.key,
            f'it had {size} bytes, as many sites '
            f'wrote it at once: these values made way',
            codec.encode(sibling_pruning.pruned_values(present, changes)),
        )
        return acknowledge_deletion(present, changes)

    before = record.context
    after = log.update(record.kind, record.id, change)
    changed = after is not None and after.context != before
    if changed:
        LOG.warning(
            '%s had %d bytes: the values that are not shown are kept '
            'for review here',
            record.key,
            len(codec.encode(record)),
        )
    return changed
