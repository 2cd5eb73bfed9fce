# SPDX-License-Identifier: Apache-2.0
"""Lists, restores and purges the images in the trash.

``core.records.trash`` decides which deleted images are in the trash. Their
data is kept for a limited time, and each can be restored once.
"""

import dataclasses
import uuid
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from glance_geo.core import decisions, errors
from glance_geo.core.images import aliases, restored
from glance_geo.core.images.image_info import ImageInfo, read_stored_image
from glance_geo.core.placement import defaults, policy
from glance_geo.core.records import authority, clock, trash
from glance_geo.core.records.collisions import MOVED_FROM
from glance_geo.core.records.families import LOCATIONS, SITE_PROPERTIES
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.site_properties import property_fields
from glance_geo.core.roles import Role
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.trashed_data import (
    DataFinder,
    find_data,
    remaining_sites,
)

if TYPE_CHECKING:
    from glance_geo.db.api import DataAPI

IsLocal = Callable[[ImageInfo], bool]
"""Returns True if this node has all data of an image."""


@dataclasses.dataclass(frozen=True)
class TrashedImage:
    """A deleted image that is in the trash.

    :ivar size: image size in bytes
    :ivar expires_at: expected end of the trash period, in seconds since 1970
    :ivar deleted_by: the site that deleted the image
    :ivar stored: bytes of the image that each site keeps
    :ivar is_restorable: all data was found, and the image was not restored yet
    """

    id: str
    name: str | None
    owner: str | None
    size: int | None
    expires_at: float
    home: str | None
    deleted_by: str
    stored: Mapping[str, int]
    is_restorable: bool


def may_manage(records: RecordStore, home: str | None) -> bool:
    """Return True if this site may restore or purge the images of a home."""
    return records.role is Role.CORE or home == records.site


def _require_trashed(
    records: RecordStore, image: str, record: Record | None
) -> Record:
    """Return an image's record if this site may restore or purge it."""
    if record is None or not trash.is_kept(record, records.trash_since_us):
        raise errors.ConfigurationInvalid(
            f'image {image} is not in the trash; "glance-geo trash list" '
            'shows the images that can be restored'
        )
    home = authority.origin_of(record)
    if not may_manage(records, home):
        raise errors.ConfigurationInvalid(
            f'the edge site {records.site} cannot restore or purge image '
            f'{image}. Use its origin, {home}, or a core site'
        )
    return record


def list_images(
    records: RecordStore, is_complete: bool = False
) -> Iterator[TrashedImage]:
    """Yield the images in the trash, even if no site reports their data.

    :param is_complete: raise ``BackendUnavailable`` rather than omit an image
    """
    members = [
        site for site in records.list('site') if not membership.retired(site)
    ]
    remaining = remaining_sites(records)
    for record in (
        records.list_complete('image')
        if is_complete
        else records.walk('image.deleted')
    ):
        image_info = read_stored_image(records, record)
        if image_info.trashed and (receipt := trash.receipt_of(record)):
            found = usable = find_data(records, image_info, members)
            if remaining != members:
                usable = find_data(records, image_info, remaining)
            yield TrashedImage(
                record.id,
                image_info.name,
                image_info.owner,
                image_info.size,
                (
                    records.now_us()
                    + receipt.observed_us
                    - records.trash_since_us
                )
                / 1e6,
                authority.origin_of(record),
                receipt.site,
                found.stored,
                bool(usable.sources) and not _restored_id(records, record)[1],
            )


def purges_everywhere(records: RecordStore) -> bool:
    """Return True if a purge at this site also applies to all other sites."""
    return records.role is Role.CORE or records.replicates


def purge(records: RecordStore, image: str) -> None:
    """Remove an image from the trash, so that the agents free its data.

    An edge site frees only its own replica.

    :raises ConfigurationInvalid: the image is not in the trash, or this site
        is neither its origin nor a core site
    """

    def change(present: Record | None) -> dict[str, Any]:
        _require_trashed(records, image, present)
        return {authority.PURGED: True}

    if purges_everywhere(records):
        records.update('image', image, change, is_limited=False)
        return
    record = _require_trashed(records, image, records.get('image', image))
    records.gc.purge_from_trash(record.key)
    # The agents of this site notice only writes.
    records.update('image', image, lambda present: {}, is_limited=False)


def restore(
    data_api: 'DataAPI',
    image: str,
    is_local: IsLocal,
    find: DataFinder = find_data,
) -> Record:
    """Restore an image from the trash as a private image with a new ID.

    The new image has no members, and keeps all other access limits.

    No data is copied. The new image takes over the locations of the deleted
    image, and its record names the ID for which they were issued
    (``moved_from``). Every node that has the data therefore keeps it for the
    new image.

    :param image: ID of the deleted image
    :param is_local: returns True if this node has all data of an image; needed
        because the node's agent may not have reported the replica yet
    :param find: finds the data at other nodes
    :returns: the record of the new image
    :raises ConfigurationInvalid: the image is not in the trash, no site has
        its data, it was restored before, or this site is neither its origin
        nor a core site
    """
    from glance.context import RequestContext

    records = data_api.records
    record = _require_trashed(records, image, records.get('image', image))
    image_info = read_stored_image(records, record)
    if not image_info.manifests and not image_info.files:
        raise errors.ConfigurationInvalid(
            f'image {image} cannot be restored: it has no data in a geo or '
            'IPFS store'
        )
    new_id, is_restored = _restored_id(records, record)
    if is_restored:
        raise errors.ConfigurationInvalid(
            f'image {image} was already restored as {new_id}'
        )
    origin, image_info, home = _choose_source(
        records, image_info, is_local, find
    )
    fields = restored.copy_fields(
        record,
        new_id,
        _properties(records, record),
        home,
        records.now_us(),
        records.clock.next(),
    )
    fields |= {'visibility': 'private', **_locations(record, image_info)}
    administrator = RequestContext(is_admin=True, overwrite=False)
    fields |= data_api.placement.derive_changes(
        administrator, new_id, {}, fields
    )
    return records.create(
        'image',
        new_id,
        lambda present: fields if present is None else None,
        {MOVED_FROM: origin},
    )


def _choose_source(
    records: RecordStore,
    image_info: ImageInfo,
    is_local: IsLocal,
    find: DataFinder,
) -> tuple[str, ImageInfo, str]:
    """Choose the locations to restore, and the home of the new image.

    A record can name only one earlier id, so all chosen locations were issued
    for the same id.

    :returns: that id, the image with only those locations, and the home site
    :raises ConfigurationInvalid: no site is known to have the data
    """
    for origin in sorted(
        {
            location.image
            for location in (*image_info.locations, *image_info.files)
        }
    ):
        candidate = dataclasses.replace(
            image_info,
            locations=frozenset(
                location
                for location in image_info.locations
                if location.image == origin
            ),
            files=frozenset(
                location
                for location in image_info.files
                if location.image == origin
            ),
        )
        if is_local(candidate):
            return origin, candidate, records.site
        if sources := find(
            records, candidate, remaining_sites(records)
        ).sources:
            # The home never evicts, so prefer a site that has not deleted it.
            home = min(
                sources,
                key=lambda site: (
                    site != records.site,
                    site in candidate.deleters,
                    site,
                ),
            )
            return origin, candidate, home
    raise errors.ConfigurationInvalid(
        f'image {image_info.image} cannot be restored: no reachable site has '
        'a complete replica of its data, and shards are missing too. If a '
        'disconnected or drained site has the data, reconnect that site or '
        'cancel its drain. The local agent must be running'
    )


def _restored_id(records: RecordStore, record: Record) -> tuple[str, bool]:
    """Return the ID for the restored image, and whether that image exists.

    The ID is derived from the deletion, so that an image is restored only
    once. Anybody can create an image with that ID, so the next ID is derived
    unless the image has taken over the data.
    """
    names = read_stored_image(records, record).names
    id = f'{record.id} {trash.claimed_time(record)}'
    while True:
        id = str(uuid.uuid5(uuid.NAMESPACE_OID, id))
        other = next(records.states([f'image/{id}']), None)
        if not isinstance(other, Record) or other.is_marker:
            return id, other is not None
        if other.extra.get(MOVED_FROM) in names and (
            aliases.contents(other) & aliases.contents(record)
        ):
            return id, True


def _locations(deleted: Record, image_info: ImageInfo) -> dict[str, Any]:
    """Return the location fields that the restored image takes over."""
    uris = {
        location.uri for location in (*image_info.locations, *image_info.files)
    }
    active = {'status': 'active', 'removed': False, 'deleted_at': None}
    return {
        LOCATIONS.field(key): {**location, **active}
        for key, location in LOCATIONS.of(resolved_values(deleted))
        if location['url'] in uris
    }


def _properties(records: RecordStore, record: Record) -> dict[str, str]:
    """Return an image's properties as they were before its deletion.

    Glance removes the properties just before it deletes the image, except for
    the placement properties.
    """
    since_ms = trash.removal_time(record) / 1000
    values, properties = resolved_values(record), {}
    for field, name, data in property_fields(values, records.site):
        if SITE_PROPERTIES.has(field):
            continue
        last = max(sibling.hlc for sibling in record.fields[field].values())
        is_recent = clock.milliseconds(last) >= since_ms
        if data['value'] is not None and (
            not data['removed']
            or (is_recent and name not in policy.PROPERTIES)
        ):
            properties[name] = data['value']
    # Another site may have other defaults, or none.
    return restored.drop_former_sites(
        defaults.apply_default(values.get(defaults.FIELD), properties),
        decisions.member_zones(records.list('site')),
    )
