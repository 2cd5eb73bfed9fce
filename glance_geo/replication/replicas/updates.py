# SPDX-License-Identifier: Apache-2.0
"""Prepares the deltas of a new upload before other sites request them."""

from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.records import clock as hybrid_clock
from glance_geo.core.records import uploads
from glance_geo.core.records.record import Record
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.transfer.encodings import (
    MIN_IMAGE_BYTES,
    Encodings,
)

# The watcher passes on all images after a restart, and these are not new.
_NEW_SECONDS = 600


class UpdateEncoder(ImageController):
    """Starts the encoder when an upload at this site has ended."""

    def __init__(self, clock: Clock, site: str, encodings: Encodings):
        self._clock = clock
        self._site = site
        self._encodings = encodings

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        if not (
            image_info.ready
            and (image_info.size or 0) >= MIN_IMAGE_BYTES
            and uploads.is_uploader(record, self._site)
        ):
            return
        uploaded_ms = hybrid_clock.milliseconds(
            int(uploads.completed_at(record))
        )
        if self._clock.time() - uploaded_ms / 1000 < _NEW_SECONDS:
            for manifest in image_info.manifests:
                data = ImageData(image_info.location_image_id, manifest)
                self._encodings.prepare_update(data)
