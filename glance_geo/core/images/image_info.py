# SPDX-License-Identifier: Apache-2.0
"""Extracts from an image's record the facts that storage and replication need.

These are the image's locations and manifests, its state, and the properties
that control its placement.
"""

import dataclasses
from collections.abc import Iterable, Mapping

from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.core.images.site_local_stores import (
    SiteLocalLocation,
    site_local_locations,
)
from glance_geo.core.placement import defaults, policy
from glance_geo.core.records import trash
from glance_geo.core.records.collisions import MOVED_FROM
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.image_fields import present_properties
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values


@dataclasses.dataclass(frozen=True)
class ImageInfo:
    """The attributes of an image that storage and replication need.

    :ivar image: the image's ID
    :ivar home: the site that accepts the image's upload
    :ivar ready: the image is active or deactivated, so its data may be
        replicated
    :ivar locations: its locations in Glance stores of type ``geo``
    :ivar properties: its properties, including default placement properties
    :ivar files: its locations in Glance stores of type ``ipfs``
    :ivar removed: locations in ``ipfs`` stores that have been removed from the
        image
    :ivar site_local: its locations in stores that only one site can access,
        such as ``file`` or ``rbd``
    :ivar has_http_location: an HTTP server provides the data, so no site needs
        to store it
    :ivar default_origin: text that states which placement properties come from
        a default, and from which default; None if none do
    :ivar moved_from: the image's ID before a collision or a restore, or None
    """

    image: str
    name: str | None
    home: str | None
    size: int | None
    owner: str | None
    public: bool
    ready: bool
    deleted: bool
    locations: frozenset[location.GeoLocation]
    properties: Mapping[str, str]
    files: frozenset[location.IPFSLocation] = frozenset()
    removed: frozenset[location.IPFSLocation] = frozenset()
    site_local: tuple[SiteLocalLocation, ...] = ()
    has_http_location: bool = False
    default_origin: str | None = None
    moved_from: str | None = None

    @property
    def needs_replica_set(self) -> bool:
        """Whether sites must be selected for the image, because its policy
        specifies a number of replicas of the image or of each chunk.
        """
        return self.properties.get('geo_policy') in policy.PLANNED_POLICIES

    @property
    def listed(self) -> frozenset[tuple[bytes, str]]:
        """Identifies the stored data that the image's locations refer to.

        There is one pair for each location in a ``geo`` store: the hash of the
        manifest, and the nonce that distinguishes uploads of the same data.
        """
        return frozenset(
            (image_location.manifest, image_location.nonce)
            for image_location in self.locations
        )

    @property
    def names(self) -> frozenset[str]:
        """All image IDs under which the image's data may be stored.

        These are the image's own ID and the IDs in its location URIs. They
        differ if the image was moved to a new ID after an ID collision.
        """
        return frozenset(
            {
                self.image,
                *(
                    image_location.image
                    for image_location in (*self.locations, *self.files)
                ),
            }
        )

    @property
    def location_image_id(self) -> str:
        """The image ID under which readers request the image's data.

        This is the ID in the image's location URIs. It differs from the
        image's own ID only if the image was moved to a new ID after an ID
        collision.
        """
        return min(self.names - {self.image}, default=self.image)

    @property
    def manifests(self) -> list[bytes]:
        """The hashes of the image's manifests, sorted and without duplicates.

        Each of the image's locations in a ``geo`` store refers to one
        manifest.
        """
        return sorted(
            {image_location.manifest for image_location in self.locations}
        )


def read_image_info(
    record: Record, trash_since: int | None = None, site: str | None = None
) -> ImageInfo:
    """Read an image's locations, state and placement from its record.

    :param record: the image's metadata record
    :param trash_since: start of the trash retention period, in microseconds
        since the Unix epoch. An image that entered the trash later does not
        count as deleted, and keeps its locations. None ignores the trash.
    :param site: consider only the trash of this site
    """
    values = resolved_values(record)
    deletion = values.get('deletion') or {}
    is_pending = deletion.get('status') == 'pending_delete'
    delayed = is_pending and not trash.is_purged(record)
    in_trash = trash_since is not None and trash.is_kept(
        record, trash_since, site
    )
    deleted = bool(deletion.get('deleted')) and not delayed and not in_trash
    current: set[location.Location] = set()
    removed: set[location.Location] = set()
    for _, data in LOCATIONS.of(values):
        is_removed = deleted or (
            data['removed']
            and data['status'] != 'pending_delete'
            and not (
                in_trash
                and (data.get('deleted_at') or 0) > trash.removal_time(record)
            )
        )
        try:
            (removed if is_removed else current).add(
                location.parse(data['url'])
            )
        except errors.LocationInvalid:
            continue  # belongs to another kind of store
    data = values.get('data') or {}
    properties, default = (
        present_properties(values),
        values.get(defaults.FIELD),
    )
    return ImageInfo(
        record.id,
        values.get('name'),
        values.get('home'),
        data.get('size'),
        values.get('owner'),
        values.get('visibility') == 'public',
        data.get('status') == 'active' and not deletion.get('deleted'),
        deleted,
        frozenset(
            image_location
            for image_location in current
            if isinstance(image_location, location.GeoLocation)
        ),
        defaults.apply_default(default, properties),
        _files(current),
        _files(removed),
        () if deleted else tuple(site_local_locations(values)),
        any(
            not data['removed']
            and data['url'].startswith(('http://', 'https://'))
            for _, data in LOCATIONS.of(values)
        ),
        defaults.describe_origin(default, properties),
        record.extra.get(MOVED_FROM),
    )


def _files(
    locations: Iterable[location.Location],
) -> frozenset[location.IPFSLocation]:
    return frozenset(
        image_location
        for image_location in locations
        if isinstance(image_location, location.IPFSLocation)
    )


def chunk_project(image_info: ImageInfo, site_wide: bool) -> str:
    """Return the project within which an image's chunks are deduplicated.

    :param site_wide: deduplicate across all projects of the site
    :returns: the ID of the project that owns the image, or '' (meaning all
        projects) if the image is public or ``site_wide`` is set
    """
    return '' if site_wide or image_info.public else image_info.owner or ''


def listed_locations(
    images: Iterable[ImageInfo],
) -> frozenset[tuple[bytes, str]]:
    """Identify the stored data that some images' locations refer to.

    :returns: one pair for each location in a ``geo`` store: the hash of the
        manifest, and the nonce that distinguishes uploads of the same data
    """
    return frozenset(
        pair for image_info in images for pair in image_info.listed
    )


def read_images_under_id(
    records: Iterable[Record], trash_since: int, site: str
) -> tuple[list[ImageInfo], bool]:
    """Describe the images that may use the data stored under one image ID.

    There can be several, because an image that is moved to a new ID after an
    ID collision keeps its data under the old ID.

    :param records: the image records whose locations may refer to the ID
    :param trash_since: start of the trash retention period, in microseconds
        since the Unix epoch; an image that entered the trash later does not
        count as deleted
    :param site: the site that stores the data
    :returns: (the images, whether all of them are deleted). An ID without any
        record does not count as deleted, because the record may still arrive
        from another site.
    """
    images = [read_image_info(record, trash_since, site) for record in records]
    return images, bool(images) and all(
        image_info.deleted for image_info in images
    )


def find_by_manifest(
    records: Iterable[Record], manifest: bytes
) -> ImageInfo | None:
    """Return the ``ImageInfo`` of the image among ``records`` that uses a
    manifest, or None.

    An active image is preferred, because an image that was restored from the
    trash shares its manifest with the deleted image until Glance's scrubber
    has run.
    """
    listing = [
        image_info
        for image_info in map(read_image_info, records)
        if manifest in image_info.manifests
    ]
    return max(listing, key=lambda image_info: image_info.ready, default=None)


def other_users(
    records: Iterable[Record], image: str, content: bytes | str
) -> list[ImageInfo]:
    """Return the images other than ``image`` that use a manifest or a CID,
    including deleted images that may still be in the trash.
    """
    others = (
        read_image_info(record, trash_since=0)
        for record in records
        if record.id != image
    )
    return [
        other
        for other in others
        if content in (*other.manifests, *(file.cid for file in other.files))
    ]


def report_id(image: str, node: str) -> str:
    """Return the ID of the record that describes one node's replica.

    In this metadata record (the replica report), the node tells other sites
    how much of the image it stores.

    :param image: image ID
    :param node: name of the node
    """
    return f'{image}.{node}'
