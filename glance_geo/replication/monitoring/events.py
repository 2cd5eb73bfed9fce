# SPDX-License-Identifier: Apache-2.0
"""In-memory log of recent changes to images, replicas and site links."""

import collections
import itertools
from collections.abc import Mapping
from typing import NamedTuple

import cachetools

from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import conflicts
from glance_geo.core.replicas.model import Replica
from glance_geo.replication.cluster.peers import Peer
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.rpc.local_messages import (
    EventRow,
    EventsPage,
    EventsRequest,
)
from glance_geo.replication.runtime.clock import Clock

MAX_EVENTS = 5000
"""Number of events that an agent retains."""


class Event(NamedTuple):
    """A change to an image, a replica or a site's reachability.

    :ivar at: when this node observed the change, in microseconds since the
        epoch; strictly increasing, even if the clock is set back
    :ivar type: for example ``image.deleted`` or ``site.unreachable``
    """

    at: int
    type: str
    image: str | None
    site: str | None


class Events(ImageController):
    """Records recent image, replica and link events in memory.

    Only the record watcher's task adds events. Any thread may read them.

    :param peers: the other sites, with their reachability
    """

    def __init__(self, clock: Clock, peers: Mapping[str, Peer]):
        self._clock = clock
        self._peers = peers
        # The records that a starting agent replays must not produce events.
        self._is_live = False
        self._events = collections.deque[Event]()
        # The log is complete for all times after _since.
        self._since = self._last = clock.time_us()
        self._states = cachetools.LRUCache[object, object](MAX_EVENTS)
        self._unreachable: set[str] = set()

    def caught_up(self) -> None:
        self._is_live = True
        self._check_links()

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        if not self._is_live:
            return
        state = image_info.deleted or hash(
            (
                frozenset(record.context.items()),
                image_info.ready,
                image_info.name,
            )
        )
        if self._differs(record.id, state):
            live = 'conflict' if conflicts(record) else 'changed'
            self._add(
                f'image.{"deleted" if image_info.deleted else live}',
                record.id,
                None,
            )

    def report_changed(self, report: Replica | None) -> None:
        if not report or not self._is_live:
            return
        state = report.state
        if self._differs((report.image, report.node), state):
            self._add(
                f'replica.{state.name.lower()}', report.image, report.site
            )

    def _check_links(self) -> None:
        self._unreachable.intersection_update(self._peers)
        for site, peer in list(self._peers.items()):
            if peer.reachable is False and site not in self._unreachable:
                self._unreachable.add(site)
                self._add('site.unreachable', None, site)
            elif peer.reachable and site in self._unreachable:
                self._unreachable.discard(site)
                self._add('site.reachable', None, site)

    def _differs(self, key: object, state: object) -> bool:
        """Store a state; return True if the previous one differs or is
        unknown.
        """
        before = self._states.get(key)
        self._states[key] = state
        return before != state

    def _add(self, kind: str, image: str | None, site: str | None) -> None:
        self._last = max(self._last + 1, self._clock.time_us())
        self._events.append(Event(self._last, kind, image, site))
        if len(self._events) > MAX_EVENTS:
            # In this order, a reader cannot overlook the loss of the event.
            self._since = self._events[0].at
            self._events.popleft()

    def answer(self, request: EventsRequest) -> EventsPage:
        """Return the recorded events that match a query, oldest first."""
        matches = (
            EventRow(*event)
            for event in self._events.copy()
            if event.at > request.after and request.of in (None, event.image)
        )
        return EventsPage(
            list(itertools.islice(matches, request.limit)),
            complete=request.after >= self._since,
        )
