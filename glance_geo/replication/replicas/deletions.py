# SPDX-License-Identifier: Apache-2.0
"""Completes deletions that stopped between Glance's two database calls.

Such an image is listed with the status ``deleted``, cannot be deleted again,
and is never freed. The data API writes a deletion in one step, but an adopted
database or a peer can still supply this state.
"""

import contextlib
import time
from collections.abc import Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.records import RecordWriter
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.worker import Worker


def _completion(record: Record | None) -> dict[str, Any] | None:
    """Return the change that completes a deletion; None if none is needed."""
    deletion = (
        {} if record is None else resolved_values(record).get('deletion') or {}
    )
    if (
        record is None
        or deletion.get('deleted')
        or deletion.get('status') not in ('deleted', 'pending_delete')
    ):
        return None
    return {
        'deletion': {
            **deletion,
            'deleted': True,
            'deleted_at': time.time_ns() // 1000,
            'seen': dict(record.context),
        }
    }


class InterruptedDeletions(ImageController):
    """Completes image deletions that were interrupted halfway.

    Glance deletes an image in two database calls. If only the first one ran,
    the image has the status ``deleted`` but is still listed, and its data is
    never freed.
    """

    def __init__(self, records: RecordWriter):
        self._records = records

    @property
    def workers(self) -> Sequence[Worker]:
        return ()

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        if _completion(record) is not None:
            # Only Glance writes to its own SQL database, and a retired site
            # does not write at all.
            with contextlib.suppress(
                errors.ConfigurationInvalid, errors.SiteRetired
            ):
                self._records.update('image', record.id, _completion)
