# SPDX-License-Identifier: Apache-2.0
"""What records say of the store that is adopted, and what is reported."""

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


class State(enum.StrEnum):
    """What became of an image; doc/source/adopting.rst explains each."""

    COPIED = 'copied'
    PRESENT = 'present'
    DELETED = 'deleted'
    PLANNED = 'planned'
    DEACTIVATED = 'deactivated'
    MISSING = 'missing'
    DAMAGED = 'damaged'
    FAILED = 'failed'
    KEPT = 'kept'


_GOOD = State.COPIED, State.PRESENT, State.DELETED, State.PLANNED


@dataclasses.dataclass(frozen=True)
class Outcome:
    """One line of the report.

    :ivar size: in bytes; 0 if it is not known
    :ivar detail: why, and what to do
    """

    image: str
    name: str | None
    size: int
    state: State
    detail: str = ''

    @property
    def is_problem(self) -> bool:
        return self.state not in _GOOD


class NotAdopted(Exception):
    """One image stays as it is; the work on the others goes on.

    It never leaves an adoption, and is no ``GeoError``: those are made from a
    name and a text alone when they cross the wire.
    """

    def __init__(self, state: State, why: str):
        super().__init__(why)
        self.state = state


class OldStore(Protocol):
    """The store of Glance's that is adopted.

    :ivar name: as in ``enabled_backends``
    """

    name: str

    def may_have(self, url: str, store: str | None) -> bool:
        """Say whether a location is in no other store of the site.

        :param store: the one that the location's metadata names
        """

    def read(self, url: str) -> Iterator[bytes]:
        """Yield the bytes at a location; raises NotAdopted."""

    def delete(self, url: str) -> None:
        """Delete them; may be repeated; raises StoreUnusable."""


class OldCopy(NamedTuple):
    """An image's location in the old store.

    :ivar size: of the image, in bytes; 0 if it is not known
    :ivar field: of the image's record
    """

    image: str
    name: str | None
    size: int
    field: str
    url: str

    def outcome(self, state: State, detail: str = '') -> Outcome:
        return Outcome(self.image, self.name, self.size, state, detail)


def columns(record: Record) -> dict[str, Any]:
    """Return an image's status, size, hashes, and so on, as Glance has."""
    return dict(image_fields.image_columns(record.id, resolved_values(record)))


def has_data(record: Record | None) -> bool:
    """Say whether an image's upload is complete, and it is not deleted."""
    if record is None:
        return False
    image = columns(record)
    return not image['deleted'] and image['status'] in (
        'active',
        'deactivated',
    )


def geo_locations(record: Record | None) -> list[GeoLocation]:
    """Return the geo locations from which Glance serves an image."""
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


def _of_image(record: Record, site: str, old: OldStore) -> Iterator[OldCopy]:
    image = columns(record)
    for field, data in resolved_values(record).items():
        if not LOCATIONS.has(field) or data['site'] != site:
            continue
        # A deletion that was interrupted is to be finished.
        going = data['status'] == 'pending_delete' and is_superseded(data)
        store = json.loads(data['metadata']).get('store')
        if (going or not data['removed']) and old.may_have(data['url'], store):
            size = image['size'] or 0
            yield OldCopy(record.id, image['name'], size, field, data['url'])


def find(
    records: RecordStore, old: OldStore, images: Collection[str] = ()
) -> list[OldCopy]:
    """Return the copies in the old store, the smallest first.

    :param images: the ids of those to look at; none: all
    :raises ConfigurationInvalid: an id is that of no image
    :raises RecordCorrupt, RecordTooNew: an image's record can't be read
    """
    return sorted(
        (
            copy
            for record in _chosen(records, images)
            if has_data(record)
            for copy in _of_image(record, records.site, old)
        ),
        key=lambda copy: (copy.size, copy.image),
    )


def _chosen(records: RecordStore, images: Collection[str]) -> Iterable[Record]:
    if not images:
        yield from records.list_strict('image')
    for image in set(images):
        record = records.get('image', image)
        if record is None:
            raise errors.ConfigurationInvalid(
                f'site {records.site} knows no image with the id {image}; '
                f'"glance-geo image list" shows the ids'
            )
        yield record


Advance = Callable[[int], None]
"""Is told how many bytes of an image are done."""


def work_through(
    copies: Sequence[OldCopy],
    work: Callable[[OldCopy, Advance], Outcome],
    what: str,
    progress: ProgressReporter,
) -> Iterator[Outcome]:
    """Yield the outcome of some work on each copy; progress is in bytes."""
    total, done = sum(copy.size for copy in copies), 0
    for place, copy in enumerate(copies):

        def advance(
            part: int, before: int = done, size: int = copy.size
        ) -> None:
            progress(what, before + min(part, size), total)

        try:
            yield work(copy, advance)
        except NotAdopted as error:
            yield copy.outcome(error.state, str(error))
        except errors.RecordTooLarge as error:
            yield copy.outcome(State.FAILED, str(error))
        except errors.StoreFull as error:
            # Those that follow are larger, and would fill the disk again.
            why = f'{error}; make room, and run the command again'
            yield from (
                each.outcome(State.FAILED, why) for each in copies[place:]
            )
            break
        done += copy.size
    progress(what, total, total)
