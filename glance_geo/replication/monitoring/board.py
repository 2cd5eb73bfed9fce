# SPDX-License-Identifier: Apache-2.0
"""What the status page's watchers see, made once for all of them.

The page consists of parts: the overview, a list of images for each search, a
row for each image. One thread makes those that somebody watches, and rests
three times as long as it works. So more watchers, sites or images make the
page slower, and never the agent. Nothing is queued for a watcher: one that
reads slowly misses the states in between.
"""

import dataclasses
import json
import logging
import math
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core.images.replica_reports import shorten
from glance_geo.replication.monitoring.catalogue import View
from glance_geo.replication.rpc.wsgi_call import Live
from glance_geo.replication.runtime.worker import Worker

WATCHERS_MAXIMUM = 32
_FRESH_SECONDS = 2.0
_WORK_SECONDS = 0.2
_REST_PER_WORK = 3
_SHORTEST_REST, _LONGEST_REST = 0.2, 30.0
_TEXT_LENGTH = 300

Key = tuple[str, Any]
"""Names a part: its kind, and the view or the image that it is of."""
OVERVIEW: Key = ('overview', None)


@dataclasses.dataclass(frozen=True)
class _Part:
    """A part of the page.

    :ivar due: when to make it anew, by the monotonic clock
    :ivar event: as it is sent; empty: it was not made yet
    :ivar images: whose rows belong to it
    """

    due: float
    event: bytes = b''
    images: Sequence[str] = ()


class Board:
    """Keeps the parts that are watched up to date. Safe for several threads.

    :param makers: for ``overview``, ``list`` and ``row``, what returns the
        document; its ``images``, if any, name the rows that are to follow
    """

    def __init__(self, makers: Mapping[str, Callable[[Any], dict[str, Any]]]):
        self._makers = makers
        self._lock = threading.Lock()
        self._watchers: set[Watcher] = set()
        self._parts: dict[Key, _Part] = {}
        self._incidents = logs.Incidents(logging.getLogger(__name__))
        self.worker = Worker('status page', self._work)

    def watch(self, view: View) -> 'Watcher | None':
        """Return a stream of events, to be closed; None: too many watch."""
        with self._lock:
            if len(self._watchers) >= WATCHERS_MAXIMUM:
                return None
            watcher = Watcher(self, view)
            self._watchers.add(watcher)
        self.worker.wake()
        return watcher

    def leave(self, watcher: 'Watcher') -> None:
        """Do nothing more for a watcher. May be repeated."""
        with self._lock:
            self._watchers.discard(watcher)

    def events(self, view: View) -> dict[Key, bytes]:
        """Return all that a view shows now. Never waits."""
        parts, unmade = self._parts, _Part(0)
        found = {
            key: parts.get(key, unmade) for key in (OVERVIEW, ('list', view))
        }
        for part in list(found.values()):
            for image in part.images:
                found['row', image] = parts.get(('row', image), unmade)
        return {key: part.event for key, part in found.items()}

    def _work(self) -> float | None:
        began = time.monotonic()
        with self._lock:
            views = {watcher.view for watcher in self._watchers}
        # New parts go before most others, but ever new searches can't keep
        # the rest waiting for good.
        new = _Part(began - _LONGEST_REST)
        self._parts = {
            key: self._parts.get(key, new)
            for view in views
            for key in self.events(view)
        }
        if not views:
            return None
        if self._parts[OVERVIEW].due <= began:
            self._make(OVERVIEW)
        until = time.monotonic() + _WORK_SECONDS
        for key in sorted(self._parts, key=lambda its: self._parts[its].due):
            if self._parts[key].due > began or time.monotonic() > until:
                break
            self._make(key)
        # A watcher who comes meanwhile must not cut the rest short.
        rest = _REST_PER_WORK * (time.monotonic() - began)
        self.worker.pause(min(max(rest, _SHORTEST_REST), _LONGEST_REST))
        return 0.0

    def _make(self, key: Key) -> None:
        kind, subject = key
        try:
            document = self._makers[kind](subject)
        except Exception as error:
            self._incidents.failed(f'Making the status page, {kind}', error)
            document = {
                'error': f'the {kind} can not be read: see the log of '
                f'glance-geo-agent'
            }
        if kind == 'row':
            document = {**document, 'id': subject}
        text = json.dumps(_plain(document), separators=(',', ':'))
        self._parts[key] = _Part(
            time.monotonic() + _FRESH_SECONDS,
            f'event: {kind}\ndata: {text}\n\n'.encode(),
            document.get('images', ()),
        )


class Watcher(Live):
    """The server-sent events of one browser: what changed since it read."""

    def __init__(self, board: Board, view: View):
        self._board = board
        self.view = view

    def __iter__(self) -> Iterator[bytes]:
        sent: dict[Key, bytes] = {}
        yield b': connected\n\n'
        while True:
            now = self._board.events(self.view)
            yield b''.join(
                event for key, event in now.items() if sent.get(key) != event
            )
            sent = now

    def close(self) -> None:
        self._board.leave(self)


def _plain(value: Any) -> Any:
    """Return a document that JSON can hold, its texts short and without
    control characters: users and other sites choose many of them."""
    if isinstance(value, dict):
        return {name: _plain(its) for name, its in value.items()}
    if isinstance(value, list):
        return [_plain(its) for its in value]
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if value is None or isinstance(value, int):
        return value
    text = str(value)
    if len(text) <= _TEXT_LENGTH and text.isprintable():
        return text
    return shorten(text[: 2 * _TEXT_LENGTH], _TEXT_LENGTH)
