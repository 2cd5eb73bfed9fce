# SPDX-License-Identifier: Apache-2.0
"""Applies bandwidth limits to responses that send chunks to other sites.

The response body reports when its next bytes may be sent. The server waits
without occupying a thread, and does not count the delay against the client.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

import webob

from glance_geo.core import errors
from glance_geo.core.topology import site_of
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.transfer.rate_limiter import RateLimiter

Call = Callable[[str, dict[str, Any]], webob.Response]


class _RateLimitedBody:
    """A response body that acquires bandwidth from a rate limiter.

    :param check: raises TransferPaused if an operator has paused the transfer
    """

    def __init__(
        self,
        body: Iterable[bytes],
        limiter: RateLimiter,
        site: str,
        priority: Priority,
        check: Callable[[], None],
    ):
        self._body = body
        self._limiter = limiter
        self._check = check
        self._ticket = limiter.create_ticket(site, priority)
        self._granted = 0

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._body)

    def wait(self, length: int) -> float:
        self._check()
        while self._granted < length:
            more, seconds = self._limiter.try_acquire(
                self._ticket, length - self._granted
            )
            if not more:
                self._limiter.record_wait(self._ticket, seconds)
                return seconds
            self._granted += more
        self._limiter.record_bytes(self._ticket, length, length)
        self._granted -= length
        return 0.0

    def close(self) -> None:
        self._limiter.record_bytes(self._ticket, 0, self._granted)
        self._limiter.release(self._ticket)
        close = getattr(self._body, 'close', None)
        if close is not None:
            close()


class ResponseThrottle:
    """Applies bandwidth limits and operator pauses to the chunks sent to other
    sites.

    :param site: name of the local site, whose nodes are exempt
    """

    def __init__(self, site: str, limiter: RateLimiter):
        self._site = site
        self._limiter = limiter

    def wrap(self, call: Call) -> Call:
        """Wrap a chunk request handler so that its responses obey the
        bandwidth limit.

        The wrapper raises ``PeerRefused`` if an operator has paused the
        transfer.
        """

        def throttled(caller: str, message: dict[str, Any]) -> webob.Response:
            peer = site_of(caller)
            if peer == self._site:
                return call(caller, message)

            def check() -> None:
                self._limiter.pauses.check(peer, str(message.get('image')))

            try:
                check()
            except errors.TransferPaused as error:
                raise errors.PeerRefused(
                    f'{error} at the sending site'
                ) from error
            response = call(caller, message)
            response.app_iter = _RateLimitedBody(
                response.app_iter,
                self._limiter,
                peer,
                Priority.from_wire(message.get('purpose')),
                check,
            )
            return response

        return throttled
