# SPDX-License-Identifier: Apache-2.0
"""The latest changes of images, copies and links that a node has noticed."""

import collections
import itertools
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.progress import PULL_STATES, State
from glance_geo.core.images.replica_reports import (
    ReplicaReport,
    is_complete_replica,
    is_healthy,
)
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import conflicts
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.worker import Worker
from glance_geo.replication.sync.peer_sync import PeerSync

KEPT = 5000
"""How many events an agent remembers."""


class Event(NamedTuple):
    """One change.

    :ivar at: when this node noticed it, in microseconds since 1970; later
        than that of the event before, whatever the clock does
    """

    at: int
    type: str
    image: str | None
    site: str | None


def _state(holding: ReplicaReport) -> State:
    if is_healthy(holding):
        return State.COMPLETE if is_complete_replica(holding) else State.SHARD
    told = (holding.get('pull') or {}).get('state')
    at_rest = State.PARTIAL if holding['here'] else State.NONE
    return next((each for each in PULL_STATES if each == told), at_rest)


class Events(Holder):
    """Remembers the latest events, in memory. Safe for several threads.

    :param syncs: site -> how it answers the exchange of records
    :param is_news: says whether what is shown now is new: an agent that starts
        is shown all records first
    """

    def __init__(
        self, syncs: Mapping[str, PeerSync], is_news: Callable[[], bool]
    ):
        self._syncs = syncs
        self._is_news = is_news
        self._lock = threading.Lock()
        self._events = collections.deque[Event]()
        # Nothing is missing of what happened after the first of these times.
        self._since = self._last = time.time_ns() // 1000
        self._states = collections.OrderedDict[object, object]()
        self._away: set[str] = set()

    @property
    def workers(self) -> Sequence[Worker]:
        return ()

    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        if not self._is_news():
            return
        state = bits.deleted or hash(
            (frozenset(record.context.items()), bits.ready, bits.name)
        )
        if self._differs(record.id, state):
            live = 'conflict' if conflicts(record) else 'changed'
            self._add(
                f'image.{"deleted" if bits.deleted else live}', record.id, None
            )

    def holding_changed(self, holding: ReplicaReport | None) -> None:
        if not holding or not self._is_news():
            return
        state = _state(holding)
        if self._differs((holding['image'], holding['node']), state):
            self._add(
                f'replica.{state.name.lower()}',
                holding['image'],
                holding['site'],
            )

    def due(self) -> Iterable[tuple[str, Callable[[], Any]]]:
        return [('Noting which sites answer', self._look_at_links)]

    def _look_at_links(self) -> None:
        for site, sync in list(self._syncs.items()):
            if sync.reachable is False and site not in self._away:
                self._away.add(site)
                self._add('site.unreachable', None, site)
            elif sync.reachable and site in self._away:
                self._away.discard(site)
                self._add('site.reachable', None, site)

    def _differs(self, key: object, state: object) -> bool:
        """Note a state; say whether the last one was another, as far as that
        is remembered."""
        with self._lock:
            before = self._states.pop(key, None)
            self._states[key] = state
            if len(self._states) > KEPT:
                self._states.popitem(last=False)
        return before != state

    def _add(self, kind: str, image: str | None, site: str | None) -> None:
        with self._lock:
            self._last = max(self._last + 1, time.time_ns() // 1000)
            self._events.append(Event(self._last, kind, image, site))
            if len(self._events) > KEPT:
                self._since = self._events.popleft().at

    def answer(self, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Tell up to ``limit`` events ``after`` a time, ``of`` one image or
        (None) all, and whether they are ``complete``. May be repeated."""
        with self._lock:
            found = (
                each._asdict()
                for each in self._events
                if each.at > asked['after']
                and asked['of'] in (None, each.image)
            )
            return {
                'events': list(itertools.islice(found, asked['limit'])),
                'complete': asked['after'] >= self._since,
            }
