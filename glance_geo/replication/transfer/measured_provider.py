# SPDX-License-Identifier: Apache-2.0
"""Measuring what comes of each image, chunk by chunk, from whoever is asked.

Whoever fetches knows nothing of it: it is measured where providers are
handed out.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager

from glance_geo.core.interfaces.sources import ChunkProvider
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import FirstRequest
from glance_geo.replication.transfer.first_request import opener
from glance_geo.replication.transfer.stats import Movements


class MeasuredProvider:
    """A provider of which it is told what it gives."""

    def __init__(self, provider: ChunkProvider, movements: Movements):
        self._provider = provider
        self._movements = movements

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
    ) -> Iterator['_Measured']:
        """See ``ChunkProvider``."""
        with (
            self._asking(image, manifest, purpose) as came,
            self._provider.chunks(image, manifest, names, purpose) as frames,
        ):
            yield _Measured(frames, came)

    @contextlib.contextmanager
    def opening(self, asked: FirstRequest) -> Iterator['_Measured']:
        """See ``Opener``."""
        with (
            self._asking(asked.image, asked.manifest, asked.purpose) as came,
            opener(self._provider).opening(asked) as frames,
        ):
            yield _Measured(frames, came)

    def _asking(
        self, image: str, manifest: bytes, purpose: Priority
    ) -> AbstractContextManager[Callable[[int, int], None]]:
        source = self.label.removeprefix('site ').removeprefix('node ')
        return self._movements.asking(image, manifest, source, purpose)


class _Measured:
    """An answer's chunks, which are counted as they are taken."""

    def __init__(
        self, frames: Iterable[bytes], came: Callable[[int, int], None]
    ):
        self._frames = frames
        self._came = came
        self._own = self._counted = 0

    @property
    def received(self) -> int:
        """How many bytes came for it on the link by now."""
        # There it is compressed, if the provider can tell.
        return getattr(self._frames, 'received', self._own)

    def __iter__(self) -> Iterator[bytes]:
        for data in self._frames:
            self._own += len(data)
            self._count(len(data))
            yield data
        self._count(0)

    def _count(self, own: int) -> None:
        size = self.received - self._counted
        self._counted += size
        self._came(size, own)
