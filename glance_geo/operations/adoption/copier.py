# SPDX-License-Identifier: Apache-2.0
"""Copies an existing Glance's metadata and bits. It only reads the source."""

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
    Advance,
    NotAdopted,
    OldCopy,
    Outcome,
    State,
)


@dataclasses.dataclass(frozen=True)
class Migrated:
    """What became of the records of a Glance's database.

    :ivar created: how many were new here
    :ivar differing: the keys of those that were here, and are not the same
    :ivar problems: those that could not be taken
    """

    created: int
    differing: list[str]
    problems: list[Outcome]


def migrate(
    source: MigrationSource,
    records: RecordStore,
    progress: ProgressReporter = ignore_progress,
) -> Migrated:
    """Create the records that are not here yet; may be repeated.

    A difference is no error as it is for ``metadata migrate``: by the time
    that this is repeated, users may have changed their images here.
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
    refused = dict(source.unreadable)
    for record in records.states([k for k in keys if k.startswith('image/')]):
        if isinstance(record, Record) and (
            why := _conflict(record, records.site)
        ):
            refused[record.key] = why
    return Migrated(
        created,
        [key for key in keys if key not in refused],
        [
            Outcome(key.removeprefix('image/'), None, 0, State.FAILED, why)
            for key, why in refused.items()
        ],
    )


def _conflict(record: Record, site: str) -> str | None:
    """Return why an existing record keeps a site's image from being adopted;
    None if the record is that image."""
    values = resolved_values(record)
    # A deletion marker has no fields.
    owner = values.get('home') or (record.creation and record.creation.site)
    if owner in (None, site) or has_adopted_replica(record, site):
        return None
    state = (
        'has deleted an image with this id, and ids are never reused'
        if record.is_marker or values.get('deletion')
        else 'has an image with this id and another hash, or without a hash'
    )
    return f'site {owner} {state}; upload the old copy under a new id'


def _nonce(record: Record) -> str:
    """Return the nonce of an image's new location.

    It is the same after a kill, so that no second reference is left behind,
    and another one after the location was added and removed again.
    """
    fields = sorted(filter(LOCATIONS.has, record.fields))
    return hashlib.sha256(' '.join(fields).encode()).hexdigest()[:16]


def _still_there(record: Record | None) -> Record:
    if record is None or not source_store.has_data(record):
        raise NotAdopted(State.DELETED, 'the image was deleted meanwhile')
    return record


@dataclasses.dataclass(frozen=True)
class Copier:
    """Gives images of the old store a location in the geo store too.

    :ivar signing: returns the id and the key that sign a location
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
        """Copy images, and yield what became of each.

        May be killed and repeated, and may run beside glance-api.

        :param images: their ids; none: all
        :param deactivated: also those that an administrator has deactivated
        :raises GeoError: metadata or the geo store fails for all images
        """
        wanted = []
        for copy in source_store.find(self.records, self.old, images):
            outcome = self._planned(copy, deactivated)
            if dry_run or outcome.state is not State.PLANNED:
                yield outcome
            else:
                wanted.append(copy)
        yield from source_store.work_through(
            wanted, self._copy, 'copy', progress
        )

    def _planned(self, copy: OldCopy, deactivated: bool) -> Outcome:
        record = self.records.get('image', copy.image)
        if record is None:
            return copy.outcome(State.DELETED)
        bits = read_image_info(record)
        if source_store.geo_locations(record) and (
            bits.home == self.records.site or self.geo.is_complete(bits)
        ):
            return copy.outcome(State.PRESENT)
        try:
            Placement(self.records, bits).check_upload(self.records.site)
        except errors.PlacementForbidden as error:
            return copy.outcome(State.FAILED, str(error))
        status = source_store.columns(record)['status']
        if status == 'deactivated' and not deactivated:
            return copy.outcome(
                State.DEACTIVATED,
                'reactivate the image, or add --include-deactivated',
            )
        return copy.outcome(State.PLANNED)

    def _copy(self, copy: OldCopy, advance: Advance) -> Outcome:
        record = _still_there(self.records.get('image', copy.image))
        nonce, signing = _nonce(record), self.signing()
        # Writing and reading back count as half of the work each.
        blocks = verification.counting(
            self.old.read(copy.url), lambda done: advance(done // 2)
        )
        manifest, digest = self.geo.write(record, nonce, blocks)
        new = location.issue(
            self.geo.name, copy.image, manifest, nonce, *signing
        )
        if not self.geo.holds(
            new, digest, lambda done: advance((copy.size + done) // 2)
        ):
            _still_there(self.records.get('image', copy.image))
            raise NotAdopted(
                State.FAILED,
                'the new copy can not be read back; run "glance-geo store '
                'check --read-data", and then this command again',
            )
        record = self.records.update(
            'image', copy.image, lambda present: self._listing(present, new)
        )
        listed = read_image_info(record)
        if new not in listed.locations and manifest in listed.manifests:
            # Another site added the location first: this is a replica.
            self.geo.chunks.mark_partial(copy.image, manifest)
        if verification.recorded(record).value is None:
            return copy.outcome(State.COPIED, 'it has no hash to verify it by')
        return copy.outcome(State.COPIED)

    def _listing(
        self, present: Record | None, new: location.GeoLocation
    ) -> dict[str, Any] | None:
        """Return the changes that add the location, unless there is one."""
        record = _still_there(present)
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
            # An image from another database has never met this site's default
            # placement, which is looked up when an image gets its owner.
            owned = {'owner': values.get('owner')}
            changes |= self.placement.derive_changes(
                None, record.id, values, owned
            )
        return changes
