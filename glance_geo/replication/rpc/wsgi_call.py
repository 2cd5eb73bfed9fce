# SPDX-License-Identifier: Apache-2.0
"""One call of a WSGI application, taken a piece at a time."""

import io
from collections.abc import Callable, Iterator
from typing import Any
from urllib.parse import unquote_to_bytes

from tornado import httputil

from glance_geo.replication.rpc.throttled_response import Paced

# So much of an answer is made at a time: enough that going to and fro between
# threads costs little beside it.
_PIECE = 256 * 1024
_BODILESS = 204, 304


def environ(
    start: httputil.RequestStartLine,
    headers: httputil.HTTPHeaders,
    body: bytes,
    address: str,
    scheme: str,
) -> dict[str, Any]:
    """Return what a WSGI application is called with."""
    path, _, query = start.path.partition('?')
    found: dict[str, Any] = {
        'REQUEST_METHOD': start.method,
        'SCRIPT_NAME': '',
        'PATH_INFO': unquote_to_bytes(path).decode('latin-1'),
        'QUERY_STRING': query,
        'REMOTE_ADDR': address,
        'SERVER_NAME': 'glance-geo',
        'SERVER_PORT': '0',
        'SERVER_PROTOCOL': start.version,
        'CONTENT_LENGTH': str(len(body)),
        'wsgi.version': (1, 0),
        'wsgi.url_scheme': scheme,
        'wsgi.input': io.BytesIO(body),
        'wsgi.errors': io.StringIO(),
        'wsgi.multithread': True,
        'wsgi.multiprocess': False,
        'wsgi.run_once': False,
    }
    for name, value in headers.get_all():
        key = name.upper().replace('-', '_')
        if key == 'CONTENT_TYPE':
            found[key] = value
        elif key != 'CONTENT_LENGTH':
            found[f'HTTP_{key}'] = value
    return found


class Live:
    """A body that is sent as it happens. It never blocks: it yields an empty
    piece while there is nothing to send, and is asked again a moment later."""


class Answer:
    """What an application answers. Each step is work for a lane.

    :ivar first: the first piece of the body
    :ivar is_live: whether the body is ``Live``
    :ivar is_whole: whether no piece follows those that were taken
    """

    def __init__(
        self, application: Callable[..., Any], called_with: dict[str, Any]
    ):
        self._said: tuple[str, list[tuple[str, str]]] | None = None
        self.is_whole = False
        self._items = application(called_with, self._start)
        self.is_live = isinstance(self._items, Live)
        # Checking for a protocol takes longer than sending a slice does.
        self._paced = self._items if isinstance(self._items, Paced) else None
        self._pieces: Iterator[bytes] = iter(self._items)
        try:
            self.first = self.more()
        except BaseException:
            self.close()
            raise

    def _start(
        self, status: str, headers: list[tuple[str, str]], exc_info: Any = None
    ) -> None:
        self._said = status, headers

    @property
    def start(self) -> httputil.ResponseStartLine:
        assert self._said is not None
        code, _, reason = self._said[0].partition(' ')
        return httputil.ResponseStartLine('HTTP/1.1', int(code), reason)

    @property
    def headers(self) -> httputil.HTTPHeaders:
        """The headers; to be asked for before ``more`` is."""
        assert self._said is not None
        found = httputil.HTTPHeaders()
        for name, value in self._said[1]:
            found.add(name, value)
        if self.is_whole and self.start.code not in _BODILESS:
            # In chunks, an end would follow what is there already.
            found.setdefault('Content-Length', str(len(self.first)))
        return found

    def more(self) -> bytes:
        """Return the next piece of the body."""
        parts, length = [], 0
        for part in self._pieces:
            parts.append(part)
            length += len(part)
            if length >= _PIECE or self.is_live:
                break
        else:
            self.is_whole = True
        return b''.join(parts)

    def wait(self, length: int) -> float:
        """Return in how many seconds to ask again whether so many bytes may
        go out; 0: they go now."""
        return 0.0 if self._paced is None else self._paced.wait(length)

    def close(self) -> None:
        close = getattr(self._items, 'close', None)
        if close is not None:
            close()
