# SPDX-License-Identifier: Apache-2.0
"""Decides which sites keep the data of a deleted image, and since when (P10).

The deleting site chooses every value of a deletion, and can rewrite it later.
Each site therefore judges a deletion once, when it arrives, and stores the
result with the record as a ``DeletionReceipt``. The judgement uses the local
clock, the previous local state, and the dots, whose sites the record's
signatures have proven. In case of doubt, all sites keep the data.
"""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from glance_geo.core.placement import defaults, policy
from glance_geo.core.records import resolution
from glance_geo.core.records.authority import PURGED, origin_of
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.image_fields import present_properties
from glance_geo.core.records.record import (
    NO_SITE,
    DeletionReceipt,
    Keepers,
    Record,
    Siblings,
    covers,
)
from glance_geo.core.topology import incarnation_site

DELETED_BY = 'by'
"""Entry of an image's ``deletion`` field after another site has rewritten the
field: the site that deleted the image."""

_DELETION_FIELDS = {'image': 'deletion', 'namespace': 'deleted'}
_DAY_US = 86_400_000_000


class SiteLookup(NamedTuple):
    """Looks up the facts about a site that decide where deleted data is kept.

    :ivar is_leaving: returns True for a drained or retired site
    """

    is_core: Callable[[str], bool] = lambda site: True
    is_leaving: Callable[[str], bool] = lambda site: False


def period_us(days: float) -> int:
    """Convert ``geo_trash_days`` to microseconds."""
    return int(days * _DAY_US)


def _is_deletion(value: Any) -> bool:
    if not isinstance(value, Mapping):
        return value is True
    return bool(value.get('deleted')) or value.get('status') in (
        'deleted',
        'pending_delete',
    )


def _deletions(record: Record) -> Siblings:
    """Return the values that delete a record, or begin to delete it."""
    field = _DELETION_FIELDS.get(record.kind)
    siblings = record.fields.get(field, {}) if field else {}
    return {
        dot: value
        for dot, value in siblings.items()
        if _is_deletion(value.data)
    }


def _value(record: Record, field: str) -> Any:
    siblings = record.fields.get(field)
    return resolution.resolve(field, siblings) if siblings else None


def is_deleted(record: Record) -> bool:
    """Return True for an image or namespace that a user has deleted."""
    return bool(_deletions(record)) and _is_deletion(
        _value(record, _DELETION_FIELDS[record.kind])
    )


def claimed_time(record: Record) -> int:
    """Return the deletion time that the deleting site wrote, in microseconds
    since 1970, or 0 if there is none.
    """
    if record.kind == 'image':
        return (_value(record, 'deletion') or {}).get('deleted_at') or 0
    return _value(record, 'deleted_at') or 0


def has_data(record: Record) -> bool:
    """Return True if an image's upload was completed."""
    return (_value(record, 'data') or {}).get('status') == 'active'


# -- judging a deletion -------------------------------------------------------
def next_receipt(
    before: Record | None, after: Record, now_us: int, sites: SiteLookup
) -> DeletionReceipt | None:
    """Return the receipt to store with a new state of a record.

    :param before: the state that this site has stored until now
    :param now_us: local time in microseconds since 1970
    :returns: None unless the record is a deleted image or namespace
    """
    if not is_deleted(after):
        return None
    if before is not None and before.creation != after.creation:
        before = None
    receipt = receipt_of(before) if before else None
    if receipt is None:
        site, keepers = _judge(before, after, sites)
        receipt = DeletionReceipt(now_us, site, keepers, before is not None)
    # An earlier purge does not apply to a second deletion of the image.
    old_purges = before.fields.get(PURGED, {}) if before else {}
    if after.fields.get(PURGED, {}).keys() - old_purges.keys():
        return receipt._replace(is_purged=True)
    return receipt


def receipt_of(record: Record) -> DeletionReceipt | None:
    """Return the receipt of a deleted image or namespace, otherwise None.

    A record has no stored receipt if it was imported, or if a shared backend
    merged concurrent writes. The deletion's own values are then used.
    """
    if not is_deleted(record):
        return None
    if record.receipt is not None:
        return record.receipt
    site, keepers = _judge(None, record, SiteLookup())
    if record.kind != 'image' or 'seen' not in _value(record, 'deletion'):
        keepers = Keepers.NONE  # Glance's SQL database has no trash.
    return DeletionReceipt(
        claimed_time(record), site, keepers, False, PURGED in record.fields
    )


def _judge(
    before: Record | None, after: Record, sites: SiteLookup
) -> tuple[str, Keepers]:
    """Return the site that deleted a record, and the sites that keep data."""
    deletions = _deletions(after)
    if after.kind != 'image':
        return incarnation_site(min(deletions)[0]), Keepers.NONE
    home = origin_of(before or after) or ''
    deleters, is_doubtful = set(), False
    for dot, value in deletions.items():
        site = incarnation_site(dot[0])
        is_replayed = before and dot[1] and covers(before.context, dot)
        if is_replayed or dot[0].startswith(NO_SITE):
            # Only the home can sign such a value.
            return home, Keepers.ALL
        if first := value.data.get(DELETED_BY):
            is_doubtful |= not sites.is_core(home)
            site = first if sites.is_core(site) else site
        deleters.add(site)
    site = min(deleters, key=lambda name: (name != home, name))
    if is_doubtful or home != origin_of(after):
        return site, Keepers.ALL
    if site == home and sites.is_core(home):
        return site, Keepers.NONE
    if sites.is_leaving(home) or not all(
        _is_complete_at(state, home) for state in (before or after, after)
    ):
        return site, Keepers.ALL
    return site, Keepers.OTHERS if site == home else Keepers.HOME


def _is_complete_at(record: Record, home: str) -> bool:
    """Return True if an image's record implies a full replica at its home."""
    values = resolution.resolved_values(record)
    properties = defaults.apply_default(
        values.get(defaults.FIELD), present_properties(values)
    )
    places = {
        location['site'] or home
        for _, location in LOCATIONS.of(values)
        if not location['removed']
    }
    return (
        properties.get('geo_policy') != policy.SPREAD
        and (home in places or not places)
        # An edge home can hand an image to a site that lacks the data.
        and all(
            incarnation_site(name) == home
            for name, _ in record.fields.get('data', ())
        )
    )


def attribute_deletion(
    present: Record | None, changes: Mapping[str, Any], site: str
) -> Mapping[str, Any]:
    """Name the deleting site in a write that rewrites its deletion.

    Glance's scrubber and the agents make such writes. Without the name, other
    sites would attribute the deletion to the rewriting site.

    :param site: the site that makes the write
    """
    deletion = changes.get('deletion')
    if present is None or not isinstance(deletion, Mapping):
        return changes
    deletion = {k: v for k, v in deletion.items() if k != DELETED_BY}
    receipt = receipt_of(present)
    if receipt and receipt.site != site and _is_deletion(deletion):
        deletion[DELETED_BY] = receipt.site
    return {**changes, 'deletion': deletion}


# -- reading the trash --------------------------------------------------------
def is_recent(record: Record, since_us: int) -> bool:
    """Return True if a record's deletion arrived at this site after a time.

    :param since_us: a count of observed time
    """
    return record.receipt is not None and record.receipt.observed_us > since_us


def is_purged(record: Record) -> bool:
    """Return True if an operator has removed an image from the trash."""
    receipt = receipt_of(record)
    return receipt is not None and receipt.is_purged


def is_kept(record: Record, since_us: int, site: str | None = None) -> bool:
    """Return True if an image is in the trash.

    :param since_us: start of the trash period, in observed time
    :param site: also require that this site keeps the data that it has
    """
    receipt = receipt_of(record)
    if receipt is None or receipt.is_purged or receipt.observed_us <= since_us:
        return False
    if resolution.conflicting_deletion_time(record) is not None:
        return True
    if receipt.keepers is Keepers.NONE or not has_data(record):
        return False
    if site is None or receipt.keepers is Keepers.ALL:
        return True
    if receipt.keepers is Keepers.OTHERS:
        return site != receipt.site
    return site == origin_of(record)


def removal_time(record: Record) -> int:
    """Return the time from which removed locations and properties count as
    part of an image's deletion, in microseconds since 1970.

    Glance removes them up to a minute before it deletes the image.
    """
    receipt = receipt_of(record)
    arrival = receipt.at_us if receipt else 0
    return min(claimed_time(record) or arrival, arrival) - 60_000_000
