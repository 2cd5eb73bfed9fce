# SPDX-License-Identifier: Apache-2.0
"""Finds an image that was just created or shared at another site.

Nova creates a snapshot's image at one site, reads it at another, and does not
retry after HTTP 404. A site therefore catches up with its peers before it
reports that an image does not exist.
"""

import collections
import contextlib
import threading
from collections.abc import Iterator
from typing import Any

from glance.common import exception
from oslo_utils import uuidutils

from glance_geo.core.interfaces.agent import NodeAgent
from glance_geo.core.records import revert
from glance_geo.core.records.record import Record
from glance_geo.db.calls.image_access import ImageAccess
from glance_geo.db.records.record_store import RecordStore

MAX_WAITING = 6
"""Number of one project's requests that can wait at once in one process. The
supplied server configurations have 8 threads, so other projects keep two.
"""
# A hidden image takes the same path as an unknown one. Otherwise the response
# time would reveal that the image exists.
_NOT_VISIBLE = (exception.ImageNotFound, exception.Forbidden)


class ImageLookup:
    """Reads an image by ID, waiting for replication if needed. Thread-safe."""

    def __init__(
        self, records: RecordStore, access: ImageAccess, node_agent: NodeAgent
    ):
        self._records = records
        self._access = access
        self._node_agent = node_agent
        self._lock = threading.Lock()
        self._waiting = collections.Counter[str | None]()

    def find(self, context: Any, image_id: str, show_deleted: bool) -> Record:
        """Return the record of an image that the caller may see.

        :raises ImageNotFound: the image does not exist or is deleted
        :raises Forbidden: the image is not visible to the caller
        """

        def read() -> Record:
            return self._access.require_visible(
                context, image_id, self._access.find(image_id), show_deleted
            )

        def has_arrived() -> bool:
            try:
                read()
            except _NOT_VISIBLE:
                return False
            return True

        try:
            return read()
        except _NOT_VISIBLE:
            if not self._may_arrive(image_id):
                raise
        with self._counted(context.owner) as waiting:
            if waiting <= MAX_WAITING:
                self._node_agent.catch_up(has_arrived)
        return read()

    def _may_arrive(self, image_id: str) -> bool:
        """Return True if replication could make the image visible."""
        # Clients try an image's name as an ID before they search for it.
        if self._records.replicates or not uuidutils.is_uuid_like(image_id):
            return False
        return not any(
            isinstance(record, Record)
            and (record.is_marker or revert.is_deleted(record))
            for record in self._records.states([f'image/{image_id}'])
        )

    @contextlib.contextmanager
    def _counted(self, project: str | None) -> Iterator[int]:
        """Yield the number of a project's waiting requests, with this one."""
        with self._lock:
            self._waiting[project] += 1
            waiting = self._waiting[project]
        try:
            yield waiting
        finally:
            with self._lock:
                self._waiting -= collections.Counter([project])
