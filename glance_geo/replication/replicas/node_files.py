# SPDX-License-Identifier: Apache-2.0
"""Removes the files that Glance keeps at this node of deleted images.

Glance stages an image at one host, and caches it at each. Where it is told to
delete the image, it removes its files there. Of those at other sites it knows
nothing, and of those that were cut off nobody could tell it.

A node that was off for long is not told of a deletion either: all that is left
of the image is a marker, and there may be millions. So the files are gone
through now and then, which are few.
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
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

_SWEEP_SECONDS = 86_400.0
# So many records are read at a time.
_TOGETHER = 200


def _is_uuid(text: str) -> bool:
    try:
        return str(uuid.UUID(text)) == text.lower()
    except ValueError:
        return False


class NodeFiles(Holder):
    """Removes them.

    :param folders: in each, a file has the id of its image for a name
    """

    def __init__(self, folders: Sequence[str], log: RecordReader):
        self._folders = [Path(folder) for folder in folders]
        self._log = log
        self._due = 0.0

    @property
    def workers(self) -> Sequence[Worker]:
        return ()

    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        # Ids come from other sites too: only what is one becomes a path.
        if bits.deleted and _is_uuid(record.id):
            for folder in self._folders:
                self._remove(folder / record.id)

    def due(self) -> Iterable[tuple[str, Callable[[], Any]]]:
        if time.monotonic() < self._due:
            return ()
        self._due = time.monotonic() + _SWEEP_SECONDS
        return [('Looking for files of deleted images', self.sweep)]

    def sweep(self) -> None:
        """Remove the files of all images that were deleted, however long ago.
        One of which nothing is known stays: its record may come yet."""
        files = self._files()
        while some := list(itertools.islice(files, _TOGETHER)):
            deleted = {
                found.id
                for found in self._log.states(
                    [f'image/{path.name}' for path in some]
                )
                if isinstance(found, Record)
                and (found.is_marker or read_image_info(found).deleted)
            }
            for path in some:
                if path.name in deleted:
                    self._remove(path)

    def _files(self) -> Iterator[Path]:
        for folder in self._folders:
            try:
                yield from (
                    path for path in folder.iterdir() if _is_uuid(path.name)
                )
            except FileNotFoundError:
                continue  # Glance has not made it yet

    @staticmethod
    def _remove(path: Path) -> None:
        try:
            path.unlink()
        except FileNotFoundError:
            return
        except OSError as error:
            LOG.warning('%s of a deleted image stays: %s', path, error)
        else:
            LOG.info('Removed %s: its image was deleted', path)
