# SPDX-License-Identifier: Apache-2.0
"""Telling chunks by the difference from those of images that the asker has.

Which ones are like them is looked for in an index, of what those images have
and the wanted one has not: the rest is never asked for. It is made beside the
answers, and used as far as it is made.
"""

import contextlib
import itertools
import logging
import threading
import time
from collections.abc import Iterator, Mapping, Sequence

from glance_geo.core import errors
from glance_geo.core.images import deltas
from glance_geo.core.images.deltas import SimilarityIndex
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.replication.rpc import delta_frames
from glance_geo.replication.transfer.delta_bases import LocalDeltaBase
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    ManifestTable,
)

LOG = logging.getLogger(__name__)

# So many images that others fetch have an index, of so many chunks at most,
# which take 12 MB. One that was not used for a while gives way to a new one.
_INDEXES = 4
_CHUNKS = 32768
_IDLE_SECONDS = 60.0
# For so long after it was begun, answers wait for it for which no reader does.
# Each holds one of few threads; and who gives nothing for longer seems to have
# gone.
_MADE_SECONDS = 2.0
_LOADED = 16
# Beside others that went before it a chunk is compressed as well as that.
_WORTHWHILE = 0.5
# Names are hashes: so much of them tells nearly all apart.
_MARKS = 1 << 22

_Place = tuple[bytes, int, int]
"""(manifest, table, name)"""


class _Index:
    """Chunks by which those of one image may be told.

    :ivar chunks: as far as they are in it
    :ivar made: set when all are
    :ivar until: when nobody waits for that any more, in seconds
    :ivar used: when it was, in seconds
    """

    def __init__(self) -> None:
        self.chunks = SimilarityIndex[_Place](0)
        self.made = threading.Event()
        self.used = time.monotonic()
        self.until = self.used + _MADE_SECONDS

    def fill(
        self, wanted: ManifestIndex, bases: Sequence[LocalDeltaBase]
    ) -> None:
        """Add what some images have, and the wanted one has not."""
        known = bytearray(_MARKS)
        for _, table in _segments(wanted):
            for mark in _marks(table):
                known[mark] = 1
        own, room = [], _CHUNKS
        for base in bases:
            names = list(itertools.islice(_unknown(base, known), room))
            own.append((base, names))
            room -= len(names)
        self.chunks = SimilarityIndex(_CHUNKS - room)
        for base, names in own:
            for start in range(0, len(names), _LOADED):
                self._add(base, dict(names[start : start + _LOADED]))

    def _add(
        self, base: LocalDeltaBase, names: Mapping[bytes, tuple[int, int]]
    ) -> None:
        here, _ = base.view.load(list(names))
        for name, data in here.items():
            self.chunks.add((base.manifest, *names[name]), data)


def _unknown(
    base: LocalDeltaBase, known: bytearray
) -> Iterator[tuple[bytes, tuple[int, int]]]:
    """Yield (name, its place) of chunks that are not known, which they are
    then."""
    for number, table in _segments(base.tables):
        for index, mark in enumerate(_marks(table)):
            if not known[mark]:
                known[mark] = 1
                yield table[index], (number, index)


def _segments(tables: ManifestIndex) -> Iterator[tuple[int, ManifestTable]]:
    """Yield (number, table) of what is here of a manifest's segments."""
    with contextlib.suppress(errors.ChunkMissing):
        for number in tables.root.numbers.values():
            with contextlib.suppress(errors.ChunkMissing):
                yield number, tables.table(number)


def _marks(table: ManifestTable) -> Iterator[int]:
    for start in range(0, len(table.names), NAME_BYTES):
        yield int.from_bytes(table.names[start : start + 4]) % _MARKS


class Differences:
    """Tells chunks for those who have others. Safe for several threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._indexes: dict[tuple[bytes, frozenset[bytes]], _Index] = {}

    def frames(
        self,
        manifest: bytes,
        wanted: ManifestIndex,
        bases: Mapping[int, LocalDeltaBase],
        is_read: bool,
        chunks: Iterator[bytes],
    ) -> Iterator[bytes]:
        """Yield chunks of an image as ``rpc.delta_frames`` has them.

        :param bases: by their places in what the asker named
        :param is_read: a reader waits for them
        """
        index = self._index(manifest, wanted, list(bases.values()))
        if index is not None and not is_read:
            index.made.wait(index.until - time.monotonic())
        numbers = {base.manifest: which for which, base in bases.items()}
        for data in chunks:
            yield _frame(data, index, bases, numbers) if data else b''

    def _index(
        self,
        manifest: bytes,
        wanted: ManifestIndex,
        bases: Sequence[LocalDeltaBase],
    ) -> _Index | None:
        """Return what is known of some images by now; begin to make it."""
        key = manifest, frozenset(base.manifest for base in bases)
        now = time.monotonic()
        with self._lock:
            found = self._indexes.get(key)
            if found is not None:
                found.used = now
                return found
            for other, its in list(self._indexes.items()):
                # Each that is made takes a thread, and reads up to a gigabyte.
                if its.made.is_set() and now - its.used > _IDLE_SECONDS:
                    del self._indexes[other]
            if not bases or len(self._indexes) >= _INDEXES:
                return None
            found = self._indexes[key] = _Index()
        threading.Thread(
            target=_fill,
            args=(found, wanted, bases),
            name='differences',
            daemon=True,
        ).start()
        return found


def _fill(
    index: _Index, wanted: ManifestIndex, bases: Sequence[LocalDeltaBase]
) -> None:
    try:
        index.fill(wanted, bases)
    except errors.GeoError as error:
        LOG.debug('Chunks are told by fewer others: %s', error)
    finally:
        index.made.set()


def _frame(
    data: bytes,
    index: _Index | None,
    bases: Mapping[int, LocalDeltaBase],
    numbers: Mapping[bytes, int],
) -> bytes:
    found = index.chunks.find(data) if index is not None else []
    places = [(numbers[its], table, at) for its, table, at in found]
    if places:
        with contextlib.suppress(errors.ChunkMissing):
            delta = deltas.encode_delta(
                data, [bases[which].read(*at) for which, *at in places]
            )
            if len(delta) < len(data) * _WORTHWHILE:
                return delta_frames.frame(delta, places)
    return delta_frames.frame(data)
