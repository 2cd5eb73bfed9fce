# SPDX-License-Identifier: Apache-2.0
"""Restores single images from a backup into a running site, under new IDs.

The data is stored and verified first. One write then creates the complete
record, so users never see a partly restored image.
"""

import contextlib
import dataclasses
import functools
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from glance_geo.core import decisions, errors
from glance_geo.core.backups import Backup
from glance_geo.core.images import location, restored
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.placement import policy
from glance_geo.core.records import access, image_fields, validation
from glance_geo.core.records.record import Record, write
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls.location_changes import LocationChanges
from glance_geo.db.calls.new_locations import skip_verification
from glance_geo.db.calls.placement import ImagePlacement
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import backups
from glance_geo.operations.adoption import verification
from glance_geo.operations.adoption.source_store import (
    AdoptionState,
    NotAdopted,
)
from glance_geo.operations.backup_images import BackupImageReader
from glance_geo.store.chunks.inventory import PackInventory

# The new ID has only this upload. With a constant nonce, a second attempt
# reuses the reference that an interrupted attempt left in the chunk store.
_NONCE = '0' * 16


@dataclasses.dataclass
class ImageRestoreResult:
    """The outcome for each image, by its ID in the backup.

    :ivar restored: the new ID; in a dry run, the ID that the image would get
    :ivar present: the ID under which an earlier run restored the image
    :ivar failed: the reason
    """

    restored: dict[str, str] = dataclasses.field(default_factory=dict)
    present: dict[str, str] = dataclasses.field(default_factory=dict)
    failed: dict[str, str] = dataclasses.field(default_factory=dict)


class _BackupData:
    """Reads image data from the packs of a backup."""

    def __init__(
        self,
        directory: Path,
        backup: Backup,
        inventory: PackInventory,
        progress: ProgressReporter,
    ):
        self._directory = backups.packs_directory(directory)
        self._packs = backup.all_packs
        self._inventory = inventory
        self._progress = progress

    @functools.cached_property
    def _scanned(self) -> PackInventory:
        total, done = sum(pack.size for pack in self._packs), 0
        for pack in self._packs:
            # An unreadable pack fails only the images that need it.
            with contextlib.suppress(OSError):
                self._inventory.add(self._directory / pack.name)
            done += pack.size
            self._progress('verify', done, total)
        return self._inventory

    def read(self, record: Record) -> Iterator[bytes]:
        image_info = read_image_info(record)

        def advance(done: int) -> None:
            self._progress('restore', done, image_info.size)

        for manifest in image_info.manifests:
            if self._scanned.sources(manifest).is_complete:
                return verification.count_bytes(
                    self._scanned.read_image(manifest), advance
                )
        raise errors.BackupInvalid(
            "the image's data is missing, unreadable or damaged in this "
            'backup: use an older backup, or the backup of another node that '
            'had a complete replica'
        )


@dataclasses.dataclass(frozen=True)
class ImageRestorer:
    """Creates copies of backed-up images, with this site as their home.

    :ivar signing: returns the ID and the secret of the key that signs
        locations
    """

    records: RecordStore
    geo: verification.GeoStore
    signing: Callable[[], tuple[str, bytes]]
    placement: ImagePlacement

    def restore(
        self,
        directory: Path,
        backup: Backup,
        images: Sequence[str],
        dry_run: bool = False,
        progress: ProgressReporter = ignore_progress,
    ) -> ImageRestoreResult:
        """Restore images. Safe to run again, also after an interruption.

        :param dry_run: only check the metadata, the zones and the chunks
        :param progress: receives numbers of bytes
        """
        reader, requested = BackupImageReader(directory), dict.fromkeys(images)
        found = {r.id: r for r in reader.read(backup) if r.id in requested}
        result = ImageRestoreResult()
        with contextlib.closing(PackInventory()) as inventory:
            data = _BackupData(directory, backup, inventory, progress)
            for image in requested:
                try:
                    if image not in found:
                        raise _make_missing_error(directory, reader.damaged)
                    new_id, exists = self._choose_id(found[image])
                    if exists:
                        result.present[image] = new_id
                        continue
                    draft = self._draft(found[image], new_id)
                    blocks = data.read(found[image])
                    if not dry_run:
                        self._create(draft, blocks)
                    result.restored[image] = new_id
                except (errors.GeoError, NotAdopted, OSError) as error:
                    result.failed[image] = str(error)
        return result

    def _choose_id(self, original: Record) -> tuple[str, bool]:
        """Return the ID of the copy, and whether the copy already exists.

        The IDs form a fixed sequence for each image and site. An ID is skipped
        if its image was deleted, or if an unrelated image has it.
        """
        id, site = original.id, self.records.site
        expected = resolved_values(original)
        while True:
            id = str(uuid.uuid5(uuid.NAMESPACE_OID, f'backup {site} {id}'))
            if self.records.backend.get(f'image/{id}') is None:
                return id, False
            record = self.records.get('image', id)
            if record and record.creation and record.creation.site == site:
                info, values = read_image_info(record), resolved_values(record)
                if (
                    info.ready
                    and any(nonce == _NONCE for _, nonce in info.listed)
                    and all(
                        values['data'].get(name) == expected['data'].get(name)
                        for name in image_fields.DATA
                    )
                ):
                    return id, True

    def _draft(self, original: Record, new_id: str) -> Record:
        """Return the validated record of the copy, without storing it."""
        from glance.context import RequestContext

        validation.check_record(original)
        records, restricted = self.records, self._restrict(original)
        zones = {
            records.site: '',
            **decisions.member_zones(records.list('site')),
        }
        # An attacker must not block the restore with an impossible placement.
        for state in (restricted, original):
            # These include the default placement, which may differ here.
            properties = restored.drop_former_sites(
                read_image_info(state).properties, zones
            )
            if not (problem := policy.validate_properties(properties, zones)):
                break
        else:
            raise errors.BackupInvalid(f'its placement is invalid: {problem}')
        hlc = records.clock.next()
        fields = restored.copy_fields(
            restricted, new_id, properties, records.site, records.now_us(), hlc
        )
        fields |= self.placement.derive_changes(
            RequestContext(is_admin=True, overwrite=False), new_id, {}, fields
        )
        writer = records.replication.incarnation
        draft = write(Record('image', new_id), writer, hlc, fields, 1)
        placement = decisions.Placement(records, read_image_info(draft))
        placement.check_upload(records.site)
        return draft

    def _restrict(self, original: Record) -> Record:
        """Add the access limits that the image received after the backup."""
        latest = next(self.records.get_keys([original.key]), None)
        if latest is None or latest.is_marker:
            return original
        values = access.restrict(*map(resolved_values, (original, latest)))
        return write(Record('image', original.id), '', 0, values)

    def _create(self, draft: Record, blocks: Iterable[bytes]) -> None:
        signing = self.signing()
        try:
            manifest, digest = self.geo.write(draft, _NONCE, blocks)
        except NotAdopted as error:
            if error.state is not AdoptionState.DAMAGED:
                raise
            raise errors.BackupInvalid(
                "the data in the backup does not match the image's size or "
                'hash: use another backup'
            ) from error
        new = location.issue(
            self.geo.name, draft.id, manifest, _NONCE, *signing
        )
        if not self.geo.has_valid_copy(new, digest, lambda done: None):
            raise errors.StoreUnusable(
                'the restored data cannot be read back: run "glance-geo store '
                'check --read-data", and then this command again'
            )
        added = LocationChanges(self.records, skip_verification).for_add(
            draft.id,
            {
                'url': new.uri,
                'metadata': {'store': new.store},
                'status': 'active',
            },
        )

        def create(present: Record | None) -> dict[str, object]:
            if present is not None:
                raise errors.IdTaken(
                    f'image {draft.id} was created during the restore: run '
                    'the command again'
                )
            return {**resolved_values(draft), **added}

        try:
            self.records.create('image', draft.id, create)
        except (errors.RecordInvalid, errors.RecordTooLarge):
            # After other errors, the write may have succeeded.
            self.geo.chunks.refs.drop(draft.id, manifest, _NONCE)
            raise


def _make_missing_error(
    directory: Path, damaged: Sequence[str]
) -> errors.BackupInvalid:
    return errors.BackupInvalid(
        f'{directory / damaged[0]} is missing or damaged: use another backup'
        if damaged
        else 'the backup has no image with this ID: see "glance-geo backup '
        f'list {directory}"'
    )
