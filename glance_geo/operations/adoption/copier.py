# SPDX-License-Identifier: Apache-2.0
"""Copies the metadata and image data of an existing Glance into glance_geo.

The source database and the source store are only read, never modified.
"""

import dataclasses
import hashlib
from collections.abc import Callable, Collection, Iterator
from typing import Any

from glance_geo.core import errors
from glance_geo.core.decisions import Placement
from glance_geo.core.images import location
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
    make_step_counter,
)
from glance_geo.core.placement import defaults
from glance_geo.core.records.families import LOCATIONS
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls.location_changes import LocationChanges
from glance_geo.db.calls.new_locations import skip_verification
from glance_geo.db.calls.placement import ImagePlacement
from glance_geo.db.migration.copy import MigrationSource, has_adopted_replica
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations.adoption import source_store, verification
from glance_geo.operations.adoption.source_store import (
    AdoptionState,
    Advance,
    NotAdopted,
    OldCopy,
    Outcome,
)


@dataclasses.dataclass(frozen=True)
class AdoptedRecords:
    """The result of copying the records of a Glance database to this site.

    :ivar created: number of records that did not exist at this site before
    :ivar differing: keys of the records that already existed with other
        content
    :ivar problems: one entry for each record that could not be copied
    """

    created: int
    differing: list[str]
    problems: list[Outcome]


def migrate(
    source: MigrationSource,
    records: RecordStore,
    progress: ProgressReporter = ignore_progress,
) -> AdoptedRecords:
    """Copy the records of a Glance database that this site does not have yet.

    Safe to run again. Unlike in ``metadata migrate``, a record that differs
    from the source is not an error, because users may have modified their
    images since the previous run.
    """
    total = source.count()
    created = source.copy_to(
        records, make_step_counter('metadata', total, progress)
    )
    keys = list(
        source.find_differences(
            records, make_step_counter('compare', total, progress)
        )
    )
    rejected = dict(source.unreadable)
    for record in records.states([k for k in keys if k.startswith('image/')]):
        if isinstance(record, Record) and (
            reason := _find_conflict(record, records.site)
        ):
            rejected[record.key] = reason
    return AdoptedRecords(
        created,
        [key for key in keys if key not in rejected],
        [
            Outcome(
                key.removeprefix('image/'),
                None,
                0,
                AdoptionState.FAILED,
                reason,
            )
            for key, reason in rejected.items()
        ],
    )


def _find_conflict(record: Record, site: str) -> str | None:
    """Return why an existing record blocks the adoption of an image with its
    ID.

    :returns: None if the record describes the image that is being adopted
    """
    values = resolved_values(record)
    # A deletion marker has no fields.
    owner = values.get('home') or (record.creation and record.creation.site)
    if owner in (None, site) or has_adopted_replica(record, site):
        return None
    state = (
        'has deleted an image with this ID, and IDs are never reused'
        if record.is_marker or values.get('deletion')
        else 'has an image with this ID and a different or missing hash'
    )
    return f'site {owner} {state}; upload the old copy under a new ID'


def _make_nonce(record: Record) -> str:
    """Return the nonce for an image's new geo location.

    The nonce is the same after an interruption, so a retry leaves no second
    reference behind. It changes if the location was added and later removed.
    """
    fields = sorted(filter(LOCATIONS.has, record.fields))
    return hashlib.sha256(' '.join(fields).encode()).hexdigest()[:16]


def _require_image(record: Record | None) -> Record:
    if record is None or not source_store.has_data(record):
        raise NotAdopted(
            AdoptionState.DELETED, 'the image was deleted during the operation'
        )
    return record


@dataclasses.dataclass(frozen=True)
class ImageCopier:
    """Copies images from an old Glance store into the geo store.

    Each image gains a geo location and keeps its old location.

    :ivar signing: returns the ID and the secret of the key that signs
        locations
    """

    records: RecordStore
    old: source_store.OldStore
    geo: verification.GeoStore
    signing: Callable[[], tuple[str, bytes]]
    placement: ImagePlacement

    def run(
        self,
        images: Collection[str] = (),
        deactivated: bool = False,
        dry_run: bool = False,
        progress: ProgressReporter = ignore_progress,
    ) -> Iterator[Outcome]:
        """Copy images into the geo store, and yield one result for each.

        Safe to interrupt, to run again, and to run while glance-api is
        running.

        :param images: IDs of the images to copy; empty for all images
        :param deactivated: also copy images that an administrator has
            deactivated
        :param dry_run: only report which images would be copied
        :raises GeoError: the metadata backend or the geo store is unusable
        """
        pending = []
        for copy in source_store.find(self.records, self.old, images):
            outcome = self._plan(copy, deactivated)
            if dry_run or outcome.state is not AdoptionState.PLANNED:
                yield outcome
            else:
                pending.append(copy)
        yield from source_store.process_copies(
            pending, self._copy, 'copy', progress
        )

    def _plan(self, copy: OldCopy, deactivated: bool) -> Outcome:
        record = self.records.get('image', copy.image)
        if record is None:
            return copy.outcome(AdoptionState.DELETED)
        image_info = read_image_info(record)
        if source_store.geo_locations(record) and (
            image_info.home == self.records.site
            or self.geo.is_complete(image_info)
        ):
            return copy.outcome(AdoptionState.PRESENT)
        try:
            Placement(self.records, image_info).check_upload(self.records.site)
        except errors.PlacementForbidden as error:
            return copy.outcome(AdoptionState.FAILED, str(error))
        status = source_store.columns(record)['status']
        if status == 'deactivated' and not deactivated:
            return copy.outcome(
                AdoptionState.DEACTIVATED,
                'reactivate the image, or add --include-deactivated',
            )
        return copy.outcome(AdoptionState.PLANNED)

    def _copy(self, copy: OldCopy, advance: Advance) -> Outcome:
        record = _require_image(self.records.get('image', copy.image))
        nonce, signing = _make_nonce(record), self.signing()
        # Writing and reading back each count as half of the progress.
        blocks = verification.count_bytes(
            self.old.read(copy.url), lambda done: advance(done // 2)
        )
        manifest, digest = self.geo.write(record, nonce, blocks)
        new = location.issue(
            self.geo.name, copy.image, manifest, nonce, *signing
        )
        if not self.geo.has_valid_copy(
            new, digest, lambda done: advance((copy.size + done) // 2)
        ):
            _require_image(self.records.get('image', copy.image))
            raise NotAdopted(
                AdoptionState.FAILED,
                'the new copy cannot be read back; run "glance-geo store '
                'check --read-data", and then this command again',
            )
        record = self.records.update(
            'image',
            copy.image,
            lambda present: self._add_location(present, new),
        )
        listed = read_image_info(record)
        if new not in listed.locations and manifest in listed.manifests:
            # Another site added the location first: this is a replica.
            self.geo.chunks.mark_partial(copy.image, manifest)
        if verification.get_recorded_digest(record).value is None:
            return copy.outcome(
                AdoptionState.COPIED,
                'the copy was not verified because the image has no hash',
            )
        return copy.outcome(AdoptionState.COPIED)

    def _add_location(
        self, present: Record | None, new: location.GeoLocation
    ) -> dict[str, Any] | None:
        """Return the changes that add the geo location; None if the image has
        one.
        """
        record = _require_image(present)
        if source_store.geo_locations(record):
            return None
        changes = LocationChanges(self.records, skip_verification).for_add(
            record.id,
            {
                'url': new.uri,
                'metadata': {'store': new.store},
                'status': 'active',
            },
        )
        values = resolved_values(record)
        if defaults.FIELD not in values:
            # The site's default placement is applied when an image gets its
            # owner, which has not happened yet for an image from another
            # database.
            owned = {'owner': values.get('owner')}
            changes |= self.placement.derive_changes(
                None, record.id, values, owned
            )
        return changes
