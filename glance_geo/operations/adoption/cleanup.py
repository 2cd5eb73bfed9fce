# SPDX-License-Identifier: Apache-2.0
"""Deletes adopted images from the old store without risking their only copy.

Each image goes through four steps:

- The new copy is read completely from this node and verified.
- The old location is marked ``pending_delete``. This write fails unless the
  image still lists the new location.
- The data is deleted from the old store.
- The old location is marked ``deleted``.

After an interruption, the next run starts again at the first step.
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
    AdoptionState,
    Advance,
    NotAdopted,
    OldCopy,
    Outcome,
)

_References = dict[str, set[tuple[str, str]]]
"""Data in a site-local store -> (image ID, field) of each location of it."""


def _make_data_key(site: str, url: str) -> str:
    """Return a key that is equal for all locations that refer to the same
    data.

    Symbolic links are resolved, and one Ceph or Swift cluster may serve two
    sites.
    """
    scheme, _, path = url.partition('://')
    if scheme in ('file', 'filesystem'):
        return f'{site}:{os.path.realpath(path)}'
    return url


def _find_references(records: RecordStore) -> _References:
    """Return the locations that refer to each piece of site-local data.

    Deleted images that can still be restored are included.
    """
    references: _References = collections.defaultdict(set)
    for record in records.list_strict('image'):
        for field, data in resolved_values(record).items():
            if (
                LOCATIONS.has(field)
                and data['site']
                and data['status'] != 'deleted'
            ):
                references[_make_data_key(data['site'], data['url'])].add(
                    (record.id, field)
                )
    return references


@dataclasses.dataclass(frozen=True)
class OldCopyDeleter:
    """Deletes images from the old Glance store once the geo store has them.

    :ivar materialized_in: the Glance store in which this site keeps plain
        copies of images by default (``geo_materialize``); '' if there is none.
        Copies in that store are not deleted.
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
        """Delete images from the old Glance store after their migration.

        A copy is deleted only after the image has been verified in the geo
        store. One result is yielded for each copy. Safe to interrupt, to run
        again, and to run while glance-api is running.

        :param images: IDs of the images to process; empty for all images
        :param dry_run: only report which copies would be deleted
        :raises GeoError: the metadata backend or the geo store is unusable
        """
        return source_store.process_copies(
            source_store.find(self.records, self.old, images),
            functools.partial(
                self._delete, _find_references(self.records), dry_run
            ),
            'verify',
            progress,
        )

    def _delete(
        self,
        users: _References,
        dry_run: bool,
        copy: OldCopy,
        advance: Advance,
    ) -> Outcome:
        record, new = self._find_replacement(copy)
        if dry_run:
            return copy.outcome(AdoptionState.PLANNED)
        self._verify(record, copy, new, advance)
        self._set_status(copy, 'pending_delete', new)
        others = users[_make_data_key(self.records.site, copy.url)]
        others.discard((copy.image, copy.field))
        if not others:
            try:
                self.old.delete(copy.url)
            except errors.StoreUnusable as error:
                raise NotAdopted(
                    AdoptionState.FAILED,
                    f'{error}; the image is served from the geo store, and '
                    f'the next run tries again to delete the old copy',
                ) from error
        self._set_status(copy, 'deleted')
        return copy.outcome(
            AdoptionState.DELETED,
            f'the data is kept because image {min(others)[0]} also uses it'
            if others
            else '',
        )

    def _find_replacement(self, copy: OldCopy) -> tuple[Record, GeoLocation]:
        """Return the image's record and the geo location that replaces the
        copy.
        """
        record = self.records.get('image', copy.image)
        locations = source_store.geo_locations(record)
        if record is None or not locations:
            raise NotAdopted(
                AdoptionState.KEPT,
                'the image is not in the geo store; run the command without '
                '--delete-old first',
            )
        materialize_store = read_image_info(record).properties.get(
            'geo_materialize'
        )
        if self.old.name == (materialize_store or self.materialized_in):
            raise NotAdopted(
                AdoptionState.KEPT,
                "the old copy was not deleted, because the image's "
                'geo_materialize setting requires a copy in store '
                f'{self.old.name}',
            )
        return record, locations[0]

    def _verify(
        self, record: Record, copy: OldCopy, new: GeoLocation, advance: Advance
    ) -> None:
        """Verify the new copy, and repair it from the old copy if
        necessary.
        """
        expected = verification.get_recorded_digest(record)
        # If the old location is already removed, an earlier run compared both
        # copies.
        if (
            expected.value is None
            and not resolved_values(record)[copy.field]['removed']
        ):
            expected = verification.compute_digest(
                expected.algorithm, self.old.read(copy.url)
            )
        if self.geo.has_valid_copy(new, expected, advance):
            return
        self.geo.write(record, new.nonce, self.old.read(copy.url))
        if not self.geo.has_valid_copy(new, expected, advance):
            raise NotAdopted(
                AdoptionState.KEPT,
                'the copy in the geo store is damaged, or differs from the '
                'old one; run "glance-geo store check --read-data", and then '
                'this command again',
            )

    def _set_status(
        self,
        copy: OldCopy,
        status: str,
        required_location: GeoLocation | None = None,
    ) -> None:
        """Set the status of the old location.

        :param required_location: fail unless the image still lists this
            location at the moment of the write
        """

        def change(present: Any) -> Any:
            data = (
                resolved_values(present).get(copy.field) if present else None
            )
            if data is None or (
                required_location
                and required_location
                not in source_store.geo_locations(present)
            ):
                raise NotAdopted(
                    AdoptionState.KEPT,
                    'the image was modified during the operation; run the '
                    'command again',
                )
            superseded = site_local_stores.mark_superseded(
                data, status, now_us()
            )
            return acknowledge_deletion(present, {copy.field: superseded})

        self.records.update('image', copy.image, change)
