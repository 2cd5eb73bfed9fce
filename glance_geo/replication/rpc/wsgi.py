# SPDX-License-Identifier: Apache-2.0
"""Calls a WSGI application, and reads its response body piece by piece."""

import io
from collections.abc import Callable, Iterator
from typing import Any, Protocol, runtime_checkable
from urllib.parse import unquote_to_bytes

from tornado import httputil

PEER_ENVIRON = 'glance_geo.peer_certificate'
"""The key of the client's certificate in the WSGI environment."""
# Bytes of a response produced at a time, enough to make the cost of switching
# threads negligible.
_PIECE = 256 * 1024
_BODILESS = 204, 304


def environ(
    start: httputil.RequestStartLine,
    headers: httputil.HTTPHeaders,
    body: bytes,
    address: str,
    scheme: str,
) -> dict[str, Any]:
    """Build the WSGI environment (PEP 3333) for an HTTP request.

    :param address: the client's address
    :param scheme: ``http`` or ``https``
    """
    path, _, query = start.path.partition('?')
    variables: dict[str, Any] = {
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
            variables[key] = value
        elif key != 'CONTENT_LENGTH':
            variables[f'HTTP_{key}'] = value
    return variables


@runtime_checkable
class ThrottledBody(Protocol):
    """A WSGI response body that is subject to a bandwidth limit."""

    def wait(self, length: int) -> float:
        """Request permission to send ``length`` bytes, without blocking.

        :returns: 0 if the bytes may be sent now, or else the seconds to wait
            before calling again
        :raises TransferPaused: an operator has paused the transfer
        """


class Live:
    """Marks a WSGI response body as an event stream, whose pieces are sent at
    once.

    Such a body must never block. It yields an empty piece when it has nothing
    to send, and the server polls it again shortly.
    """


class WSGIResponse:
    """Calls a WSGI application, and provides its response in pieces of about
    256 KiB.

    The constructor and ``more`` run application code, so call them in a worker
    thread.

    :ivar first: the first piece of the body
    :ivar is_live: whether the body is an event stream (``Live``)
    :ivar is_complete: whether the last piece has been read
    """

    def __init__(
        self, application: Callable[..., Any], wsgi_environ: dict[str, Any]
    ):
        self._status_and_headers: tuple[str, list[tuple[str, str]]] | None = (
            None
        )
        self.is_complete = False
        self._items = application(wsgi_environ, self._start)
        self.is_live = isinstance(self._items, Live)
        # Check once: a protocol check takes longer than sending a slice.
        self._throttled = (
            self._items if isinstance(self._items, ThrottledBody) else None
        )
        self._pieces: Iterator[bytes] = iter(self._items)
        try:
            self.first = self.more()
            # This saves a call in a worker thread for each block.
            if self._status_and_headers is not None:
                length = 'Content-Length', str(len(self.first))
                self.is_complete |= length in self._status_and_headers[1]
        except BaseException:
            self.close()
            raise

    def _start(
        self, status: str, headers: list[tuple[str, str]], exc_info: Any = None
    ) -> None:
        self._status_and_headers = status, headers

    @property
    def start(self) -> httputil.ResponseStartLine:
        """The HTTP status line of the response."""
        assert self._status_and_headers is not None
        code, _, reason = self._status_and_headers[0].partition(' ')
        return httputil.ResponseStartLine('HTTP/1.1', int(code), reason)

    @property
    def headers(self) -> httputil.HTTPHeaders:
        """The response headers. Read them before calling ``more``."""
        assert self._status_and_headers is not None
        headers = httputil.HTTPHeaders()
        for name, value in self._status_and_headers[1]:
            headers.add(name, value)
        if self.is_complete and self.start.code not in _BODILESS:
            # Avoid chunked encoding, which would need a separate terminator.
            headers.setdefault('Content-Length', str(len(self.first)))
        return headers

    def more(self, size: int = 0) -> bytes:
        """Produce the next piece of the body, and set ``is_complete`` after
        the last one. An empty part from the application ends a piece early.

        :param size: the preferred size in bytes, if more than 256 KiB
        """
        parts, length, size = [], 0, max(size, _PIECE)
        for part in self._pieces:
            parts.append(part)
            length += len(part)
            if length >= size or self.is_live or (length and not part):
                break
        else:
            self.is_complete = True
        return b''.join(parts)

    def wait(self, length: int) -> float:
        """Request permission from the bandwidth limit to send ``length``
        bytes.

        :returns: 0 if the bytes may be sent now, or else the seconds to wait
            before calling again
        """
        return 0.0 if self._throttled is None else self._throttled.wait(length)

    def close(self) -> None:
        """Close the application's response iterable, as WSGI requires."""
        close = getattr(self._items, 'close', None)
        if close is not None:
            close()
