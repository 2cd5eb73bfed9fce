# SPDX-License-Identifier: Apache-2.0
"""Download complete images in the background, with no reader waiting."""

from collections import deque
from collections.abc import Callable

from glance_geo.core.images.manifest import ChunkFilter, all_chunks
from glance_geo.core.interfaces.chunks import ChunkView
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.transfer.fetcher import Fetcher
from glance_geo.replication.transfer.transfer import Transfer
from glance_geo.replication.transfer.waiters import Waiter

# For a large image, only about this many chunks are scheduled at a time.
_MAX_PLANNED_CHUNKS = 16384


class ImageFetcher(Fetcher):
    """A ``Fetcher`` that can also download all chunks of an image.
    Thread-safe.
    """

    def pull(
        self,
        image: str,
        name: bytes,
        stopped: Callable[[], bool] = lambda: False,
        check_capacity: Callable[[], None] = lambda: None,
        priority: Priority = Priority.PLACEMENT,
        keeps: ChunkFilter = all_chunks,
    ) -> None:
        """Download an image's manifest and chunks, and block until they are
        stored.

        Safe to call again: an interrupted download resumes where it stopped.

        :param name: hash of the image's manifest
        :param stopped: polled during the download; if True, this returns early
        :param check_capacity: called after the manifest has been downloaded;
            it may raise an exception to prevent the download of the chunks
        :param keeps: selects the chunks to download by name; by default, all
        :raises PlacementForbidden: the image is not allowed at this site
        :raises ImageDataUnavailable: no provider delivered some of the chunks
        :raises ManifestInvalid: the manifest cannot be parsed
        """
        view = self._store.view([image], name)
        self.ensure(image, name, [name], priority)
        segments = view.manifest().numbers
        self.ensure(image, name, [ref.name for ref in segments], priority)
        check_capacity()
        transfer = self._transfer(image, name)
        transfer.refresh_candidates()
        waiting: deque[Waiter] = deque()
        try:
            for number in segments.values():
                if stopped():
                    return
                waiting.append(
                    self._plan(transfer, view, number, priority, keeps)
                )
                while (
                    sum(len(waiter.remaining) for waiter in waiting)
                    > _MAX_PLANNED_CHUNKS
                ):
                    self._wait(transfer, waiting[0], stopped)
                    waiting.popleft()
            while waiting and not stopped():
                self._wait(transfer, waiting[0], stopped)
                waiting.popleft()
        finally:
            with self._streams.lock:
                for waiter in waiting:
                    transfer.remove_waiter(waiter)
        for number in segments.values():
            if stopped():
                return
            # Existing chunks are protected from garbage collection only if
            # they are requested.
            self.ensure(
                image,
                name,
                list(
                    dict.fromkeys(filter(keeps, transfer.tables.table(number)))
                ),
                priority,
            )

    def _plan(
        self,
        transfer: Transfer,
        view: ChunkView,
        number: int,
        priority: Priority,
        keeps: ChunkFilter,
    ) -> Waiter:
        """Schedule the missing chunks of one segment as background work."""
        positions = {
            name: (part, bit)
            for part, bit, name in transfer.tables.listed(number)
            if keeps(name)
        }
        missing = view.missing(positions)
        absent = self._absent(transfer, missing) if missing else []
        return self._request_chunks(
            transfer,
            view,
            {name: positions[name] for name in absent},
            priority,
        )
