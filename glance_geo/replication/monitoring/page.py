# SPDX-License-Identifier: Apache-2.0
"""The status page: a WSGI application for static files and server-sent events.

The page consists of sections: the overview, an image list for each search, and
a row for each image. One task rebuilds the sections that are being watched,
and rests three times as long as it works. More browsers, sites or images
therefore slow down the page, but never the agent. Nothing is queued for a
browser: a slow reader skips intermediate states.
"""

import dataclasses
import ipaddress
import json
import logging
import math
import threading
from collections.abc import Iterator, Sequence
from importlib import resources
from pathlib import Path
from typing import Any

import webob
import webob.dec

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.user_messages import shorten
from glance_geo.replication.monitoring.catalogue import View
from glance_geo.replication.monitoring.page_model import PageModel
from glance_geo.replication.rpc.wsgi import Live
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)

WATCHERS_MAXIMUM = 32
_FRESH_SECONDS = 2.0
_WORK_SECONDS = 0.2
_REST_PER_WORK = 3
# The shortest pause in seconds between two builds of the page's sections.
_SHORTEST_REST = 0.2
# The longest pause in seconds, so that a slow build cannot freeze the page.
_LONGEST_REST = 30.0
_TEXT_LENGTH = 300
_TYPES = {
    '.html': 'text/html',
    '.css': 'text/css',
    '.js': 'text/javascript',
    '.svg': 'image/svg+xml',
}
_HEADERS = {
    # With Trusted Types, a browser refuses to parse any text as markup.
    'Content-Security-Policy': "default-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'",
    'X-Content-Type-Options': 'nosniff',
    'Referrer-Policy': 'no-referrer',
    'Cache-Control': 'no-store',
    # Otherwise nginx delays events until its buffer is full.
    'X-Accel-Buffering': 'no',
}
_SEARCH_LENGTH = 255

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

    The sections that browsers are watching are cached, and refreshed in the
    background. Thread-safe.
    """

    def __init__(self, runtime: Runtime, model: PageModel):
        self._clock = runtime.clock
        self._model = model
        # Protects ``_watchers``, which request threads change.
        self._lock = threading.Lock()
        self._watchers: set[Watcher] = set()
        self._parts: dict[Key, _Part] = {}
        self._rest_until = -math.inf
        self._incidents = logs.Incidents(LOG, self._clock.monotonic)
        self._task = runtime.task('status page', self._work)

    def start(self) -> None:
        """Start building the sections that browsers watch."""
        self._task.start()

    def stop(self) -> None:
        """Stop building sections."""
        self._task.stop()

    def watch(self, view: View) -> 'Watcher | None':
        """Subscribe a browser to the status page updates for an image search.

        :returns: an event stream that the caller must close, or None if
            ``WATCHERS_MAXIMUM`` browsers are already connected
        """
        watcher = Watcher(self, view)
        with self._lock:
            if len(self._watchers) >= WATCHERS_MAXIMUM:
                return None
            self._watchers.add(watcher)
        self._task.wake()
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
        started = self._clock.monotonic()
        # A newly connected browser must not shorten the rest.
        if started < self._rest_until:
            return self._rest_until - started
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
        until = self._clock.monotonic() + _WORK_SECONDS
        for key in sorted(
            self._parts, key=lambda section_key: self._parts[section_key].due
        ):
            if (
                self._parts[key].due > started
                or self._clock.monotonic() > until
            ):
                break
            self._build(key)
        ended = self._clock.monotonic()
        rest = _REST_PER_WORK * (ended - started)
        rest = min(max(rest, _SHORTEST_REST), _LONGEST_REST)
        self._rest_until = ended + rest
        return rest

    def _read(self, kind: str, subject: Any) -> dict[str, Any]:
        if kind == 'overview':
            return self._model.overview()
        if kind == 'list':
            return self._model.image_list(subject)
        return self._model.image_row(subject)

    def _build(self, key: Key) -> None:
        kind, subject = key
        try:
            document = self._read(kind, subject)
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
            self._clock.monotonic() + _FRESH_SECONDS,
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


class StatusPage:
    """WSGI application that serves the agent's read-only status page.

    :param board: provides the live content
    :param host: the host name or address on which the server listens
    :raises ConfigurationInvalid: the XStatic-D3 package is missing
    """

    def __init__(self, board: Board, host: str):
        self._board = board
        self._names = {'localhost', host.lower()}
        self._files = _files()

    @webob.dec.wsgify
    def __call__(self, request: webob.Request) -> webob.Response:
        response = self._respond(request)
        response.headers.update(_HEADERS)
        return response

    def _respond(self, request: webob.Request) -> webob.Response:
        if request.method not in ('GET', 'HEAD'):
            response = _error_response(405, 'The status page is read-only.')
            response.allow = ('GET', 'HEAD')
            return response
        if not self._is_allowed_host(request.domain):
            return _error_response(
                403,
                'The status page is not served under this host name. Use '
                'its IP address or localhost; a proxy must send one of them '
                'in the Host header.',
            )
        path = request.environ['PATH_INFO']
        if path == '/events':
            return self._events(request)
        if path not in self._files:
            return _error_response(
                404, 'There is no such page. The status is at /.'
            )
        body, kind = self._files[path]
        return webob.Response(body, content_type=kind)

    def _is_allowed_host(self, host: str) -> bool:
        """Return True if the Host header names this server.

        This prevents DNS rebinding, in which a web site points its own name at
        127.0.0.1 and reads the page through the operator's browser.
        """
        try:
            ipaddress.ip_address(host.strip('[]'))
        except ValueError:
            return host.lower() in self._names
        return True

    def _events(self, request: webob.Request) -> webob.Response:
        try:
            view = View(
                request.GET.get('search', '')[:_SEARCH_LENGTH],
                max(0, int(request.GET.get('page', 0))),
            )
        except ValueError:
            return _error_response(
                400,
                'The "page" parameter must be a number, and "search" must '
                'be UTF-8.',
            )
        watcher = self._board.watch(view)
        if watcher is None:
            return _error_response(
                503,
                f'The limit of {WATCHERS_MAXIMUM} browsers connected to this '
                'agent is reached. Close one, or open the status page of '
                'another node.',
            )
        return webob.Response(
            app_iter=watcher, content_type='text/event-stream'
        )


def _error_response(status: int, text: str) -> webob.Response:
    return webob.Response(f'{text}\n', status, content_type='text/plain')


def _files() -> dict[str, tuple[bytes, str]]:
    """Load the static files into memory, as {path: (content, MIME type)}."""
    try:
        from xstatic.pkg import d3
    except ImportError as error:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] status_listen: the page needs the Python package '
            f'XStatic-D3 ({error}): install it'
        ) from error
    static_dir = (
        resources.files('glance_geo.replication.monitoring') / 'static'
    )
    files = {
        f'/{file.name}': (file.read_bytes(), kind)
        for file in (*static_dir.iterdir(), Path(d3.BASE_DIR, 'd3.js'))
        if (kind := _TYPES.get(Path(file.name).suffix))
    }
    return {**files, '/': files['/index.html']}
