# SPDX-License-Identifier: Apache-2.0
"""Extracts from an image's record the facts that storage and replication need.

These are the image's locations and manifests, its state, and the properties
that control its placement.
"""

import dataclasses
from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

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


class ImageRecords(Protocol):
    """The part of a site's record store that this module reads."""

    @property
    def trash_since_us(self) -> int:
        """The cutoff of the trash, for ``trash.is_kept``."""

    def images_of(self, id: str) -> Sequence[Record]:
        """Return the images whose locations may refer to an image ID."""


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
    :ivar origin: the site that created the image
    :ivar deleters: the sites that may have deleted the image; empty unless it
        is in the trash
    :ivar released: locations in ``geo`` stores of a permanently deleted image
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
    origin: str | None = None
    deleters: frozenset[str] = frozenset()
    released: frozenset[location.GeoLocation] = frozenset()

    @property
    def trashed(self) -> bool:
        """Whether the image is in the trash. It is then neither ``ready`` nor
        ``deleted``: nodes keep and exchange its data, but users cannot see it.
        """
        return bool(self.deleters)

    @property
    def may_have_shards(self) -> bool:
        """Whether a stored assignment of shards applies to the image.

        In the trash it always does, because the deleting site may have changed
        the policy just before.
        """
        return (
            self.trashed or self.properties.get('geo_policy') == policy.SPREAD
        )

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
                    for image_location in (
                        *self.locations,
                        *self.files,
                        *self.released,
                    )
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
    record: Record, trash_since: int | None = None
) -> ImageInfo:
    """Read an image's locations, state and placement from its record.

    :param record: the image's metadata record
    :param trash_since: start of the trash retention period, in microseconds
        since the Unix epoch. An image that entered the trash later does not
        count as deleted, and keeps its locations. None ignores the trash.
    """
    values = resolved_values(record)
    deletion = values.get('deletion') or {}
    is_pending = deletion.get('status') == 'pending_delete'
    delayed = is_pending and not trash.is_purged(record)
    in_trash = trash_since is not None and trash.is_kept(record, trash_since)
    deleted = bool(deletion.get('deleted')) and not delayed and not in_trash
    receipt = trash.receipt_of(record) if in_trash else None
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
        _geo_locations(current),
        defaults.apply_default(default, properties),
        _files(current),
        _files(removed),
        tuple(
            own
            for own in (() if deleted else site_local_locations(values))
            # Glance frees the site-local stores of the deleting site at once.
            if not (receipt and own.site == receipt.site)
        ),
        any(
            not data['removed']
            and data['url'].startswith(('http://', 'https://'))
            for _, data in LOCATIONS.of(values)
        ),
        defaults.describe_origin(default, properties),
        record.extra.get(MOVED_FROM),
        record.creation.site if record.creation else values.get('home'),
        trash.deleters(record) if in_trash else frozenset(),
        _geo_locations(removed if deleted else ()),
    )


def read_stored_image(records: ImageRecords, record: Record) -> ImageInfo:
    """Read an image as the nodes that store it see it: a deleted image keeps
    its locations while it is in the trash.
    """
    is_deleted = trash.is_deleted(record)
    return read_image_info(
        record, records.trash_since_us if is_deleted else None
    )


def _geo_locations(
    locations: Iterable[location.Location],
) -> frozenset[location.GeoLocation]:
    return frozenset(
        image_location
        for image_location in locations
        if isinstance(image_location, location.GeoLocation)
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
    records: Iterable[Record], trash_since: int
) -> tuple[list[ImageInfo], bool]:
    """Describe the images that may use the data stored under one image ID.

    There can be several, because an image that is moved to a new ID after an
    ID collision keeps its data under the old ID.

    :param records: the image records whose locations may refer to the ID
    :param trash_since: start of the trash retention period, in microseconds
        since the Unix epoch; an image that entered the trash later does not
        count as deleted
    :returns: (the images, whether all of them are deleted). An ID without any
        record does not count as deleted, because the record may still arrive
        from another site.
    """
    images = [read_image_info(record, trash_since) for record in records]
    return images, bool(images) and all(
        image_info.deleted for image_info in images
    )


def users_of(
    records: ImageRecords, name: str, content: bytes | str
) -> list[ImageInfo]:
    """Return the images that use a manifest or a CID, including the trash.

    Active images are first, because an image that was restored from the trash
    shares its data with the deleted image.

    :param name: the image ID under which the data is stored
    :raises RecordCorrupt, RecordTooNew: a record cannot be decoded
    """
    images = (
        read_stored_image(records, record)
        for record in records.images_of(name)
    )
    return sorted(
        (
            image
            for image in images
            if content
            in (*image.manifests, *(file.cid for file in image.files))
        ),
        key=lambda image: not image.ready,
    )


def has_active_user(records: ImageRecords, image_info: ImageInfo) -> bool:
    """Return True if an active image uses the data of a deleted image."""
    contents: list[bytes | str] = [*image_info.manifests]
    contents += [file.cid for file in image_info.files]
    return any(
        user.ready
        for content in contents
        for user in users_of(records, image_info.location_image_id, content)
    )


def find_by_manifest(
    records: ImageRecords, name: str, manifest: bytes
) -> ImageInfo | None:
    """Return the first image of ``users_of``, or None if there is none."""
    return next(iter(users_of(records, name, manifest)), None)


def report_id(image: str, node: str) -> str:
    """Return the ID of one node's replica report.

    :param image: image ID
    :param node: name of the node
    """
    return f'{image}.{node}'
