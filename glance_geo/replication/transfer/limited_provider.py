# SPDX-License-Identifier: Apache-2.0
"""Chunks from another site, no faster than its link's budget has it.

A provider is asked for as many chunks as may come at the moment, and again for
more: who waits for the budget holds no connection, and no thread of the other
node. What comes beyond that is waited for while it comes, and TCP holds the
sender back.
"""

import contextlib
import dataclasses
import itertools
from collections.abc import Generator, Iterable, Iterator, Sequence

from glance_geo.core import errors
from glance_geo.core.images.chunker import AVERAGE
from glance_geo.core.interfaces.sources import ChunkProvider
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import FirstRequest, PositionedNames
from glance_geo.core.transfer.token_bucket import Ticket
from glance_geo.replication.transfer.first_request import opener
from glance_geo.replication.transfer.rate_limiter import Flow

# For so long somebody waits who may ask others, or for something else.
_SECONDS = 2.0


class LimitedProvider:
    """A provider at the other end of a link.

    :param site: where it is
    """

    def __init__(self, provider: ChunkProvider, site: str, flow: Flow):
        self._provider = provider
        self._site = site
        self._flow = flow

    @property
    def label(self) -> str:
        return self._provider.label

    @contextlib.contextmanager
    def chunks(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        purpose: Priority = Priority.READ,
    ) -> Iterator[Iterator[bytes]]:
        """See ``ChunkProvider``.

        :raises TransferPaused: the operator has stopped it
        """
        claim = self._flow.claim(self._site, purpose, image)
        try:
            with contextlib.closing(
                self._frames(claim, manifest, names)
            ) as frames:
                yield frames
        except errors.GeoError as error:
            # Also of whoever takes the chunks, and finds them wrong.
            self._flow.failed(self._site, error)
            raise

    @contextlib.contextmanager
    def opening(self, asked: FirstRequest) -> Iterator[Iterator[bytes]]:
        """See ``Opener``."""
        claim = self._flow.claim(self._site, asked.purpose, asked.image)
        try:
            granted = self._take(claim, (asked.limit + 2) * AVERAGE)
            with opener(self._provider).opening(asked) as frames:
                yield self._paid(claim, frames, granted)
        except errors.UnknownToPeer:
            raise  # not a link failure: the provider has no such call
        except errors.GeoError as error:
            self._flow.failed(self._site, error)
            raise
        finally:
            self._flow.leave(claim)

    def _some(
        self, claim: Ticket, manifest: bytes, names: PositionedNames
    ) -> Generator[bytes, None, None]:
        """Yield what may come now: who asks so asks again for the rest, and
        perhaps somebody else. His thread is needed otherwise."""
        self._check(claim.image)
        # Who only asks what is there by now moves next to nothing.
        chunks = min(names.limit, len(names))
        wanted = chunks * AVERAGE
        granted = wanted and self._flow.ask(claim, wanted)[0]
        if granted < wanted:
            names.on_throttled()
            granted = granted or self._take(claim, wanted, _SECONDS)
            if not granted:
                return
        fewer = dataclasses.replace(
            names, limit=min(names.limit, max(1, granted // AVERAGE))
        )
        came = passed = 0
        with self._provider.chunks(
            claim.image, manifest, fewer, claim.purpose
        ) as frames:
            for data in self._paid(claim, frames, granted):
                if not data:
                    passed += 1
                    continue
                yield from itertools.repeat(b'', passed)
                came, passed = came + 1, 0
                yield data
            # Here still: at its end, the answer tells who has some of these.
            if came < fewer.limit:
                yield from itertools.repeat(b'', passed)

    def _check(self, image: str) -> None:
        self._flow.pauses.check(self._site, image)

    def _take(
        self, claim: Ticket, wanted: int, patience: float = float('inf')
    ) -> int:
        return self._flow.take(
            claim, wanted, lambda: self._check(claim.image), patience
        )

    def _frames(
        self, claim: Ticket, manifest: bytes, names: Sequence[bytes]
    ) -> Generator[bytes, None, None]:
        try:
            if isinstance(names, PositionedNames):
                yield from self._some(claim, manifest, names)
                return
            while names:
                granted = self._take(claim, len(names) * AVERAGE)
                some = names[: max(1, granted // AVERAGE)]
                came = 0
                with self._provider.chunks(
                    claim.image, manifest, some, claim.purpose
                ) as frames:
                    for data in self._paid(claim, frames, granted):
                        came += 1
                        yield data
                if came < len(some):
                    return
                names = names[len(some) :]
        finally:
            self._flow.leave(claim)

    def _paid(
        self, claim: Ticket, frames: Iterable[bytes], granted: int
    ) -> Iterator[bytes]:
        """Yield what comes, and wait when that is more than was granted."""
        size = 0
        try:
            for data in frames:
                # On the link it is compressed, if the provider can tell.
                size = getattr(frames, 'received', size + len(data))
                self._check(claim.image)
                while size > granted:
                    granted += self._take(claim, size - granted)
                yield data
            size = getattr(frames, 'received', size)
        finally:
            self._flow.moved(claim, size, granted)
