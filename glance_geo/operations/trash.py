# SPDX-License-Identifier: Apache-2.0
"""Images whose deletion met a change that it had not seen: their bits stay
for a while, and each may be given back once."""

import dataclasses
import time
import uuid
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from glance_geo.core import errors
from glance_geo.core.images.bits import ImageBits, image_bits
from glance_geo.core.images.location import Location
from glance_geo.core.placement import defaults, policy
from glance_geo.core.records import clock, image_fields, resolution
from glance_geo.core.records.families import PROPERTIES
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import shown
from glance_geo.db.records.record_store import RecordStore

if TYPE_CHECKING:
    from glance_geo.db.api import DataAPI

_DELETION_MS = 60_000
_DAY_SECONDS = 86_400

Keep = Callable[[ImageBits, str], Location]
"""Keeps an image's bits for another image too, and returns its location."""


@dataclasses.dataclass(frozen=True)
class Trashed:
    """An image that can be given back.

    :ivar size: in bytes
    :ivar goes_at: when it goes for good, in seconds since 1970
    """

    id: str
    name: str | None
    owner: str | None
    size: int | None
    goes_at: float


def _goes_at(record: Record, days: float) -> float | None:
    """Return when an image goes for good; None: it is not in the trash."""
    deleted_us = resolution.overtaken(record)
    if deleted_us is None:
        return None
    due = deleted_us / 1e6 + days * _DAY_SECONDS
    return due if due > time.time() else None


def trashed(records: RecordStore, days: float) -> Iterator[Trashed]:
    """Yield the images that can be given back.

    :param days: for which they stay
    """
    for record in records.walk('image.deleted'):
        due = _goes_at(record, days)
        if due is not None:
            values = shown(record)
            yield Trashed(
                record.id,
                values.get('name'),
                values.get('owner'),
                (values.get('data') or {}).get('size'),
                due,
            )


def restore(
    data_api: 'DataAPI', image: str, days: float, keep: Keep
) -> Record:
    """Create a deleted image anew, private and of the same owner.

    :param days: for which it stays in the trash
    :returns: the new one, which has another id
    :raises ConfigurationInvalid: it is not in the trash, has no bits in a
        store of ours, or was given back before
    """
    record = data_api.records.get('image', image)
    if record is None or _goes_at(record, days) is None:
        raise errors.ConfigurationInvalid(
            f'no image {image} is in the trash; "trash list" shows those that '
            f'are'
        )
    bits = image_bits(record, (resolution.overtaken(record) or 0) - 1)
    if not bits.manifests and not bits.files:
        raise errors.ConfigurationInvalid(
            f'image {image} has no bits in a store of ours'
        )
    fresh = _fresh_id(data_api.records, record)
    # The reference comes before the record, or a collection in between could
    # free the bits.
    issued = keep(bits, fresh)
    _create(data_api, record, fresh, issued)
    made = data_api.records.get('image', fresh)
    assert made is not None
    return made


def _fresh_id(records: RecordStore, record: Record) -> str:
    """Return the id that an image gets: one for each of its deletions, so
    that it is given back once."""
    fresh = str(
        uuid.uuid5(
            uuid.NAMESPACE_OID, f'{record.id} {resolution.overtaken(record)}'
        )
    )
    if records.get('image', fresh) is not None:
        raise errors.ConfigurationInvalid(
            f'image {record.id} was given back already, as {fresh}'
        )
    return fresh


def _create(
    data_api: 'DataAPI', record: Record, fresh: str, issued: Location
) -> None:
    from glance.context import RequestContext

    values = shown(record)
    columns = image_fields.image_columns(record.id, values)
    context = RequestContext(is_admin=True, overwrite=False)
    calls: Any = data_api
    calls.image_create(
        context,
        {
            **{
                name: columns[name]
                for name in (*image_fields.PLAIN, *image_fields.DATA)
            },
            'id': fresh,
            'status': 'active',
            'visibility': 'private',
            'protected': False,
            'properties': _properties(data_api.records, record),
            'locations': [
                {
                    'url': issued.uri,
                    'metadata': {'store': issued.store},
                    'status': 'active',
                }
            ],
        },
    )
    calls.image_tag_set_all(context, fresh, image_fields.tags(values))


def _properties(records: RecordStore, record: Record) -> dict[str, str]:
    """Return an image's properties as they were before its deletion: Glance
    takes them away just before the image."""
    since_ms = (resolution.overtaken(record) or 0) / 1000 - _DELETION_MS
    found = {}
    for name, siblings in PROPERTIES.of(record.fields):
        last = max(siblings.values(), key=lambda sibling: sibling.hlc)
        if last.data['value'] is not None and (
            not last.data['removed']
            or clock.milliseconds(last.hlc) >= since_ms
        ):
            found[name] = last.data['value']
    # Another site may have other defaults, or none.
    found = {**defaults.applied(shown(record).get(defaults.FIELD), found)}
    if found.get('geo_sites'):
        # Sites that have left since are dropped: Glance refuses users their
        # names.
        known = {
            site.id
            for site in records.list('site')
            if not shown(site).get('retired')
        }
        found['geo_sites'] = ','.join(
            site
            for site in policy.parse_list(found['geo_sites'])
            if site in known
        )
    return found
