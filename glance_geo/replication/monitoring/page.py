# SPDX-License-Identifier: Apache-2.0
"""The status page's WSGI application: its files, and its events."""

import ipaddress
from importlib import resources
from pathlib import Path

import webob
import webob.dec

from glance_geo.core import errors
from glance_geo.replication.monitoring.board import WATCHERS_MAXIMUM, Board
from glance_geo.replication.monitoring.catalogue import View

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
    # Otherwise nginx holds events back until its buffer is full.
    'X-Accel-Buffering': 'no',
}
_SEARCH_LENGTH = 255


class StatusPage:
    """Serves the page. Nothing can be changed through it.

    :param host: the name or address at which it listens
    :raises ConfigurationInvalid: the library that draws it is missing
    """

    def __init__(self, board: Board, host: str):
        self._board = board
        self._names = {'localhost', host.lower()}
        self._files = _files()

    @webob.dec.wsgify
    def __call__(self, request: webob.Request) -> webob.Response:
        response = self._answer(request)
        response.headers.update(_HEADERS)
        return response

    def _answer(self, request: webob.Request) -> webob.Response:
        if request.method not in ('GET', 'HEAD'):
            refusal = _refusal(405, 'The status page is read-only.')
            refusal.allow = ('GET', 'HEAD')
            return refusal
        if not self._is_own(request.domain):
            return _refusal(
                403,
                'The status page is not served under this name. Use its IP '
                'address or localhost; a proxy must send one of them as Host.',
            )
        path = request.environ['PATH_INFO']
        if path == '/events':
            return self._events(request)
        if path not in self._files:
            return _refusal(404, 'There is no such page. The status is at /.')
        body, kind = self._files[path]
        return webob.Response(body, content_type=kind)

    def _is_own(self, host: str) -> bool:
        """Say whether a request was meant for this server. Any web site can
        point a name of its own at 127.0.0.1, and read the page through the
        operator's browser (DNS rebinding)."""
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
            return _refusal(400, 'page must be a number, and search UTF-8.')
        watcher = self._board.watch(view)
        if watcher is None:
            return _refusal(
                503,
                f'{WATCHERS_MAXIMUM} browsers watch this agent already. Close '
                f'one, or open the page of another node.',
            )
        return webob.Response(
            app_iter=watcher, content_type='text/event-stream'
        )


def _refusal(status: int, text: str) -> webob.Response:
    return webob.Response(f'{text}\n', status, content_type='text/plain')


def _files() -> dict[str, tuple[bytes, str]]:
    """Return path -> content and type. No request reaches the disk."""
    try:
        from xstatic.pkg import d3
    except ImportError as error:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] status_listen: the page needs the Python package '
            f'XStatic-D3 ({error}): install it'
        ) from error
    own = resources.files('glance_geo.replication.monitoring') / 'static'
    found = {
        f'/{file.name}': (file.read_bytes(), kind)
        for file in (*own.iterdir(), Path(d3.BASE_DIR, 'd3.js'))
        if (kind := _TYPES.get(Path(file.name).suffix))
    }
    return {**found, '/': found['/index.html']}
