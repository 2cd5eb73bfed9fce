# SPDX-License-Identifier: Apache-2.0
"""Orders the requests to download images to this site ahead of use."""

import operator
import threading
from collections.abc import Mapping

from glance_geo.core import decisions
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.records.record import Record
from glance_geo.replication.replicas.watcher import ImageController


class PrefetchScheduler(ImageController):
    """Tracks prefetch deadlines. Thread-safe."""

    def __init__(self, site: str):
        self._site = site
        self._lock = threading.Lock()
        # Image ID -> time at which its earliest request expires.
        self._expires_at: dict[str, int] = {}
        # Image ID -> deadline by which it should be at this site.
        self._due: dict[str, int] = {}
        self._in_order: Mapping[str, int] | None = {}

    def has_request(self, image: str) -> bool:
        """Return True if the image has a prefetch request for any site."""
        return image in self._expires_at

    def deadlines(self) -> Mapping[str, int]:
        """Return image ID -> prefetch deadline at this site, earliest first.

        Deadlines are in microseconds since the Unix epoch.
        """
        with self._lock:
            if self._in_order is None:
                self._in_order = dict(
                    sorted(self._due.items(), key=operator.itemgetter(1))
                )
            return self._in_order

    # -- change notifications ---------------------------------------------
    def record_changed(self, record: Record) -> None:
        if record.kind != 'placement':
            return
        requests = decisions.prefetch_requests(record)
        local_request = requests.get(self._site)
        due = None if local_request is None else local_request.by
        with self._lock:
            if requests:
                self._expires_at[record.id] = min(
                    request.until for request in requests.values()
                )
            else:
                self._expires_at.pop(record.id, None)
            if due != self._due.pop(record.id, None):
                self._in_order = None
            if due is not None:
                self._due[record.id] = due

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        """Do nothing, because only placement records hold requests."""
