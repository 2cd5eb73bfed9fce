# SPDX-License-Identifier: Apache-2.0
"""Decides which deleted images are in the trash, and who deleted them (P10).

Every deleted image that has data is in the trash until its period ends, or
until an operator purges it.

The deleting site chooses every value of a deletion, and can rewrite it later.
Each site therefore stores a ``DeletionReceipt`` with the record when the
deletion arrives. The receipt has the local time, and the deleting site
according to the dots, whose sites the record's signatures have proven.
"""

from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core.records import resolution
from glance_geo.core.records.authority import PURGED, origin_of
from glance_geo.core.records.record import (
    DeletionReceipt,
    Record,
    Siblings,
    covers,
    is_anonymous,
)
from glance_geo.core.topology import incarnation_site

DELETED_BY = 'by'
"""Entry of an image's ``deletion`` field after another site has rewritten the
field: the site that deleted the image."""

_DELETION_FIELDS = {'image': 'deletion', 'namespace': 'deleted'}
_DAY_US = 86_400_000_000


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


# -- receipts -----------------------------------------------------------------
def next_receipt(
    before: Record | None,
    after: Record,
    now_us: int,
    is_core: Callable[[str], bool],
) -> DeletionReceipt | None:
    """Return the receipt to store with a new state of a record.

    :param before: the state that this site has stored until now
    :param now_us: local time in microseconds since 1970
    :param is_core: returns True for a site that is known to be a core site
    :returns: None unless the record is a deleted image or namespace
    """
    if not is_deleted(after):
        return None
    if before is not None and before.creation != after.creation:
        before = None
    receipt = receipt_of(before) if before else None
    if receipt is None:
        site = _deleting_site(before, after, is_core)
        receipt = DeletionReceipt(now_us, site, before is not None)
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
    site = _deleting_site(None, record, lambda site: True)
    return DeletionReceipt(
        claimed_time(record), site, False, PURGED in record.fields
    )


def _deleting_site(
    before: Record | None, after: Record, is_core: Callable[[str], bool]
) -> str:
    """Return the site that deleted a record; an edge site if several did."""
    origin, field = (
        origin_of(before or after) or '',
        _DELETION_FIELDS[after.kind],
    )
    sites = set()
    for dot, value in _deletions(after).items():
        site = incarnation_site(dot[0])
        is_replayed = before and dot[1] and covers(before.context, dot)
        signers = {
            version.signer.site
            for version in after.versions
            if version.state.fields.get(field, {}).get(dot) == value
        }
        is_unproven = signers == {origin} != {site} and not is_core(origin)
        if is_replayed or is_unproven or is_anonymous(dot):
            # The origin can sign a value in the name of another site.
            site = origin
        elif after.kind == 'image' and is_core(site):
            site = value.data.get(DELETED_BY) or site
        sites.add(site)
    return min(sites, key=lambda site: (is_core(site), site))


def deleters(record: Record) -> frozenset[str]:
    """Return every site that may have deleted an image."""
    receipt = receipt_of(record)
    sites = {receipt.site} if receipt else set()
    for dot, value in _deletions(record).items():
        first = value.data.get(DELETED_BY)
        # A rewrite of the deletion that this site has received adds nothing.
        if record.receipt is None or first != record.receipt.site:
            sites |= {incarnation_site(dot[0]), first} - {None}
    return frozenset(sites)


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


def is_kept(record: Record, since_us: int) -> bool:
    """Return True if an image is in the trash.

    :param since_us: start of the trash period, in observed time
    """
    receipt = receipt_of(record)
    if receipt is None or receipt.is_purged or receipt.observed_us <= since_us:
        return False
    # Glance's SQL database has no trash. Its deletions lack this entry.
    return has_data(record) and (
        record.receipt is not None or 'seen' in _value(record, 'deletion')
    )


def removal_time(record: Record) -> int:
    """Return the time from which removed locations and properties count as
    part of an image's deletion, in microseconds since 1970.

    Glance removes them up to a minute before it deletes the image.
    """
    receipt = receipt_of(record)
    arrival = receipt.at_us if receipt else 0
    return min(claimed_time(record) or arrival, arrival) - 60_000_000
