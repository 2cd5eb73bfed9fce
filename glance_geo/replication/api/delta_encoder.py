# SPDX-License-Identifier: Apache-2.0
"""Encodes chunks as deltas against similar chunks that the requester already
has.

Similar chunks are looked up in an index of the requester's images (the delta
bases). Chunks that also occur in the requested image are not indexed. The
index is built in the background, and is used while still incomplete.
"""

import contextlib
import itertools
import logging
import threading
from collections.abc import Iterator, Mapping, Sequence

from glance_geo.core import errors
from glance_geo.core.images import deltas
from glance_geo.core.images.deltas import SimilarityIndex
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.replication.rpc import framing
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.delta import LocalDeltaBase
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    ManifestTable,
)

LOG = logging.getLogger(__name__)

# Maximum number of indexes, and of chunks in each (about 12 MB). An index that
# has been idle for a while is freed.
_INDEXES = 4
_CHUNKS = 32768
_IDLE_SECONDS = 60.0
# Background transfers wait for a new index for at most this long after its
# creation. Each waiting response occupies one of few threads, and a longer
# silence would make this node look unreachable.
_BUILD_WAIT_SECONDS = 2.0
_LOAD_BATCH = 16
# Send a delta only below this fraction of the chunk size. Ordinary stream
# compression achieves about the same ratio.
_MAX_DELTA_RATIO = 0.5
# Size of the table of seen chunks. Names are hashes, so 22 bits distinguish
# nearly all of them.
_MARKS = 1 << 22

_Position = tuple[bytes, int, int]
"""(manifest, table number, index in the table)"""
_IndexKey = tuple[bytes, frozenset[bytes]]
"""(manifest of the requested image, manifests of the bases)"""


class _Index:
    """A similarity index of the delta bases for one requested image.

    :ivar chunks: the chunks indexed so far
    :ivar built: set when indexing has finished
    :ivar wait_until: monotonic time after which responses no longer wait for
        indexing
    """

    def __init__(self, now: float):
        self.chunks = SimilarityIndex[_Position](0)
        self.built = threading.Event()
        self.wait_until = now + _BUILD_WAIT_SECONDS

    def fill(
        self, target: ManifestIndex, bases: Sequence[LocalDeltaBase]
    ) -> Iterator[None]:
        """Index the chunks that are in the bases but not in the target
        image. Each iteration of the result indexes one batch.
        """
        seen = bytearray(_MARKS)
        for _, table in _segments(target):
            for mark in _marks(table):
                seen[mark] = 1
        selected, remaining = [], _CHUNKS
        for base in bases:
            names = list(
                itertools.islice(_unseen_chunks(base, seen), remaining)
            )
            selected.append((base, names))
            remaining -= len(names)
        self.chunks = SimilarityIndex(_CHUNKS - remaining)
        for base, names in selected:
            for start in range(0, len(names), _LOAD_BATCH):
                self._add(base, dict(names[start : start + _LOAD_BATCH]))
                yield

    def _add(
        self, base: LocalDeltaBase, names: Mapping[bytes, tuple[int, int]]
    ) -> None:
        loaded, _ = base.view.load(list(names))
        for name, data in loaded.items():
            self.chunks.add((base.manifest, *names[name]), data)


def _unseen_chunks(
    base: LocalDeltaBase, seen: bytearray
) -> Iterator[tuple[bytes, tuple[int, int]]]:
    """Yield (name, position) of each chunk not seen yet, and mark it as
    seen.
    """
    for number, table in _segments(base.tables):
        for index, mark in enumerate(_marks(table)):
            if not seen[mark]:
                seen[mark] = 1
                yield table[index], (number, index)


def _segments(tables: ManifestIndex) -> Iterator[tuple[int, ManifestTable]]:
    """Yield (number, table) for each manifest segment that is stored
    locally.
    """
    with contextlib.suppress(errors.ChunkMissing):
        for number in tables.root.numbers.values():
            with contextlib.suppress(errors.ChunkMissing):
                yield number, tables.table(number)


def _marks(table: ManifestTable) -> Iterator[int]:
    for start in range(0, len(table.names), NAME_BYTES):
        yield int.from_bytes(table.names[start : start + 4]) % _MARKS


class DeltaEncoder:
    """Encodes chunks as deltas against images that the requester has.
    Thread-safe.
    """

    def __init__(self, runtime: Runtime):
        self._clock = runtime.clock
        self._indexes = ExpiringCache[_IndexKey, _Index](
            runtime, _INDEXES, _IDLE_SECONDS
        )
        self._scheduler = runtime.scheduler

    def frames(
        self,
        manifest: bytes,
        target: ManifestIndex,
        bases: Mapping[int, LocalDeltaBase],
        is_read: bool,
        chunks: Iterator[bytes],
    ) -> Iterator[bytes]:
        """Encode chunks for a response, as deltas where that saves space.

        One frame is yielded per chunk. It contains a delta against similar
        chunks that the requester has if that is much smaller, and otherwise
        the chunk itself (see ``rpc.framing`` for the format). An empty
        chunk yields an empty frame.

        :param manifest: hash of the requested image's manifest
        :param target: provides the chunk list of that manifest
        :param bases: images that both nodes store, by their position in the
            request
        :param is_read: a user's download is waiting, so do not wait until the
            chunks of ``bases`` have been indexed by similarity
        :param chunks: the data of the chunks to send
        """
        index = self._index(manifest, target, list(bases.values()))
        if index is not None and not is_read:
            self._clock.wait(
                index.built,
                max(0.0, index.wait_until - self._clock.monotonic()),
            )
        numbers = {
            base.manifest: base_number for base_number, base in bases.items()
        }
        for data in chunks:
            yield _frame(data, index, bases, numbers) if data else b''

    def _index(
        self,
        manifest: bytes,
        target: ManifestIndex,
        bases: Sequence[LocalDeltaBase],
    ) -> _Index | None:
        """Return the index for an image and its bases, starting to build it if
        necessary.

        The result is None if there are no bases, or too many indexes exist.
        """
        key = manifest, frozenset(base.manifest for base in bases)
        index = self._indexes.get(key)
        if index is not None or not bases:
            return index
        # Evicting an index that is in use would only cause it to be rebuilt.
        new_index = _Index(self._clock.monotonic())
        index = self._indexes.get_or_add(key, new_index)
        if index is new_index:
            steps = new_index.fill(target, bases)
            self._scheduler.spawn(
                'delta-index', lambda: self._build(key, new_index, steps)
            )
        return index

    def _build(
        self, key: _IndexKey, index: _Index, steps: Iterator[None]
    ) -> None:
        try:
            for _ in steps:
                # A build reads up to a gigabyte. Postpone the expiry, or the
                # next request would start a second build.
                self._indexes.get(key)
        except errors.GeoError as error:
            LOG.debug(
                'Cannot index all delta bases, so fewer chunks are sent as '
                'deltas: %s',
                error,
            )
        finally:
            index.built.set()


def _frame(
    data: bytes,
    index: _Index | None,
    bases: Mapping[int, LocalDeltaBase],
    numbers: Mapping[bytes, int],
) -> bytes:
    similar = index.chunks.find(data) if index is not None else []
    positions = [
        (numbers[manifest], table, offset)
        for manifest, table, offset in similar
    ]
    if positions:
        with contextlib.suppress(errors.ChunkMissing):
            delta = deltas.encode_delta(
                data,
                [
                    bases[base_number].read(*offset)
                    for base_number, *offset in positions
                ],
            )
            if len(delta) < len(data) * _MAX_DELTA_RATIO:
                return framing.delta_frame(delta, positions)
    return framing.delta_frame(data)
