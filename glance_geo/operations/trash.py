# SPDX-License-Identifier: Apache-2.0
"""Images whose deletion met a change that it had not seen: their bits stay
for a while, and each may be given back once."""

import dataclasses
import time
import uuid
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from glance_geo.core import errors, replicas
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.replica_reports import is_complete_replica
from glance_geo.core.placement import defaults, policy
from glance_geo.core.records import clock, image_fields, resolution
from glance_geo.core.records.collisions import MOVED_FROM
from glance_geo.core.records.families import LOCATIONS, PROPERTIES
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership

if TYPE_CHECKING:
    from glance_geo.db.api import DataAPI

_DELETION_MS = 60_000
_DAY_SECONDS = 86_400

IsLocal = Callable[[ImageInfo], bool]
"""Returns True if this node has all data of an image."""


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
    deleted_us = resolution.conflicting_deletion_time(record)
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
            values = resolved_values(record)
            yield Trashed(
                record.id,
                values.get('name'),
                values.get('owner'),
                (values.get('data') or {}).get('size'),
                due,
            )


def restore(
    data_api: 'DataAPI', image: str, days: float, is_local: IsLocal
) -> Record:
    """Create a private copy of a deleted image, with a new id.

    The new image lists the locations of the deleted one, and its record names
    the id for which they were issued (``moved_from``). Every node that has the
    data therefore keeps it for the new image, without further action.

    :param days: how long images stay in the trash
    :param is_local: checks this node, whose agent may not have reported yet
    :returns: the record of the new image
    :raises ConfigurationInvalid: the image is not in the trash, no site has
        its data, or it was restored before
    """
    from glance.context import RequestContext

    records = data_api.records
    record = records.get('image', image)
    if record is None or _goes_at(record, days) is None:
        raise errors.ConfigurationInvalid(
            f'no image {image} is in the trash; "trash list" shows those that '
            f'are'
        )
    bits = read_image_info(
        record, (resolution.conflicting_deletion_time(record) or 0) - 1
    )
    if not bits.manifests and not bits.files:
        raise errors.ConfigurationInvalid(
            f'image {image} has no bits in a store of ours'
        )
    fresh = _fresh_id(records, record)
    origin, bits, home = _choose_source(records, bits, is_local)
    fields = _restored_fields(records, record, bits, home)
    administrator = RequestContext(is_admin=True, overwrite=False)
    fields |= data_api.placement.derive_changes(
        administrator, fresh, {}, fields
    )
    return records.create(
        'image',
        fresh,
        lambda present: fields if present is None else None,
        {MOVED_FROM: origin},
    )


def _choose_source(
    records: RecordStore, bits: ImageInfo, is_local: IsLocal
) -> tuple[str, ImageInfo, str]:
    """Choose the locations to restore, and the home of the new image.

    A record can name only one earlier id, so all chosen locations were issued
    for the same id.

    :returns: that id, the image with only those locations, and the home site
    :raises ConfigurationInvalid: no site is known to have the data
    """
    for origin in sorted(
        {each.image for each in (*bits.locations, *bits.files)}
    ):
        chosen = dataclasses.replace(
            bits,
            locations=frozenset(
                each for each in bits.locations if each.image == origin
            ),
            files=frozenset(
                each for each in bits.files if each.image == origin
            ),
        )
        home = records.site if is_local(chosen) else _holder(records, chosen)
        if home is not None:
            return origin, chosen, home
    raise errors.ConfigurationInvalid(
        f'image {bits.image} can not be restored: no site reports a complete '
        f'replica of its data. If a disconnected or drained site has one, '
        f'restore the image there'
    )


def _holder(records: RecordStore, bits: ImageInfo) -> str | None:
    """Return a site that reports an image's data; this site if it does."""
    # A drained site may have been switched off since its last report.
    sites = [
        site
        for site in records.list('site')
        if not membership.retired(site) and not membership.leaving(site)
    ]
    reports = [
        told.report
        for told in replicas.read_reports(
            records, bits, membership.nodes_at(sites)
        )
    ]
    complete = {
        report['site'] for report in reports if is_complete_replica(report)
    }
    if complete:
        return min(complete, key=lambda site: (site != records.site, site))
    return (
        records.site
        if replicas.has_enough_shards(records, bits, reports)
        else None
    )


def _fresh_id(records: RecordStore, record: Record) -> str:
    """Return the id that an image gets: one for each of its deletions, so
    that it is given back once."""
    fresh = str(
        uuid.uuid5(
            uuid.NAMESPACE_OID,
            f'{record.id} {resolution.conflicting_deletion_time(record)}',
        )
    )
    if records.get('image', fresh) is not None:
        raise errors.ConfigurationInvalid(
            f'image {record.id} was given back already, as {fresh}'
        )
    return fresh


def _restored_fields(
    records: RecordStore, deleted: Record, bits: ImageInfo, home: str
) -> dict[str, Any]:
    """Return the fields of the image that replaces a deleted one."""
    values, now_us = resolved_values(deleted), time.time_ns() // 1000
    columns = image_fields.image_columns(deleted.id, values)
    fields = image_fields.image_changes(
        {},
        {
            **{
                name: columns[name]
                for name in (*image_fields.PLAIN, *image_fields.DATA)
            },
            'status': 'active',
            'visibility': 'private',
            'protected': False,
            'created_at': now_us,
            'updated_at': now_us,
        },
    )
    fields['home'] = home
    fields |= image_fields.property_changes(
        {}, _properties(records, deleted), records.site, False, ()
    )
    hlc = records.clock.next()
    fields |= image_fields.tag_changes({}, image_fields.tags(values), hlc)
    uris = {location.uri for location in (*bits.locations, *bits.files)}
    for name, location in LOCATIONS.of(values):
        if location['url'] in uris:
            fields[LOCATIONS.field(name)] = {
                **location,
                'status': 'active',
                'removed': False,
                'deleted_at': None,
            }
    return fields


def _properties(records: RecordStore, record: Record) -> dict[str, str]:
    """Return an image's properties as they were before its deletion: Glance
    takes them away just before the image."""
    since_ms = (
        resolution.conflicting_deletion_time(record) or 0
    ) / 1000 - _DELETION_MS
    found = {}
    for name, siblings in PROPERTIES.of(record.fields):
        last = max(siblings.values(), key=lambda sibling: sibling.hlc)
        if last.data['value'] is not None and (
            not last.data['removed']
            or clock.milliseconds(last.hlc) >= since_ms
        ):
            found[name] = last.data['value']
    # Another site may have other defaults, or none.
    found = {
        **defaults.apply_default(
            resolved_values(record).get(defaults.FIELD), found
        )
    }
    if found.get('geo_sites'):
        # Sites that have left since are dropped: Glance refuses users their
        # names.
        known = {
            site.id
            for site in records.list('site')
            if not resolved_values(site).get('retired')
        }
        found['geo_sites'] = ','.join(
            site
            for site in policy.parse_list(found['geo_sites'])
            if site in known
        )
    return found
