# SPDX-License-Identifier: Apache-2.0
"""Facts about an image's bits, read from records: pure functions.

Which manifests it lists, who may hold them, who does.
"""

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.core.images.site_local_stores import (
    SiteLocalLocation,
    own_locations,
)
from glance_geo.core.placement import defaults, policy, quota
from glance_geo.core.records import resolution
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.image_fields import present_properties
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import shown


@dataclasses.dataclass(frozen=True)
class ImageInfo:
    """An image as far as its bits are concerned.

    :ivar locations: its geo locations
    :ivar files: its ipfs locations
    :ivar properties: its own, and those of placement that it has by default
    :ivar removed: ipfs locations that somebody took from it
    :ivar served_outside: no site of ours has to have its bits
    :ivar own: its locations in stores that are one site's own
    :ivar ready: the image is active (or deactivated): its bits may be copied
    :ivar by_default: which of its placement is so, and by whose; None: none
    :ivar refused: why no other site has to have it, whatever its placement
        asks for; None: that counts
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
    own: tuple[SiteLocalLocation, ...] = ()
    served_outside: bool = False
    by_default: str | None = None
    refused: str | None = None

    @property
    def asks_for_copies(self) -> bool:
        """Whether sites are chosen for it: some copies, wherever they are, of
        all of it or of each chunk."""
        return (
            self.properties.get('geo_policy') in policy.PLANNED_POLICIES
            and not self.refused
        )

    @property
    def listed(self) -> frozenset[tuple[bytes, str]]:
        """(manifest, nonce) of each geo location."""
        return frozenset(
            (each.manifest, each.nonce) for each in self.locations
        )

    @property
    def names(self) -> frozenset[str]:
        """The image ids that its locations were issued for: another one
        than its own too, if it moved aside."""
        return frozenset(
            {
                self.image,
                *(each.image for each in (*self.locations, *self.files)),
            }
        )

    @property
    def read_as(self) -> str:
        """The id by which a reader has its geo locations, and asks for it."""
        return min(self.names - {self.image}, default=self.image)

    def is_of(self, holding: Mapping[str, Any]) -> bool:
        """Say whether a holding is of bits that the image lists."""
        return holding['image'] == self.image and (
            any(
                holding['manifest'] == each.manifest.hex()
                for each in self.locations
            )
            or any(
                holding.get('cid') == each.cid
                and holding.get('store') == each.store
                for each in self.files
            )
        )

    @property
    def manifests(self) -> list[bytes]:
        return sorted({each.manifest for each in self.locations})


_SECOND = 1_000_000
# Glance deletes an image's locations just before the image.
_DELETION_SECONDS = 60


def read_image_info(
    record: Record, trash_since: int | None = None
) -> ImageInfo:
    """Return the facts about an image's bits in its record.

    :param trash_since: keep what was deleted after this time (microseconds
        since 1970) and met a change that its deletion had not seen
    """
    values = shown(record)
    deletion = values.get('deletion') or {}
    delayed = deletion.get('status') == 'pending_delete'
    overtaken = resolution.overtaken(record)
    in_trash = (
        trash_since is not None
        and overtaken is not None
        and overtaken > trash_since
    )
    deleted = bool(deletion.get('deleted')) and not delayed and not in_trash
    kept: set[location.Location] = set()
    removed: set[location.Location] = set()
    for _, data in LOCATIONS.of(values):
        gone = deleted or (
            data['removed']
            and data['status'] != 'pending_delete'
            and not (
                in_trash
                and (data['deleted_at'] or 0)
                > (overtaken or 0) - _DELETION_SECONDS * _SECOND
            )
        )
        try:
            (removed if gone else kept).add(location.parse(data['url']))
        except errors.LocationInvalid:
            continue  # of another store
    data = values.get('data') or {}
    given, default = present_properties(values), values.get(defaults.FIELD)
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
            each for each in kept if isinstance(each, location.GeoLocation)
        ),
        defaults.apply_default(default, given),
        _files(kept),
        _files(removed),
        () if deleted else tuple(own_locations(values)),
        any(
            not data['removed']
            and data['url'].startswith(('http://', 'https://'))
            for _, data in LOCATIONS.of(values)
        ),
        defaults.describe_origin(default, given),
        values.get(quota.FIELD),
    )


def _files(
    found: Iterable[location.Location],
) -> frozenset[location.IPFSLocation]:
    return frozenset(
        each for each in found if isinstance(each, location.IPFSLocation)
    )


def chunk_project(bits: ImageInfo, site_wide: bool) -> str:
    """Return the project among whose chunks an image's are stored.

    '' for what all projects share: public images, or with ``site_wide`` all.
    """
    return '' if site_wide or bits.public else bits.owner or ''


def listed_under(images: Iterable[ImageInfo]) -> frozenset[tuple[bytes, str]]:
    """Return (manifest, nonce) of all locations of some images."""
    return frozenset(pair for bits in images for pair in bits.listed)


def bits_under_id(
    records: Iterable[Record], trash_since: int
) -> tuple[list[ImageInfo], bool]:
    """Return the images known under one id, and whether all are deleted.

    An id that metadata has never heard of counts as not deleted: metadata is
    older than the store then, and the record may come by a sync.

    :param trash_since: see ``image_bits``
    """
    found = [read_image_info(record, trash_since) for record in records]
    return found, bool(found) and all(bits.deleted for bits in found)


def with_manifest(
    records: Iterable[Record], manifest: bytes
) -> ImageInfo | None:
    """Return the image, among some, that lists a manifest.

    An active image is preferred: one that was restored from the trash shares
    its manifest with the deleted one until the scrubber has run.
    """
    listing = [
        bits
        for bits in map(read_image_info, records)
        if manifest in bits.manifests
    ]
    return max(listing, key=lambda bits: bits.ready, default=None)


def holding_id(image: str, node: str) -> str:
    return f'{image}.{node}'


def holdings(records: Iterable[Record]) -> list[dict[str, Any]]:
    """Return the live holdings of some holding records."""
    found = []
    for record in records:
        holding = shown(record).get('holding')
        if holding and holding['total']:
            found.append(holding)
    return found
