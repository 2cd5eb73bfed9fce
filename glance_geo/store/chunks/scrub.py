# SPDX-License-Identifier: Apache-2.0
"""Scrubbing: all that the packs hold is read again and again, slowly. A disk
may lose what nobody has read for long, and others rely on this copy.

What can't be read, or is not what its name says, is set aside, so that a node
which should have it fetches it from another one.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import logging
import os
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.store.chunks import compression, packs
from glance_geo.store.chunks.packs import PackReader, Place
from glance_geo.store.chunks.shared_state import OpenStore

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

# A pass begins so long after the last one did. After a restart, at most the
# last minute is read again.
_PASS_SECONDS = 7 * 86_400
_NOTED_SECONDS = 60.0
_NOTE = 'scrub'
_BATCH = 128


@dataclasses.dataclass(frozen=True)
class Scrubbed:
    """How far a store was read. Times are in seconds since 1970.

    :ivar began: when this pass did
    :ivar ended: when one did last; 0: none has yet
    :ivar is_over: it is not time for the next one yet
    :ivar pack: number of the pack that is read next; ``offset``: from there
    :ivar bytes: that were read in this pass
    :ivar damaged: chunks that were found so in it
    """

    began: int = 0
    ended: int = 0
    is_over: bool = True
    pack: int = 0
    offset: int = 0
    bytes: int = 0
    damaged: int = 0


class Scrub:
    """Reads the packs of one store, one after the other. For one thread."""

    def __init__(self, store: OpenStore):
        self._store = store
        self._noted_at = time.monotonic()
        self.state = Scrubbed()
        # What a damaged index says is made anew.
        with contextlib.suppress(TypeError, ValueError):
            found = Scrubbed(**(store.index.get_meta(_NOTE) or {}))
            if all(type(each) in (int, bool) for each in vars(found).values()):
                self.state = found

    def step(self, most: int) -> Scrubbed:
        """Read and verify about so many bytes more; return how far it is."""
        now, state = int(time.time()), self.state
        if state.is_over:
            # One that began in time to come was told by a wrong clock.
            if 0 <= now - state.began < _PASS_SECONDS:
                return state
            self.state = Scrubbed(now, state.ended, False)
        ends = self.state.bytes + most
        while self.state.bytes < ends:
            found = self._store.index.query(
                'SELECT id, file, entered FROM packs WHERE id >= ? '
                'ORDER BY id LIMIT 1',
                (self.state.pack,),
            )
            if not found:
                self._go_on(is_over=True, ended=now)
                self._note()
                break
            ((pack, file, entered),) = found
            self._read(pack, file, entered, ends)
        if time.monotonic() >= self._noted_at + _NOTED_SECONDS:
            self._note()
        return self.state

    def _go_on(self, **changes: Any) -> None:
        self.state = dataclasses.replace(self.state, **changes)

    def _note(self) -> None:
        self._noted_at = time.monotonic()
        # A full disk is read all the same.
        with contextlib.suppress(errors.StoreFull):
            self._store.index.set_meta(_NOTE, dataclasses.asdict(self.state))

    def _read(self, pack: int, file: str, entered: int, ends: int) -> None:
        """Read what follows in a pack.

        :param entered: up to where it is durable; it may still be written
        :param ends: how many bytes are to be read in this pass, for now
        """
        path = self._store.folder.packs / f'{file}.pack'
        is_torn = False

        def damage(at: int, text: str) -> None:
            nonlocal is_torn
            is_torn |= at < entered

        start = self.state.offset
        # What the system remembers of it tells nothing of the disk.
        _forget(path, start, ends - self.state.bytes)
        entries = packs.entries(path, damage, start)
        with contextlib.suppress(FileNotFoundError):  # compacted meanwhile
            while batch := list(itertools.islice(entries, _BATCH)):
                self._verify(pack, (entry.name for entry in batch))
                last = batch[-1]
                self._go_on(offset=last.offset + last.stored)
                if self.state.bytes >= ends or self.state.offset >= entered:
                    break
        _forget(path, start, self.state.offset - start)
        if is_torn:
            # The index knows what damaged headers led to.
            self._verify(pack, None)
        if self.state.bytes < ends or self.state.offset >= entered:
            self._go_on(pack=pack + 1, offset=0)

    def _verify(self, pack: int, names: Iterable[bytes] | None) -> None:
        """Read and verify chunks that are needed of a pack.

        :param names: of those that may be; None: all, which takes long
        """
        which, some = '', list(names or ())
        if names is not None:
            which = f' AND name IN ({",".join("?" * len(some))})'
        reader = PackReader(
            self._store.folder.packs, self._store.index.pack_file
        )
        for name, *place in self._store.index.query(
            'SELECT DISTINCT name, pack, offset, stored, raw, codec FROM '
            f'chunks WHERE pack = ?{which} ORDER BY offset',
            [pack, *some],
        ):
            found = Place(*place)
            bad = verify(self._store, reader, name, found)
            self._go_on(
                bytes=self.state.bytes + max(1, found.stored),
                damaged=self.state.damaged + (bad is not None),
            )
            if bad is not None:
                INCIDENTS.failed(
                    f'Scrubbing of chunk store {self._store.path}',
                    f'chunk {name.hex()}: {bad}',
                    logging.ERROR,
                )


def _forget(path: Path, start: int, length: int) -> None:
    """Have the system read a part of a file from the disk the next time."""
    with contextlib.suppress(OSError), open(path, 'rb') as file:
        os.posix_fadvise(
            file.fileno(), start, max(1, length), os.POSIX_FADV_DONTNEED
        )


def verify(
    store: OpenStore, reader: PackReader, name: bytes, place: Place
) -> str | None:
    """Read a chunk; one that is damaged is set aside. Return what is wrong
    with it; None: nothing, or it was replaced meanwhile."""
    try:
        stored = reader.read(place.pack, place.offset, place.stored)
        compression.unpack(name, place.codec, stored, place.raw)
    except (errors.ChunkCorrupt, errors.ChunkMissing) as error:
        where = f'{error} in pack {store.index.pack_file(place.pack)}'
        try:
            if store.damaged.quarantine(name, place, str(error)):
                return f'{where}; set aside'
        except errors.GeoError as refused:
            return f'{where}; not set aside: {refused}'
    return None
