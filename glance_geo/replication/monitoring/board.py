# SPDX-License-Identifier: Apache-2.0
"""Builds the content of the status page once for all connected browsers.

The page consists of sections: the overview, an image list for each search, and
a row for each image. One thread rebuilds the sections that are being watched,
and sleeps three times as long as it works. More browsers, sites or images
therefore slow down the page, but never the agent. Nothing is queued for a
browser: a slow reader skips intermediate states.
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
from glance_geo.core.user_messages import shorten
from glance_geo.replication.monitoring.catalogue import View
from glance_geo.replication.rpc.wsgi import Live
from glance_geo.replication.runtime.worker import Worker

WATCHERS_MAXIMUM = 32
_FRESH_SECONDS = 2.0
_WORK_SECONDS = 0.2
_REST_PER_WORK = 3
_SHORTEST_REST, _LONGEST_REST = 0.2, 30.0
_TEXT_LENGTH = 300

Key = tuple[str, Any]
"""Identifies a section by its kind and by the view or image that it shows."""
OVERVIEW: Key = ('overview', None)


@dataclasses.dataclass(frozen=True)
class _Part:
    """A cached section of the page.

    :ivar due: monotonic time at which to rebuild the section
    :ivar event: the encoded server-sent event; empty until first built
    :ivar images: IDs of the images whose rows belong to the section
    """

    due: float
    event: bytes = b''
    images: Sequence[str] = ()


class Board:
    """Builds the live content of the status page once for all browsers.

    The page consists of sections: an overview, an image list for each search,
    and a row for each image. The sections that browsers are watching are
    cached and refreshed in the background. Thread-safe.

    :param builders: maps each section type (``overview``, ``list``, ``row``)
        to a function that returns the section as a JSON object. If that object
        lists image IDs under ``images``, the rows of those images are also
        sent.
    """

    def __init__(
        self, builders: Mapping[str, Callable[[Any], dict[str, Any]]]
    ):
        self._builders = builders
        self._lock = threading.Lock()
        self._watchers: set[Watcher] = set()
        self._parts: dict[Key, _Part] = {}
        self._incidents = logs.Incidents(logging.getLogger(__name__))
        self.worker = Worker('status page', self._work)

    def watch(self, view: View) -> 'Watcher | None':
        """Subscribe a browser to the status page updates for an image search.

        :returns: an event stream that the caller must close, or None if
            ``WATCHERS_MAXIMUM`` browsers are already connected
        """
        with self._lock:
            if len(self._watchers) >= WATCHERS_MAXIMUM:
                return None
            watcher = Watcher(self, view)
            self._watchers.add(watcher)
        self.worker.wake()
        return watcher

    def leave(self, watcher: 'Watcher') -> None:
        """Unsubscribe a browser from status page updates. Idempotent."""
        with self._lock:
            self._watchers.discard(watcher)

    def events(self, view: View) -> dict[Key, bytes]:
        """Return the current status page content to send to one browser.

        Never blocks, because the content comes from a cache.

        :param view: the image search and page number that the user has
            selected
        :returns: one encoded server-sent event for each section of the page
            (the overview, the image list and each image's row); empty for a
            section that has not been built yet
        """
        parts, unbuilt = self._parts, _Part(0)
        sections = {
            key: parts.get(key, unbuilt) for key in (OVERVIEW, ('list', view))
        }
        for part in list(sections.values()):
            for image in part.images:
                sections['row', image] = parts.get(('row', image), unbuilt)
        return {key: part.event for key, part in sections.items()}

    def _work(self) -> float | None:
        started = time.monotonic()
        with self._lock:
            views = {watcher.view for watcher in self._watchers}
        # New sections take priority over most others, but a stream of new
        # searches must not starve the existing sections.
        new = _Part(started - _LONGEST_REST)
        self._parts = {
            key: self._parts.get(key, new)
            for view in views
            for key in self.events(view)
        }
        if not views:
            return None
        if self._parts[OVERVIEW].due <= started:
            self._build(OVERVIEW)
        until = time.monotonic() + _WORK_SECONDS
        for key in sorted(
            self._parts, key=lambda section_key: self._parts[section_key].due
        ):
            if self._parts[key].due > started or time.monotonic() > until:
                break
            self._build(key)
        # A newly connected browser must not shorten this pause.
        rest = _REST_PER_WORK * (time.monotonic() - started)
        self.worker.pause(min(max(rest, _SHORTEST_REST), _LONGEST_REST))
        return 0.0

    def _build(self, key: Key) -> None:
        kind, subject = key
        try:
            document = self._builders[kind](subject)
        except Exception as error:
            self._incidents.failed(
                f'Building the {kind} section of the status page', error
            )
            document = {
                'error': f'cannot read the {kind} section of the status '
                'page: see the log of glance-geo-agent'
            }
        if kind == 'row':
            document = {**document, 'id': subject}
        text = json.dumps(_sanitize(document), separators=(',', ':'))
        self._parts[key] = _Part(
            time.monotonic() + _FRESH_SECONDS,
            f'event: {kind}\ndata: {text}\n\n'.encode(),
            document.get('images', ()),
        )


class Watcher(Live):
    """A WSGI response body that streams status page updates to one browser.

    It yields a server-sent event whenever a section of the page changes. Close
    it to unsubscribe.

    :param board: the cache of the page content that all browsers share
    :param view: the image search and page number that the user has selected
    """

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


def _sanitize(value: Any) -> Any:
    """Make a value safe for JSON: truncate strings, drop control characters.

    Many of the strings come from users and other sites. Non-finite numbers
    become None.
    """
    if isinstance(value, dict):
        return {name: _sanitize(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_sanitize(item) for item in value]
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    if value is None or isinstance(value, int):
        return value
    text = str(value)
    if len(text) <= _TEXT_LENGTH and text.isprintable():
        return text
    return shorten(text[: 2 * _TEXT_LENGTH], _TEXT_LENGTH)
