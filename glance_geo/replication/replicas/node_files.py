# SPDX-License-Identifier: Apache-2.0
"""Removes the staged and cached Glance files of deleted images from this node.

Glance stages an image on one host and may cache it on every host. A deletion
removes only the files that the deleting site can reach, not those at other
sites or on disconnected nodes.

A node that was offline for long may not see the deletion as a change either:
only a deletion marker remains, and there may be millions of markers. So the
files, which are few, are also swept once a day.
"""

import itertools
import logging
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records.record import Record
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

_SWEEP_SECONDS = 86_400.0
# Number of records read per batch.
_BATCH_SIZE = 200


def _is_uuid(text: str) -> bool:
    try:
        return str(uuid.UUID(text)) == text.lower()
    except ValueError:
        return False


class NodeFileCleaner(ImageController):
    """Deletes files that Glance staged or cached on this node for deleted
    images.

    :param directories: directories in which each file is named after its image
        ID
    """

    def __init__(self, directories: Sequence[str], records: RecordReader):
        self._directories = [Path(directory) for directory in directories]
        self._records = records
        self._due = 0.0

    @property
    def workers(self) -> Sequence[Worker]:
        return ()

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        # IDs also come from other sites, so build paths only from valid UUIDs.
        if image_info.deleted and _is_uuid(record.id):
            for directory in self._directories:
                self._remove(directory / record.id)

    def due(self) -> Iterable[tuple[str, Callable[[], Any]]]:
        if time.monotonic() < self._due:
            return ()
        self._due = time.monotonic() + _SWEEP_SECONDS
        return [('Removing files of deleted images', self.sweep)]

    def sweep(self) -> None:
        """Remove the staged and cached files of all deleted images.

        A file without an image record is kept, because the record may still
        arrive.
        """
        files = self._files()
        while batch := list(itertools.islice(files, _BATCH_SIZE)):
            deleted = {
                record.id
                for record in self._records.states(
                    [f'image/{path.name}' for path in batch]
                )
                if isinstance(record, Record)
                and (record.is_marker or read_image_info(record).deleted)
            }
            for path in batch:
                if path.name in deleted:
                    self._remove(path)

    def _files(self) -> Iterator[Path]:
        for directory in self._directories:
            try:
                yield from (
                    path for path in directory.iterdir() if _is_uuid(path.name)
                )
            except FileNotFoundError:
                continue  # Glance has not created it yet

    @staticmethod
    def _remove(path: Path) -> None:
        try:
            path.unlink()
        except FileNotFoundError:
            return
        except OSError as error:
            LOG.warning(
                'Cannot remove the file %s of a deleted image: %s', path, error
            )
        else:
            LOG.info('Removed %s: its image was deleted', path)
