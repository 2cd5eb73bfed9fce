# SPDX-License-Identifier: Apache-2.0
"""The status page's WSGI application: static files and server-sent events."""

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
    # Otherwise nginx delays events until its buffer is full.
    'X-Accel-Buffering': 'no',
}
_SEARCH_LENGTH = 255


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
