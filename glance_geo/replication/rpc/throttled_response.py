# SPDX-License-Identifier: Apache-2.0
"""Giving chunks to other sites no faster than their links' budgets have it.

An answer says itself when its next bytes may go out. The server waits for that
without a thread, and whoever takes the answer without an error.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Protocol, runtime_checkable

import webob

from glance_geo.core import errors
from glance_geo.core.topology import site_of
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.transfer.rate_limiter import RateLimiter

Call = Callable[[str, dict[str, Any]], webob.Response]


@runtime_checkable
class Paced(Protocol):
    """A body whose bytes wait for their turn."""

    def wait(self, length: int) -> float:
        """Return in how many seconds to ask again whether so many of its
        bytes may go; 0: they go now.

        :raises TransferPaused: no more are to go
        """


class _PacedBody:
    """An answer's body, as its link lets it go.

    :param check: raises TransferPaused if the operator has stopped it
    """

    def __init__(
        self,
        body: Iterable[bytes],
        flow: RateLimiter,
        site: str,
        priority: Priority,
        check: Callable[[], None],
    ):
        self._body = body
        self._flow = flow
        self._check = check
        self._claim = flow.create_ticket(site, priority)
        self._granted = 0

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._body)

    def wait(self, length: int) -> float:
        self._check()
        while self._granted < length:
            more, seconds = self._flow.try_acquire(
                self._claim, length - self._granted
            )
            if not more:
                self._flow.record_wait(self._claim, seconds)
                return seconds
            self._granted += more
        self._flow.record_bytes(self._claim, length, length)
        self._granted -= length
        return 0.0

    def close(self) -> None:
        self._flow.record_bytes(self._claim, 0, self._granted)
        self._flow.release(self._claim)
        close = getattr(self._body, 'close', None)
        if close is not None:
            close()


class Giving:
    """What a node gives to other sites.

    :param site: its own, whose nodes are no link apart
    """

    def __init__(self, site: str, flow: RateLimiter):
        self._site = site
        self._flow = flow

    def paced(self, call: Call) -> Call:
        """Return a call that gives chunks of an image as its link lets it."""

        def answer(caller: str, document: dict[str, Any]) -> webob.Response:
            peer = site_of(caller)
            if peer == self._site:
                return call(caller, document)

            def check() -> None:
                self._flow.pauses.check(peer, str(document.get('image')))

            try:
                check()
            except errors.TransferPaused as error:
                raise errors.PeerRefused(f'{error} there') from error
            response = call(caller, document)
            response.app_iter = _PacedBody(
                response.app_iter,
                self._flow,
                peer,
                Priority.from_wire(document.get('purpose')),
                check,
            )
            return response

        return answer
