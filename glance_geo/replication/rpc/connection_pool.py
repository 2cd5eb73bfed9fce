# SPDX-License-Identifier: Apache-2.0
"""Connections that are kept between requests.

The other end may have given one up meanwhile: its process was started again,
it lost power, a firewall forgot. Mostly that is seen before the connection is
used; what crosses on the way is seen only when no answer comes.
"""

from collections.abc import Callable
from typing import Any

import httpx

from glance_geo import logs

# It has a line for each request, and one read of an image makes hundreds.
logs.quiet('httpx', 'httpcore')


class KeptConnections(httpx.BaseTransport):
    """A transport; asks again, over a new connection, where a kept one broke
    before there was an answer.

    Every request must bear to be carried out twice, and have its content as
    bytes.

    :param make: returns a transport, given whether it keeps connections
    """

    def __init__(self, make: Callable[[bool], httpx.BaseTransport]):
        self._kept, self._new = make(True), make(False)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        connected = False

        def trace(event: str, _: Any) -> None:
            nonlocal connected
            connected = connected or event.startswith('connection.connect_')

        request.extensions = {**request.extensions, 'trace': trace}
        try:
            return self._kept.handle_request(request)
        except (httpx.ReadError, httpx.WriteError, httpx.RemoteProtocolError):
            if connected:
                raise
        return self._new.handle_request(request)

    def close(self) -> None:
        self._kept.close()
        self._new.close()
