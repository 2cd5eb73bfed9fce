# SPDX-License-Identifier: Apache-2.0
"""Follows the records of images, for all that a node holds of them.

Everything is derived from the records and from the stores, so a restart
begins anew.
"""

import functools
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.replica_reports import ReplicaReport
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context, Record
from glance_geo.replication.replicas.report_compaction import Gatherer
from glance_geo.replication.runtime.worker import Worker

_DUE_SECONDS = 2.0
# Several writes in a row make one look.
_GATHER_SECONDS = 0.05


class Holder(ABC):
    """Keeps what a node has of images, in a store of one kind, in line with
    their records."""

    @property
    @abstractmethod
    def workers(self) -> Sequence[Worker]:
        """What works for it; the follower starts and stops them."""

    @abstractmethod
    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        """An image's record is new, or changed: do what follows, or leave it
        to a worker. May be repeated; raises nothing of one image alone."""

    def begin(self) -> None:  # noqa: B027
        """Prepare what the workers do first."""

    def holding_changed(self, holding: ReplicaReport | None) -> None:  # noqa: B027
        """A node told what it holds of an image. May be repeated."""

    def record_changed(self, record: Record) -> None:  # noqa: B027
        """A site's record is new, or changed, or the decision which sites
        hold an image; the image is shown after it. May be repeated."""

    def due(self) -> Iterable[tuple[str, Callable[[], Any]]]:
        """Return what is to be done every two seconds, before records are
        followed: its name for the log, and the work."""
        return ()


class ImageFollower:
    """Shows each holder every image that changed.

    :param gatherer: puts what this node holds into pages; None: nobody does
    :ivar worker: does
    :ivar noted: is shown every record that changed, of whatever kind
    """

    def __init__(
        self,
        log: SiteRecords,
        holders: Sequence[Holder],
        gatherer: Gatherer | None = None,
    ):
        self._log = log
        self._holders = holders
        self._gatherer = gatherer or Gatherer(log, '')
        self._cursor: Context = {}
        self.noted: Callable[[Record], None] = lambda record: None
        self.worker = Worker('watcher', self._work, debounce=_GATHER_SECONDS)

    @property
    def workers(self) -> Sequence[Worker]:
        """Its own, and those of the holders."""
        return [
            *(worker for holder in self._holders for worker in holder.workers),
            self.worker,
        ]

    @property
    def has_begun(self) -> bool:
        """Whether the records that were there at the start have been shown."""
        return bool(self._cursor)

    def start(self) -> None:
        for holder in self._holders:
            holder.begin()
        for worker in self.workers:
            worker.start()

    def stop(self) -> None:
        for worker in self.workers:
            worker.stop(0)
        for worker in self.workers:
            worker.stop()

    def changed(self) -> None:
        """Records changed: look at them soon."""
        self.worker.wake()

    def _work(self) -> float:
        for holder in self._holders:
            for name, work in holder.due():
                self.worker.attempt(name, work)
        self.worker.attempt('Following the records of images', self.once)
        self.worker.attempt(
            'Gathering what is held',
            lambda: self._gatherer.gather(self._cursor),
        )
        return _DUE_SECONDS

    def once(self) -> int:
        """Look at every record that is new since the last time; return how
        many of images there were."""
        # What is closed may still come, by an audit.
        vector = vectors.without_seals(self._log.vector())
        seen = 0
        for record in self._log.newer(self._cursor):
            if not isinstance(record, Record):
                continue
            self.worker.attempt(
                'Noting a record', functools.partial(self.noted, record)
            )
            if record.kind == 'holding':
                for holding in self._gatherer.told(record):
                    for holder in self._holders:
                        holder.holding_changed(holding)
            if record.kind in ('site', 'placement'):
                for holder in self._holders:
                    holder.record_changed(record)
            if record.kind == 'image':
                seen += 1
                self._show(record)
            if record.kind == 'placement':
                for image in self._log.states([f'image/{record.id}']):
                    if isinstance(image, Record):
                        self._show(image)
        self._cursor = vector
        return seen

    def _show(self, image: Record) -> None:
        bits = read_image_info(image)
        for holder in self._holders:
            holder.image_changed(image, bits)
