# SPDX-License-Identifier: Apache-2.0
"""Count the bytes of each image that are received from each provider.

Providers are wrapped where they are handed out, so the downloading code needs
no knowledge of the measurement.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager

from glance_geo.core.interfaces.sources import ChunkProvider
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import FirstRequest
from glance_geo.replication.transfer.first_request import (
    as_first_request_provider,
)
from glance_geo.replication.transfer.stats import TransferTracker


class MeasuredProvider:
    """Wraps a chunk provider, and reports the received bytes to a tracker."""

    def __init__(self, provider: ChunkProvider, tracker: TransferTracker):
        self._provider = provider
        self._tracker = tracker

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
    ) -> Iterator['_CountedFrames']:
        """Download chunks from the provider, counting the received bytes.

        :param names: hashes of the chunks
        :returns: a context manager that yields the chunks' contents in the
            order of ``names``, with b'' for a chunk that was not sent
        """
        with (
            self._track_request(image, manifest, priority) as on_received,
            self._provider.chunks(image, manifest, names, priority) as frames,
        ):
            yield _CountedFrames(frames, on_received)

    @contextlib.contextmanager
    def first_request(
        self, request: FirstRequest
    ) -> Iterator['_CountedFrames']:
        """Start reading an image in one round trip, counting received bytes.

        :param request: identifies the image and the byte range to read
        :returns: a context manager that yields the pieces of the manifest that
            the read needs first, followed by the first chunks
        :raises UnknownToPeer: the wrapped provider does not support this
            request
        """
        with (
            self._track_request(
                request.image, request.manifest, request.priority
            ) as on_received,
            as_first_request_provider(self._provider).first_request(
                request
            ) as frames,
        ):
            yield _CountedFrames(frames, on_received)

    def _track_request(
        self, image: str, manifest: bytes, priority: Priority
    ) -> AbstractContextManager[Callable[[int, int], None]]:
        source = self.label.removeprefix('site ').removeprefix('node ')
        return self._tracker.track_request(image, manifest, source, priority)


class _CountedFrames:
    """The frames of a response, which are counted as they are consumed."""

    def __init__(
        self, frames: Iterable[bytes], on_received: Callable[[int, int], None]
    ):
        self._frames = frames
        self._on_received = on_received
        self._data_bytes = self._counted = 0

    @property
    def received(self) -> int:
        """The bytes of this response that have crossed the network so far."""
        # Use the compressed size, if the provider reports it.
        return getattr(self._frames, 'received', self._data_bytes)

    def __iter__(self) -> Iterator[bytes]:
        for data in self._frames:
            self._data_bytes += len(data)
            self._count(len(data))
            yield data
        self._count(0)

    def _count(self, data_bytes: int) -> None:
        size = self.received - self._counted
        self._counted += size
        self._on_received(size, data_bytes)
