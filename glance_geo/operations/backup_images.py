# SPDX-License-Identifier: Apache-2.0
"""Reads the images of a backup, and carries deleted images over to the next.

The last live records of deleted images are in a separate file, which a restore
of the whole node does not read.
"""

import dataclasses
import uuid
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from glance_geo.core import backups
from glance_geo.core.backups import Backup, BackupFile, DeletedImages
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records.record import Record
from glance_geo.operations import record_files
from glance_geo.store.chunks import pack_backup


@dataclasses.dataclass(frozen=True)
class RetainedImages:
    """The deleted images that a new backup keeps.

    :ivar deleted: their description, without packs; None if there are none
    :ivar manifests: image ID -> the manifests of its data
    """

    deleted: DeletedImages | None
    manifests: Mapping[str, list[bytes]]


class BackupImageReader:
    """Reads image records from the metadata files in a backup directory.

    :ivar damaged: names of the missing or damaged files that were skipped
    """

    def __init__(self, directory: Path):
        self._directory = directory
        self.damaged: list[str] = []

    def read(self, backup: Backup) -> Iterator[Record]:
        """Yield each active or retained image with data in a geo store."""
        seen = set()
        for file in (backup.deleted and backup.deleted.file, backup.metadata):
            for record in self._read_file(file) if file else ():
                if record.kind != 'image' or record.id in seen:
                    continue
                image_info = read_image_info(record)
                if image_info.ready and image_info.manifests:
                    seen.add(record.id)
                    yield record

    def _read_file(self, file: BackupFile) -> Iterator[Record]:
        path = self._directory / file.name
        if path.exists() and pack_backup.digest(path) == file.digest:
            yield from record_files.read(str(path))[1]
        else:
            self.damaged.append(file.name)


def retain_deleted(
    directory: Path,
    reader: BackupImageReader,
    previous: Backup | None,
    backup: Backup,
    live: Collection[tuple[str, bytes]],
) -> RetainedImages:
    """Write the last live records of the deleted images to a new file.

    An image counts as deleted when it is no longer active with the same data.
    Tombstones are not used, because they may have been garbage-collected, and
    because the deleting site chooses their time.

    :param live: (image ID, manifest) of the images that are active now
    """
    records, manifests = {}, {}
    # The new backup is read too: an image may be deleted while it is made.
    for source in filter(None, (previous, backup)):
        for record in reader.read(source):
            names = read_image_info(record).manifests
            if not any((record.id, name) in live for name in names):
                records[record.id], manifests[record.id] = record, names
    since = backups.select_retained(records, previous or backup, backup)
    if not since:
        return RetainedImages(None, {})
    path = directory / f'metadata-{uuid.uuid4().hex}.geo'
    record_files.write(str(path), (records[id] for id in since), len(since))
    file = BackupFile(path.name, path.stat().st_size, pack_backup.digest(path))
    return RetainedImages(
        DeletedImages(file, since), {id: manifests[id] for id in since}
    )
