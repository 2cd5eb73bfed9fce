# SPDX-License-Identifier: Apache-2.0
"""Retries requests that fail on a stale keep-alive connection.

The other end may have dropped a pooled connection after a restart, a power
failure or a firewall timeout. The pool usually detects this before reuse.
Otherwise the request fails without a response, and is sent again on a new
connection.
"""

from collections.abc import Callable
from typing import Any

import httpx

from glance_geo import logs

# These libraries log every request, and one image download makes hundreds.
logs.quiet('httpx', 'httpcore')


class ReconnectingTransport(httpx.BaseTransport):
    """An httpx transport that retries once if a reused connection fails before
    responding.

    The retry uses a new connection. Every request must be idempotent, and its
    content must be bytes.

    :param make: creates a transport; its argument selects whether to keep
        connections alive
    """

    def __init__(self, make: Callable[[bool], httpx.BaseTransport]):
        self._pooled, self._unpooled = make(True), make(False)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        connected = False

        def trace(event: str, _: Any) -> None:
            nonlocal connected
            connected = connected or event.startswith('connection.connect_')

        request.extensions = {**request.extensions, 'trace': trace}
        try:
            return self._pooled.handle_request(request)
        except (httpx.ReadError, httpx.WriteError, httpx.RemoteProtocolError):
            if connected:
                raise
        return self._unpooled.handle_request(request)

    def close(self) -> None:
        self._pooled.close()
        self._unpooled.close()
