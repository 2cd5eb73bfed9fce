# SPDX-License-Identifier: Apache-2.0
"""Attributes the changes in a merge to sites, and computes their inverse.

A core site keeps the attributed changes in its undo log. Attribution uses
signatures, and the log uses the core site's clock, so a site escapes a revert
neither with another site's name nor with a false time.
"""

import dataclasses
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from glance_geo.core.placement import defaults
from glance_geo.core.records import (
    access,
    authority,
    field_gc,
    image_fields,
    trash,
    uploads,
)
from glance_geo.core.records.families import (
    LOCATIONS,
    MEMBER_STATUSES,
    PREFETCHES,
    PROPERTIES,
    TAGS,
)
from glance_geo.core.records.record import (
    REMOVED,
    Dot,
    Record,
    Sibling,
    Siblings,
    SignedVersion,
    ValueRemoval,
    covers,
    is_anonymous,
)
from glance_geo.core.records.resolution import resolve, resolved_values
from glance_geo.core.topology import incarnation_site

KINDS = ('image', 'namespace', 'resource_type', 'placement')
"""The record kinds that are reverted. Tasks expire, and a site's own record
and replica reports lose their effect when the site is retired."""

_REQUESTABLE = access.FIELDS | {'home', authority.REQUESTED_BY}
# Removing these fields could widen access, or leave an image without an owner.
_INDISPENSABLE = access.FIELDS | {'owner', 'visibility', *access.FLAGS}


class FieldChange(NamedTuple):
    """The values that a site added to one field, and those that it removed."""

    added: Siblings
    removed: Siblings


@dataclasses.dataclass
class SiteChange:
    """The effect of one site on one record in one merge."""

    is_creation: bool = False
    fields: dict[str, FieldChange] = dataclasses.field(default_factory=dict)


class UndoEntry(NamedTuple):
    """An entry of the undo log.

    :ivar key: the key of the changed record
    :ivar at_us: when the change arrived, in microseconds since 1970
    """

    key: str
    at_us: int
    change: SiteChange


def _without(first: Siblings, second: Siblings) -> Siblings:
    return {
        dot: value for dot, value in first.items() if second.get(dot) != value
    }


def _are_tombstones(values: Siblings) -> bool:
    return all(
        isinstance(value.data, Mapping) and value.data.get('removed')
        for value in values.values()
    )


class _Merge:
    """Compares a record before and after a merge."""

    def __init__(self, before: Record, after: Record):
        self._before, self._after = before, after
        known = {version.signature for version in before.versions}
        self._fresh = [v for v in after.versions if v.signature not in known]

    def change(self, name: str) -> FieldChange:
        old = self._before.fields.get(name, {})
        new = self._after.fields.get(name, {})
        # A value can be overwritten before this site has ever stored it.
        skipped = {
            dot: value
            for version in self._fresh
            for dot, value in version.state.fields.get(name, {}).items()
            if (version.is_core or _site(dot) == version.signer.site)
            and dot not in new
            and not covers(self._before.context, dot)
            and not self._is_forbidden(version, name)
        }
        # A value that only received another dot has not changed.
        added, removed = (
            {
                dot: value
                for dot, value in values.items()
                if value not in others.values()
            }
            for values, others in (
                (_without(new, old), old),
                (_without(old, new) | skipped, new),
            )
        )
        return FieldChange(added, removed)

    def _is_forbidden(self, version: SignedVersion, name: str) -> bool:
        """Return True for a change that had no effect, and that a revert of
        another site must therefore not bring back.
        """
        before, site = self._before, version.signer.site
        if version.is_core or before.creation is None:
            return False
        changed = before.with_fields({name: version.state.fields[name]})
        return bool(authority.denials(before, before, changed, site, [name]))

    def writers(self, name: str, dot: Dot) -> set[str]:
        """Return the sites that can be responsible for a new value."""
        sites = set() if is_anonymous(dot) else {_site(dot)}
        # An edge origin can sign a value in the name of another site.
        value = self._after.fields[name][dot]
        signers = {
            version.signer.site: version.is_core
            for version in self._fresh
            if version.state.fields.get(name, {}).get(dot) == value
        }
        origin = authority.origin_of(self._after)
        if origin in signers and not (
            any(signers.values()) or _site(dot) in signers
        ):
            sites.add(origin)
        requests = self._after.fields.get(authority.REQUESTED_BY, {})
        # Renumbering after a rollback changes dots, but no clock readings.
        hlc = value.hlc
        if name in _REQUESTABLE and self._after.kind == 'image':
            sites.update(v.data for v in requests.values() if v.hlc == hlc)
        if name == 'deletion' and self._after.kind == 'image':
            # Another site can rewrite a deletion concurrently with its revert.
            deletion = self._after.fields[name][dot].data
            sites.add(deletion.get(trash.DELETED_BY) or _site(dot))
        return sites

    def removers(self, name: str, removed: Siblings) -> set[str]:
        """Return the sites that can be responsible for a removal."""
        # A user's write leaves a tombstone, or rewrites ``updated_at``.
        # Without either, even a site that wrote earlier is a suspect.
        is_ordinary = (
            self._after.kind != 'image'
            or (
                name.startswith(TAGS.prefix)
                and self.change('updated_at').added
            )
            or _are_tombstones(removed)
            # Garbage collection removes a status with its membership.
            or (
                MEMBER_STATUSES.has(name)
                and name not in field_gc.membership_statuses(self._after)
            )
        )
        return {version.signer.site for version in self._fresh} | {
            _site(dot)
            for dot in self._after.context.items()
            if not (is_ordinary and covers(self._before.context, dot))
        }


def _site(dot: Dot) -> str:
    return incarnation_site(dot[0])


def attribute(before: Record | None, after: Record) -> dict[str, SiteChange]:
    """Return the changes of a merge by site.

    A change whose author is uncertain is listed for each possible author.
    """
    if after.kind not in KINDS or after.is_marker:
        return {}
    creator = None
    if (
        before is None
        or before.is_marker
        or (after.kind == 'image' and before.creation != after.creation)
    ):
        before = Record(after.kind, after.id)
        creator = after.creation.site if after.creation else None
        if after.kind == 'resource_type' and len(after.context) == 1:
            creator = incarnation_site(*after.context)
    merge = _Merge(before, after)
    changes: dict[str, SiteChange] = {}
    states = [after, *(version.state for version in after.versions)]
    for name in set(before.fields).union(*(state.fields for state in states)):
        if after.kind == 'placement' and not PREFETCHES.has(name):
            continue  # Replica sets are computed again.
        added, removed = merge.change(name)
        by_site: dict[str, Siblings] = {}
        for dot, value in added.items():
            for site in merge.writers(name, dot):
                by_site.setdefault(site, {})[dot] = value
        if removed and not added:
            # The remaining values show later that the field is unchanged.
            remaining = after.fields.get(name, {})
            by_site = dict.fromkeys(merge.removers(name, removed), remaining)
        for site, values in by_site.items():
            previous = {
                dot: value
                for dot, value in removed.items()
                if _site(dot) != site or covers(before.context, dot)
            }
            if not added:
                previous |= values
            elif creator and not previous and name in _INDISPENSABLE:
                continue  # The original value never reached this site.
            changes.setdefault(site, SiteChange()).fields[name] = FieldChange(
                values, previous
            )
    if creator is not None:
        changes[creator] = SiteChange(is_creation=True)
    return changes


def inverse(
    record: Record, changes: Sequence[SiteChange], now_us: int
) -> dict[str, Any]:
    """Return the write that undoes one site's changes to a record.

    A value that another site has written since is kept. A record that the site
    created is deleted.

    :param changes: oldest first
    :param now_us: current time in microseconds since 1970
    """
    if any(change.is_creation for change in changes):
        return _deletion(record, now_us)
    fields = dict(record.fields)
    for change in reversed(changes):
        for name, field_change in change.fields.items():
            fields[name] = _undo(name, fields.get(name, {}), field_change)
    write: dict[str, Any] = {}
    for name, values in fields.items():
        current = record.fields.get(name, {})
        if values == current:
            continue
        if not values:
            is_location = record.kind == 'image' and LOCATIONS.has(name)
            write[name] = uploads.REVERTED_LOCATION if is_location else REMOVED
        elif _without(values, current):
            write[name] = resolve(name, values)
        else:
            write[name] = ValueRemoval(frozenset(current.keys() - values))
    return write


def _undo(name: str, values: Siblings, change: FieldChange) -> Siblings:
    added, removed = change
    # Every later write to a deleted image copies its deletion.
    deleters = {*map(_site, added)} if name == 'deletion' else set()

    def is_added(value: Sibling) -> bool:
        return value in added.values() or (
            isinstance(value.data, Mapping)
            and value.data.get(trash.DELETED_BY) in [*deleters]
        )

    others = {
        dot: value
        for dot, value in values.items()
        if dot not in added and not is_added(value)
    }
    if others != values:
        return others | removed
    # The home removes a tombstone once every site has it.
    return removed if not values and _are_tombstones(added) else values


def is_deleted(record: Record) -> bool:
    """Return True if a record is deleted, or waits for Glance's scrubber."""
    values = resolved_values(record)
    if record.kind == 'image':
        values = values.get('deletion') or {}
    return bool(values.get('deleted'))


def trashed_upload(
    uploaded: Mapping[str, Any], reverted: Mapping[str, Any], now_us: int
) -> dict[str, Any]:
    """Return the fields of a deleted image that keeps a reverted upload.

    :param uploaded, reverted: an image's values before and after the revert.
        Only the data and stricter access limits come from the former.
    """
    copied = (*image_fields.PLAIN, 'created_at', 'deactivated', defaults.FIELD)
    return {
        **{
            name: value
            for name, value in access.restrict(reverted, uploaded).items()
            if name in copied or PROPERTIES.has(name) or TAGS.has(name)
        },
        **{
            name: value
            for name, value in uploaded.items()
            if name in ('data', 'home')
            or (LOCATIONS.has(name) and not value['site'])
        },
        'updated_at': now_us,
        'deletion': {
            'status': 'deleted',
            'deleted': True,
            'deleted_at': now_us,
            'seen': {},
        },
    }


def _deletion(record: Record, now_us: int) -> dict[str, Any]:
    if is_deleted(record):
        return {}
    deleted = {'deleted': True, 'deleted_at': now_us}
    if record.kind == 'image':
        seen = dict(record.context)
        return {
            'updated_at': now_us,
            'deletion': {'status': 'deleted', **deleted, 'seen': seen},
        }
    contents = {name: REMOVED for name in record.fields if ':' in name}
    return {**deleted, 'updated_at': now_us, **contents}
