# SPDX-License-Identifier: Apache-2.0
"""Apply bandwidth limits to the chunks that are downloaded from another site.

Each request asks only for as many chunks as the rate limiter has granted. A
transfer that waits for bandwidth therefore holds no connection, and no thread
on the other node. If a response is larger than the grant, it is read more
slowly, and TCP flow control throttles the sender.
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
from glance_geo.replication.transfer.first_request import (
    as_first_request_provider,
)
from glance_geo.replication.transfer.rate_limiter import RateLimiter

# Maximum wait for bandwidth when the caller can switch to another provider or
# to other chunks.
_ACQUIRE_TIMEOUT_SECONDS = 2.0


class LimitedProvider:
    """Wraps a remote chunk provider to enforce bandwidth limits and pauses.

    :param site: the provider's site, which selects the bandwidth limit
    """

    def __init__(
        self, provider: ChunkProvider, site: str, limiter: RateLimiter
    ):
        self._provider = provider
        self._site = site
        self._limiter = limiter

    @property
    def label(self) -> str:
        return self._provider.label

    @contextlib.contextmanager
    def chunks(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        priority: Priority = Priority.READ,
    ) -> Iterator[Iterator[bytes]]:
        """Download chunks from the provider within the bandwidth limits.

        :param names: hashes of the chunks
        :returns: a context manager that yields the chunks' contents in the
            order of ``names``, with b'' for a chunk that was not sent
        :raises TransferPaused: an operator has paused this image or site
        """
        ticket = self._limiter.create_ticket(self._site, priority, image)
        try:
            with contextlib.closing(
                self._frames(ticket, manifest, names)
            ) as frames:
                yield frames
        except errors.GeoError as error:
            # Includes errors of the caller, which verifies the chunks.
            self._limiter.record_failure(self._site, error)
            raise

    @contextlib.contextmanager
    def first_request(
        self, request: FirstRequest
    ) -> Iterator[Iterator[bytes]]:
        """Start reading an image in one round trip, within bandwidth limits.

        :param request: identifies the image and the byte range to read
        :returns: a context manager that yields the pieces of the manifest that
            the read needs first, followed by the first chunks
        :raises UnknownToPeer: the wrapped provider does not support this
            request
        """
        ticket = self._limiter.create_ticket(
            self._site, request.priority, request.image
        )
        try:
            granted = self._acquire(ticket, (request.limit + 2) * AVERAGE)
            with as_first_request_provider(self._provider).first_request(
                request
            ) as frames:
                yield self._throttle(ticket, frames, granted)
        except errors.UnknownToPeer:
            raise  # The request is unsupported; the link has not failed.
        except errors.GeoError as error:
            self._limiter.record_failure(self._site, error)
            raise
        finally:
            self._limiter.release(ticket)

    def _granted_frames(
        self, ticket: Ticket, manifest: bytes, names: PositionedNames
    ) -> Generator[bytes, None, None]:
        """Yield only the chunks that the bandwidth limit allows now.

        The scheduler requests the rest again, possibly from another provider.
        Returning early frees the thread for other requests.
        """
        self._check_paused(ticket.image)
        # A poll for new chunks names none, and needs almost no bandwidth.
        chunks = min(names.limit, len(names))
        nbytes = chunks * AVERAGE
        granted = nbytes and self._limiter.try_acquire(ticket, nbytes)[0]
        if granted < nbytes:
            names.on_throttled()
            granted = granted or self._acquire(
                ticket, nbytes, _ACQUIRE_TIMEOUT_SECONDS
            )
            if not granted:
                return
        limited = dataclasses.replace(
            names, limit=min(names.limit, max(1, granted // AVERAGE))
        )
        received = skipped = 0
        with self._provider.chunks(
            ticket.image, manifest, limited, ticket.priority
        ) as frames:
            for data in self._throttle(ticket, frames, granted):
                if not data:
                    skipped += 1
                    continue
                yield from itertools.repeat(b'', skipped)
                received, skipped = received + 1, 0
                yield data
            # Do this inside the block: the end of the response refers the
            # caller to other nodes for some of the skipped chunks.
            if received < limited.limit:
                yield from itertools.repeat(b'', skipped)

    def _check_paused(self, image: str) -> None:
        self._limiter.pauses.check(self._site, image)

    def _acquire(
        self, ticket: Ticket, nbytes: int, timeout: float = float('inf')
    ) -> int:
        return self._limiter.acquire(
            ticket, nbytes, lambda: self._check_paused(ticket.image), timeout
        )

    def _frames(
        self, ticket: Ticket, manifest: bytes, names: Sequence[bytes]
    ) -> Generator[bytes, None, None]:
        try:
            if isinstance(names, PositionedNames):
                yield from self._granted_frames(ticket, manifest, names)
                return
            while names:
                granted = self._acquire(ticket, len(names) * AVERAGE)
                batch = names[: max(1, granted // AVERAGE)]
                received = 0
                with self._provider.chunks(
                    ticket.image, manifest, batch, ticket.priority
                ) as frames:
                    for data in self._throttle(ticket, frames, granted):
                        received += 1
                        yield data
                if received < len(batch):
                    return
                names = names[len(batch) :]
        finally:
            self._limiter.release(ticket)

    def _throttle(
        self, ticket: Ticket, frames: Iterable[bytes], granted: int
    ) -> Iterator[bytes]:
        """Yield the frames, waiting for more bandwidth when they exceed the
        grant.
        """
        size = 0
        try:
            for data in frames:
                # Count the compressed size, if the provider reports it.
                size = getattr(frames, 'received', size + len(data))
                self._check_paused(ticket.image)
                while size > granted:
                    granted += self._acquire(ticket, size - granted)
                yield data
            size = getattr(frames, 'received', size)
        finally:
            self._limiter.record_bytes(ticket, size, granted)
