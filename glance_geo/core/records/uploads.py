# SPDX-License-Identifier: Apache-2.0
"""Ensures that an image has the data of one upload, and that none is lost.

Only an image's home site accepts its upload. A site that was restored from a
backup can wrongly believe that it is still the home of a queued image. The
first upload then keeps the ID, and the second becomes a new image.
"""

import dataclasses
import math
import re
from collections.abc import Mapping, Sequence
from typing import Any

from glance_geo.core.records import collisions, fields, image_fields
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Creation, Record, covers, merge_all
from glance_geo.core.records.resolution import resolve
from glance_geo.core.topology import incarnation_site

CONTENT_SCHEMES = ('geo', 'ipfs')
"""The schemes of the locations that name their data by its hash."""
REVERTED_LOCATION = image_fields.new_location(
    {'url': 'geo://', 'status': 'deleted'}, [0, 0], '', 0
)
"""The tombstone with which a revert replaces a location. Without it, the site
that made the upload would save it as a lost one. The tombstone names no data,
so that the trash can never restore the location."""
_SCHEME = re.compile(r'([a-z][a-z0-9+.-]*):')


def is_upload_field(name: str) -> bool:
    """Return True for the fields that say which bytes an image has."""
    return name == 'data' or LOCATIONS.has(name)


def scheme_of(location: Mapping[str, Any]) -> str | None:
    """Return the scheme of a location's URL; None if it is not canonical."""
    match = _SCHEME.match(location['url'])
    return match[1] if match else None


def _data(record: Record) -> Mapping[str, Any]:
    values = record.fields.get('data') if record.kind == 'image' else None
    return (resolve('data', values) if values else None) or {}


def is_complete(record: Record) -> bool:
    """Return True for an image whose upload has finished."""
    return _data(record).get('status') == 'active'


def is_uploader(record: Record, site: str) -> bool:
    """Return True if a site made the last write to an active image's data."""
    return is_complete(record) and any(
        fields.is_written_by(dot, site)
        for dot, value in record.fields['data'].items()
        if value.data.get('status') == 'active'
    )


def completed_at(record: Record) -> float:
    """Return the hybrid clock reading of an image's upload, or infinity."""
    if not is_complete(record):
        return math.inf
    return min(value.hlc for value in record.fields['data'].values())


def _locations(record: Record) -> dict[str, Mapping[str, Any]]:
    """Return the locations that have not been removed, by key."""
    resolved = {
        key: resolve(LOCATIONS.field(key), values)
        for key, values in LOCATIONS.of(record.fields)
    }
    return {k: value for k, value in resolved.items() if not value['removed']}


def content(record: Record) -> dict[str, Any]:
    """Return the values that identify the bytes of an active image.

    :returns: an empty dictionary for any other record
    """
    if not is_complete(record):
        return {}
    data, locations = _data(record), _locations(record).values()
    hash_value = data.get('os_hash_value')
    return {
        'is_active': True,
        'size': data.get('size'),
        'checksum': data.get('checksum'),
        'hash': hash_value and (data.get('os_hash_algo'), hash_value),
        **{
            scheme: {
                (location['url'], location['status'], location['site'])
                for location in locations
                if scheme_of(location) in (scheme, None)
            }
            for scheme in CONTENT_SCHEMES
        },
    }


def replaces_data(before: Record, after: Record) -> bool:
    """Return True if a change gives an active image other bytes, or none."""
    # Glance can add the hash, or a second store, after the activation.
    old, new = content(before), content(after)
    return any(value and value != new.get(k) for k, value in old.items())


def has_same_bytes(first: Record, second: Record) -> bool:
    """Return True if two images have the same secure hash."""
    hash_value = content(first).get('hash')
    return bool(hash_value) and hash_value == content(second).get('hash')


def _shares_upload(first: Record, second: Record) -> bool:
    """Return True if two active states stem from the same upload.

    Each addition of a location has its own key, which outlives its removal.
    An upload that both states have reverted says nothing about the next one.
    """
    return any(
        resolve(name, state.fields[name]) != REVERTED_LOCATION
        for name in first.fields.keys() & second.fields.keys()
        if LOCATIONS.has(name)
        for state in (first, second)
    )


def missed_handovers(states: Sequence[Record]) -> list[Record]:
    """Return the states whose home the concurrent uploads did not know of."""
    complete = [state for state in states if is_complete(state)]
    return [
        state
        for state in states
        if complete
        and not is_complete(state)
        and not any(
            covers(other.context, dot)
            for other in complete
            for dot in state.fields.get('home', ())
        )
    ]


def keep_first(merged: Record, states: Sequence[Record]) -> Record:
    """Remove all but the first of several concurrent uploads from a merge.

    :param merged: the merge of ``states``
    :param states: in the same order at every site
    """
    surviving = [
        state
        for state in states
        if is_complete(state)
        and _locations(state)
        and state.fields['data'].keys() & merged.fields.get('data', ())
    ]
    if not surviving:
        return merged
    first = min(surviving, key=completed_at)
    agreeing = [
        state
        for state in states
        if not is_complete(state) or _shares_upload(state, first)
    ]
    if len(agreeing) == len(states):
        return merged
    kept = merge_all(agreeing)
    return merged.with_fields(
        {
            name: kept.fields.get(name, {})
            for name in {*merged.fields, *kept.fields}
            if is_upload_field(name)
        }
    )


def keep_home(merged: Record) -> Record:
    """Of several concurrent homes, keep the site that made the upload.

    The home may always store a ``local`` image. A former home could otherwise
    name itself again at a site that has not seen its handover yet.
    """
    homes = merged.fields.get('home', {})
    kept = {dot: v for dot, v in homes.items() if is_uploader(merged, v.data)}
    return merged.with_fields({'home': kept}) if kept else merged


def displace_lost(before: Record, after: Record) -> list[Record]:
    """Return an upload as a new, private image if a merge has undone it.

    Every site computes the same ID and origin for the new image.

    :param before, after: a state of the record, and a merge that includes it
    :returns: the new image, which keeps the data where it is, or no image
    """
    locations = _locations(before) if is_complete(before) else {}
    if not locations or _shares_upload(before, after):
        return []
    key = min(locations)
    dot, value = min(before.fields[LOCATIONS.field(key)].items())
    creation = Creation(value.hlc, incarnation_site(dot[0]), key[:12])
    return [
        collisions.displace(dataclasses.replace(before, creation=creation))
    ]
