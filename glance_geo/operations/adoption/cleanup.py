# SPDX-License-Identifier: Apache-2.0
"""Deletes old copies, and never an image's only one.

For each image, in this order: the new copy is read whole from this node and
verified; the old location becomes ``pending_delete``, in a write that fails
unless the new one is still listed; the old bits are deleted; the location
becomes ``deleted``. After a kill, the next run begins at the first step.
"""

import collections
import dataclasses
import functools
import os
from collections.abc import Collection, Iterator
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images import site_local_stores
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.location import GeoLocation
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import (
    acknowledge_deletion,
    resolved_values,
)
from glance_geo.db.calls.base import now_us
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations.adoption import source_store, verification
from glance_geo.operations.adoption.source_store import (
    Advance,
    NotAdopted,
    OldCopy,
    Outcome,
    State,
)

_Users = dict[str, set[tuple[str, str]]]
"""Bits in sites' own stores -> (image, field) of the locations of them."""


def _identity(site: str, url: str) -> str:
    """Return what is equal for all locations of the same bits.

    Files may be linked to each other; a Ceph or a Swift may serve two sites.
    """
    scheme, _, path = url.partition('://')
    if scheme in ('file', 'filesystem'):
        return f'{site}:{os.path.realpath(path)}'
    return url


def _users(records: RecordStore) -> _Users:
    """Return who needs which bits: also images that may be restored."""
    found: _Users = collections.defaultdict(set)
    for record in records.list_strict('image'):
        for field, data in resolved_values(record).items():
            if (
                LOCATIONS.has(field)
                and data['site']
                and data['status'] != 'deleted'
            ):
                found[_identity(data['site'], data['url'])].add(
                    (record.id, field)
                )
    return found


@dataclasses.dataclass(frozen=True)
class Deleter:
    """Deletes the old copies of images that are in the geo store.

    :ivar materialized_in: the site's ``geo_materialize``; '': none
    """

    records: RecordStore
    old: source_store.OldStore
    geo: verification.GeoStore
    materialized_in: str = ''

    def run(
        self,
        images: Collection[str] = (),
        dry_run: bool = False,
        progress: ProgressReporter = ignore_progress,
    ) -> Iterator[Outcome]:
        """Delete old copies, and yield what became of each.

        May be killed and repeated, and may run beside glance-api.

        :param images: their ids; none: all
        :raises GeoError: metadata or the geo store fails for all images
        """
        return source_store.work_through(
            source_store.find(self.records, self.old, images),
            functools.partial(self._delete, _users(self.records), dry_run),
            'verify',
            progress,
        )

    def _delete(
        self, users: _Users, dry_run: bool, copy: OldCopy, advance: Advance
    ) -> Outcome:
        record, new = self._successor(copy)
        if dry_run:
            return copy.outcome(State.PLANNED)
        self._prove(record, copy, new, advance)
        self._mark(copy, 'pending_delete', new)
        others = users[_identity(self.records.site, copy.url)]
        others.discard((copy.image, copy.field))
        if not others:
            try:
                self.old.delete(copy.url)
            except errors.StoreUnusable as error:
                raise NotAdopted(
                    State.FAILED,
                    f'{error}; the image is served from the geo store, and '
                    f'the next run tries again to delete the old copy',
                ) from error
        self._mark(copy, 'deleted')
        return copy.outcome(
            State.DELETED,
            f'the data stays for image {min(others)[0]}' if others else '',
        )

    def _successor(self, copy: OldCopy) -> tuple[Record, GeoLocation]:
        """Return an image, and the location that replaces the old one."""
        record = self.records.get('image', copy.image)
        found = source_store.geo_locations(record)
        if record is None or not found:
            raise NotAdopted(
                State.KEPT,
                'the image is not in the geo store; run the command without '
                '--delete-old first',
            )
        asked = read_image_info(record).properties.get('geo_materialize')
        if self.old.name == (asked or self.materialized_in):
            raise NotAdopted(
                State.KEPT,
                f'geo_materialize asks for a copy in store {self.old.name}',
            )
        return record, found[0]

    def _prove(
        self, record: Record, copy: OldCopy, new: GeoLocation, advance: Advance
    ) -> None:
        """Verify the new copy; repair it from the old one if need be."""
        wanted = verification.recorded(record)
        # A location that is removed was compared by an earlier run.
        if (
            wanted.value is None
            and not resolved_values(record)[copy.field]['removed']
        ):
            wanted = verification.computed(
                wanted.algorithm, self.old.read(copy.url)
            )
        if self.geo.holds(new, wanted, advance):
            return
        self.geo.write(record, new.nonce, self.old.read(copy.url))
        if not self.geo.holds(new, wanted, advance):
            raise NotAdopted(
                State.KEPT,
                'the copy in the geo store is damaged, or differs from the '
                'old one; run "glance-geo store check --read-data", and then '
                'this command again',
            )

    def _mark(
        self, copy: OldCopy, status: str, needs: GeoLocation | None = None
    ) -> None:
        """Give the old location a status.

        :param needs: what the image must list at the instant of the write
        """

        def change(present: Any) -> Any:
            data = (
                resolved_values(present).get(copy.field) if present else None
            )
            if data is None or (
                needs and needs not in source_store.geo_locations(present)
            ):
                raise NotAdopted(
                    State.KEPT,
                    'the image was changed meanwhile; run the command again',
                )
            gone = site_local_stores.mark_superseded(data, status, now_us())
            return acknowledge_deletion(present, {copy.field: gone})

        self.records.update('image', copy.image, change)
