# SPDX-License-Identifier: Apache-2.0
"""Keeps records small by collecting field tombstones and pruning siblings.

A field tombstone is removed once every site has applied it. Siblings
(concurrent values) are pruned when they make a record too large. Both are
ordinary writes, normally made by one site: the record's home, or a substitute.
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

# Probability that a site prunes a record that is too large to send. It is low
# because concurrent pruning creates new siblings.
_PRUNE_PROBABILITY = 0.25


def home(record: Record, sites: Collection[str]) -> str | None:
    """Return the site that is responsible for keeping a record small.

    That site removes the record's obsolete field tombstones and excess
    concurrent values. It is the record's home site (or, without one, its
    creating site) if that is a member, and otherwise the first member by name.

    :param sites: the names of all member sites; if empty, the result is None
    """
    first: str | None = resolved_values(record).get('home')
    if first is None and record.creation is not None:
        first = record.creation.site
    return first if first in sites else min(sites, default=None)


def collect_field_tombstones(
    records: SiteRecords, site: str, sites: Collection[str]
) -> int:
    """Remove the tombstones of image fields that all sites have deleted.

    Each image is handled by only one site, normally its home site, so images
    of other sites are skipped.

    :param site: name of this site
    :param sites: the names of all member sites
    :returns: the number of images changed
    """
    stable = records.rounds.stable_vector(sites)
    if stable is None:
        return 0

    def change(present: Any) -> Mapping[str, Any] | None:
        if present is None or present.sealed:
            return None
        return field_gc.gc_changes(present, stable) or None

    changed_count = 0
    for record in records.gc.images_with_field_tombstones():
        if home(record, sites) == site and change(record):
            records.update('image', record.id, change)
            changed_count += 1
    return changed_count


def prune_siblings(
    records: SiteRecords, site: str, sites: Collection[str], rng: random.Random
) -> int:
    """Shrink oversized records by quarantining their concurrent values.

    The record's home site does this. Other sites do it at random if the record
    is too large to replicate.

    :param site: name of this site
    :param sites: the names of all member sites
    :param rng: random number generator for that decision
    :returns: the number of records changed
    """
    changed_count = 0
    for key in sorted(records.large):
        kind, _, id = key.partition('/')
        try:
            record = records.get(kind, id)
        except (errors.RecordCorrupt, errors.RecordTooNew):
            continue
        size = 0 if record is None else len(codec.encode(record))
        if record is None or size <= codec.MAX_RECORD_BYTES:
            records.large.discard(key)
            continue
        if home(record, sites) == site or (
            size > framing.RECORD_MAXIMUM and rng.random() < _PRUNE_PROBABILITY
        ):
            changed_count += _prune_record(records, record)
    return changed_count


def _prune_record(records: SiteRecords, record: Record) -> bool:
    def change(present: Any) -> Mapping[str, Any] | None:
        if present is None or present.sealed:
            return None
        changes = sibling_pruning.pruning_changes(
            present, codec.MAX_RECORD_BYTES, framing.RECORD_MAXIMUM
        )
        if not changes:
            return None
        size = len(codec.encode(present))
        # Quarantine the values first, so that a crash cannot lose them.
        records.quarantine.add_pruned(
            present.key,
            f'the record grew to {size} bytes through concurrent writes at '
            'many sites, so these values were pruned',
            codec.encode(sibling_pruning.pruned_values(present, changes)),
        )
        return acknowledge_deletion(present, changes)

    before = record.context
    after = records.update(record.kind, record.id, change)
    changed = after is not None and after.context != before
    if changed:
        LOG.warning(
            'Record %s had %d bytes, above the size limit: its conflicting '
            "values were moved to this site's quarantine",
            record.key,
            len(codec.encode(record)),
        )
    return changed
