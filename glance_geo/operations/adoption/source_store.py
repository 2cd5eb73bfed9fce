# SPDX-License-Identifier: Apache-2.0
"""Finds images in the Glance store that is being adopted (the "old store").

Also defines the per-image results that copying and cleanup report.
"""

import dataclasses
import enum
import json
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, Protocol

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.location import GeoLocation
from glance_geo.core.images.site_local_stores import is_superseded
from glance_geo.core.interfaces.progress import ProgressReporter
from glance_geo.core.records import image_fields
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls import location_scope
from glance_geo.db.records.record_store import RecordStore


class AdoptionState(enum.StrEnum):
    """The result of migrating one image from an old store to the geo store.

    The successful results are ``COPIED``, ``PRESENT`` (already in the geo
    store), ``DELETED`` (the old copy or the image was deleted) and ``PLANNED``
    (dry run). ``MISSING`` and ``DAMAGED`` describe the old copy. ``KEPT``
    means that the old copy could not be deleted. See
    ``doc/source/adopting.rst`` for details.
    """

    COPIED = 'copied'
    PRESENT = 'present'
    DELETED = 'deleted'
    PLANNED = 'planned'
    DEACTIVATED = 'deactivated'
    MISSING = 'missing'
    DAMAGED = 'damaged'
    FAILED = 'failed'
    KEPT = 'kept'


_SUCCESS_STATES = (
    AdoptionState.COPIED,
    AdoptionState.PRESENT,
    AdoptionState.DELETED,
    AdoptionState.PLANNED,
)


@dataclasses.dataclass(frozen=True)
class Outcome:
    """The result of migrating one image to the geo store.

    Each instance is a row in the report of ``glance-geo store adopt``.

    :ivar image: image ID
    :ivar size: image size in bytes; 0 if unknown
    :ivar detail: the reason for the state, and what the operator should do
    """

    image: str
    name: str | None
    size: int
    state: AdoptionState
    detail: str = ''

    @property
    def is_problem(self) -> bool:
        """Whether the image needs an operator's attention."""
        return self.state not in _SUCCESS_STATES


class NotAdopted(Exception):
    """One image could not be migrated from an old store to the geo store.

    The exception is always caught within ``operations``, and the migration
    continues with the next image. It is not a ``GeoError``, because those must
    be reconstructible from a class name and a message alone.

    :param state: the result to report for the image
    :param reason: the explanation for the operator
    """

    def __init__(self, state: AdoptionState, reason: str):
        super().__init__(reason)
        self.state = state


class OldStore(Protocol):
    """The existing Glance store from which images are migrated to the geo
    store.

    :ivar name: the store's name in Glance's ``enabled_backends`` option
    """

    name: str

    def may_have(self, url: str, store: str | None) -> bool:
        """Return True if an image location may belong to this Glance store.

        The result is False only if the location belongs to another store of
        this site.

        :param url: URL of the image location
        :param store: store name in the location's metadata, if any
        """

    def read(self, url: str) -> Iterator[bytes]:
        """Yield the image data at a location URL, in blocks.

        :raises NotAdopted: the data is missing or cannot be read
        """

    def delete(self, url: str) -> None:
        """Delete the image data at a location URL. Safe to call again.

        :raises StoreUnusable: the store failed to delete the data
        """


class OldCopy(NamedTuple):
    """The location of an image in the Glance store that is being migrated.

    :ivar image: image ID
    :ivar size: image size in bytes; 0 if unknown
    :ivar field: the field of the image's record that stores this location
    """

    image: str
    name: str | None
    size: int
    field: str
    url: str

    def outcome(self, state: AdoptionState, detail: str = '') -> Outcome:
        """Return this image's row for the report of a store migration.

        :param detail: the reason for the state, and what the operator should
            do
        """
        return Outcome(self.image, self.name, self.size, state, detail)


def columns(record: Record) -> dict[str, Any]:
    """Return an image's Glance attributes, such as status, size and hashes."""
    return dict(image_fields.image_columns(record.id, resolved_values(record)))


def has_data(record: Record | None) -> bool:
    """Return True if an image is completely uploaded and not deleted."""
    if record is None:
        return False
    image = columns(record)
    return not image['deleted'] and image['status'] in (
        'active',
        'deactivated',
    )


def geo_locations(record: Record | None) -> list[GeoLocation]:
    """Return an image's active locations in the geo store.

    The list is empty if the image is missing, deleted or not uploaded yet.
    """
    if record is None or not has_data(record):
        return []
    values = resolved_values(record)
    active = {
        values[field]['url']
        for field in location_scope.global_location_fields(values)
    }
    return [
        new for new in read_image_info(record).locations if new.uri in active
    ]


def _find_image_copies(
    record: Record, site: str, old: OldStore
) -> Iterator[OldCopy]:
    image = columns(record)
    for field, data in resolved_values(record).items():
        if not LOCATIONS.has(field) or data['site'] != site:
            continue
        # Include interrupted deletions, so that they are completed.
        is_being_deleted = data[
            'status'
        ] == 'pending_delete' and is_superseded(data)
        store = json.loads(data['metadata']).get('store')
        if (is_being_deleted or not data['removed']) and old.may_have(
            data['url'], store
        ):
            size = image['size'] or 0
            yield OldCopy(record.id, image['name'], size, field, data['url'])


def find(
    records: RecordStore, old: OldStore, images: Collection[str] = ()
) -> list[OldCopy]:
    """Return the image locations in the store being migrated, smallest first.

    :param images: IDs of the images to consider; empty for all images
    :raises ConfigurationInvalid: an ID does not match any image
    :raises RecordCorrupt, RecordTooNew: an image's record cannot be read
    """
    return sorted(
        (
            copy
            for record in _select_images(records, images)
            if has_data(record)
            for copy in _find_image_copies(record, records.site, old)
        ),
        key=lambda copy: (copy.size, copy.image),
    )


def _select_images(
    records: RecordStore, images: Collection[str]
) -> Iterable[Record]:
    if not images:
        yield from records.list_strict('image')
    for image in set(images):
        record = records.get('image', image)
        if record is None:
            raise errors.ConfigurationInvalid(
                f'site {records.site} has no image with the ID {image}; '
                '"glance-geo image list" shows the IDs'
            )
        yield record


Advance = Callable[[int], None]
"""A callback that receives the number of processed bytes of one image."""


def process_copies(
    copies: Sequence[OldCopy],
    work: Callable[[OldCopy, Advance], Outcome],
    label: str,
    progress: ProgressReporter,
) -> Iterator[Outcome]:
    """Run one step of a store migration on each image, and yield results.

    A failure of one image becomes its result. If the chunk store is full, all
    remaining images are reported as failed.

    :param copies: the images' locations in the old store, smallest image first
    :param work: processes one image; its second argument is a callback for the
        number of bytes processed so far
    :param label: name of the step in progress reports, which count bytes
    """
    total, done = sum(copy.size for copy in copies), 0
    for index, copy in enumerate(copies):

        def advance(
            part: int, before: int = done, size: int = copy.size
        ) -> None:
            progress(label, before + min(part, size), total)

        try:
            yield work(copy, advance)
        except NotAdopted as error:
            yield copy.outcome(error.state, str(error))
        except errors.RecordTooLarge as error:
            yield copy.outcome(AdoptionState.FAILED, str(error))
        except errors.StoreFull as error:
            # The remaining images are larger, so they would not fit either.
            reason = (
                f'{error}; free some disk space, and run the command again'
            )
            yield from (
                remaining.outcome(AdoptionState.FAILED, reason)
                for remaining in copies[index:]
            )
            break
        done += copy.size
    progress(label, total, total)
