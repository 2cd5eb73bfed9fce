# SPDX-License-Identifier: Apache-2.0
"""Bringing whole images, for which no reader waits."""

from collections import deque
from collections.abc import Callable

from glance_geo.core.images.manifest import Keeps, all_of
from glance_geo.core.interfaces.chunks import ChunkView
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.transfer.fetcher import Fetcher
from glance_geo.replication.transfer.transfer import Transfer
from glance_geo.replication.transfer.waiters import Waiter

# Of a large image so many chunks are planned at a time.
_PLANNED = 16384


class ImageFetcher(Fetcher):
    """Brings all chunks of an image, or some. Safe for several threads."""

    def pull(
        self,
        image: str,
        name: bytes,
        stopped: Callable[[], bool] = lambda: False,
        check_room: Callable[[], None] = lambda: None,
        purpose: Priority = Priority.PLACEMENT,
        keeps: Keeps = all_of,
    ) -> None:
        """Bring a whole image; may be repeated, goes on where it stopped.

        :param check_room: called once it is known what is missing, which is
            not fetched if this raises
        :param keeps: which chunks are brought
        :raises BitsElsewhere, BitsUnavailable, ManifestInvalid: see there
        """
        view = self._store.view([image], name)
        self.ensure(image, name, [name], purpose)
        segments = view.manifest().numbers
        self.ensure(image, name, [ref.name for ref in segments], purpose)
        check_room()
        transfer = self._transfer(image, name)
        transfer.look()
        waiting: deque[Waiter] = deque()
        try:
            for number in segments.values():
                if stopped():
                    return
                waiting.append(
                    self._plan(transfer, view, number, purpose, keeps)
                )
                while sum(len(its.left) for its in waiting) > _PLANNED:
                    self._wait(transfer, waiting[0], stopped)
                    waiting.popleft()
            while waiting and not stopped():
                self._wait(transfer, waiting[0], stopped)
                waiting.popleft()
        finally:
            with self._streams.lock:
                for waiter in waiting:
                    transfer.leave(waiter)
        for number in segments.values():
            if stopped():
                return
            # What is here already stays only if it is asked for.
            self.ensure(
                image,
                name,
                list(
                    dict.fromkeys(filter(keeps, transfer.tables.table(number)))
                ),
                purpose,
            )

    def _plan(
        self,
        transfer: Transfer,
        view: ChunkView,
        number: int,
        purpose: Priority,
        keeps: Keeps,
    ) -> Waiter:
        """Have the chunks of a segment brought when no reader lacks any."""
        places = {
            name: (part, bit)
            for part, bit, name in transfer.tables.listed(number)
            if keeps(name)
        }
        missing = view.missing(places)
        absent = self._absent(transfer, missing) if missing else []
        return self._want(
            transfer, view, {name: places[name] for name in absent}, purpose
        )
