# SPDX-License-Identifier: Apache-2.0
"""Checking a chunk store: the index, the packs, the data, the images.

What is found damaged is set aside, so that a read, or a repair, fetches it
from another site.
"""

from __future__ import annotations

import dataclasses
import random
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from glance_geo.core import errors
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.store.chunks import consistency, packs, scrub
from glance_geo.store.chunks.packs import PackReader, Place

if TYPE_CHECKING:
    from glance_geo.store.chunks.chunkstore import ChunkStore

"""Told what is checked, how many units are done, and of how many."""

_ROWS = 5000
_REBUILD = '"glance-geo store rebuild-index" makes it anew'


@dataclasses.dataclass(frozen=True)
class Problem:
    """Something that is not as it must be.

    :ivar kind: ``index``, ``pack``, ``chunk`` or ``image``
    :ivar what: the pack's file, the chunk's name or the image's id
    :ivar manifest: of an image
    """

    kind: str
    what: str
    text: str
    manifest: bytes | None = None


@dataclasses.dataclass(frozen=True)
class Expected:
    """An image that metadata says is held here.

    :ivar names: the ids that its references may be under
    :ivar whole: all of it, not a part
    """

    image: str
    names: frozenset[str]
    manifest: bytes
    whole: bool


def check(
    store: ChunkStore,
    share: float = 0.0,
    seed: int | None = None,
    progress: ProgressReporter = ignore_progress,
    expected: Iterable[Expected] = (),
) -> Iterator[Problem]:
    """Yield what is wrong with a store. May run beside everything else.

    :param share: of the chunks whose bytes are read and verified, 0 to 1
    :param expected: what metadata says is here
    """
    for (line,) in store.index.query('PRAGMA integrity_check'):
        if line != 'ok':
            yield Problem('index', 'index.db', f'{line}; {_REBUILD}')
    mistyped = store.index.mistyped()
    if mistyped:
        yield Problem(
            'index',
            'index.db',
            f'values of a wrong type in {", ".join(mistyped)}; {_REBUILD}',
        )
        return  # what else it says can't be gone by
    for path in consistency.unknown_packs(store):
        yield Problem(
            'pack', path.stem, f'the index does not know it; {_REBUILD}'
        )
    yield from _packs(store, progress)
    if share:
        yield from _data(store, share, random.Random(seed), progress)
    for key, _ in consistency.lost_references(store).values():
        yield Problem(
            'index',
            'index.db',
            f'the reference of image {key[0]} '
            f'is lost; the next collection takes it back',
        )
    named = set()
    for problem in _images(store, progress):
        named.add((problem.what, problem.manifest))
        yield problem
    yield from _held(store, expected, named)


def _packs(store: ChunkStore, progress: ProgressReporter) -> Iterator[Problem]:
    known = store.index.packs()
    needed: dict[int, int] = dict(
        store.index.query(
            'SELECT pack, max(offset + stored) FROM chunks GROUP BY pack'
        )
    )
    for done, (pack, end) in enumerate(sorted(needed.items())):
        progress('packs', done, len(needed))
        file = known.get(pack, str(pack))
        path = store.folder.packs / f'{file}.pack'
        try:
            size = path.stat().st_size
        except FileNotFoundError:
            size = -1
        if size < end and not _moved(store, pack):
            lost = _set_aside(store, pack, size)
            yield Problem(
                'pack',
                file,
                (
                    'the file is missing'
                    if size < 0
                    else f'cut short: {size} of {end} bytes'
                )
                + f'; {lost} chunks set aside',
            )
        if size >= 0:
            yield from _headers(file, path, end)
    progress('packs', len(needed), len(needed))


def _headers(file: str, path: Path, end: int) -> Iterator[Problem]:
    """Yield the damage before the end of the last chunk that is needed.

    What follows may be torn: it is being written, or was when the power went.
    """
    found: list[tuple[int, str]] = []
    try:
        for _ in packs.entries(
            path, lambda at, text: found.append((at, text))
        ):
            pass
    except FileNotFoundError:
        return  # compacted meanwhile
    for at, text in found:
        if at < end:
            yield Problem('pack', file, f'{text} at byte {at}')


def _moved(store: ChunkStore, pack: int) -> bool:
    """Say whether a compaction emptied a pack meanwhile."""
    return not store.index.query(
        'SELECT 1 FROM chunks WHERE pack = ? LIMIT 1', (pack,)
    )


def _set_aside(store: ChunkStore, pack: int, size: int) -> int:
    rows = store.index.query(
        'SELECT DISTINCT name, pack, offset, stored, raw, codec FROM chunks '
        'WHERE pack = ? AND offset + stored > ?',
        (pack, size),
    )
    try:
        for row in rows:
            store.damaged.set_aside(
                row[0], Place(*row[1:]), 'its pack is missing or cut short'
            )
    except errors.GeoError:
        pass  # nothing can be written: it is told all the same
    return len(rows)


def _data(
    store: ChunkStore,
    share: float,
    rng: random.Random,
    progress: ProgressReporter,
) -> Iterator[Problem]:
    ((total,),) = store.index.query('SELECT count(*) FROM chunks')
    reader = PackReader(store.folder.packs, store.index.pack_file)
    after, domain, done = b'', -1, 0
    while True:
        rows = store.index.query(
            'SELECT name, scope, pack, offset, stored, raw, codec FROM '
            'chunks WHERE (name, scope) > (?, ?) ORDER BY name, scope '
            'LIMIT ?',
            (after, domain, _ROWS),
        )
        chosen = {
            (row[0], row[2:])
            for row in rows
            if share >= 1 or rng.random() < share
        }
        # In the order of the disk.
        for name, place in sorted(chosen, key=lambda c: c[1]):
            bad = scrub.verify(store, reader, name, Place(*place))
            if bad:
                yield Problem('chunk', name.hex(), bad)
        done += len(rows)
        progress('chunks', done, max(done, total))
        if len(rows) < _ROWS:
            return
        after, domain = rows[-1][:2]


def _images(
    store: ChunkStore, progress: ProgressReporter
) -> Iterator[Problem]:
    refs = store.refs.all()
    seen = set()
    for done, ref in enumerate(refs):
        progress('images', done, len(refs))
        key = (ref.image, ref.manifest)
        if key in seen:
            continue
        seen.add(key)
        view = store.view([ref.image], ref.manifest)
        missing: list[bytes] = []
        total, everything = 0, True
        for names, whole in view.walk():
            total += len(names)
            missing += view.missing(names)
            everything &= whole
        # A copy may be in part here: that is no damage.
        if ref.nonce == COPY and not any(
            store.damaged.has(name) for name in missing
        ):
            continue
        if missing or not everything:
            yield Problem(
                'image',
                ref.image,
                f'{len(missing)} of {total} chunks are missing'
                if everything
                else 'its manifest is damaged',
                ref.manifest,
            )
    progress('images', len(refs), len(refs))


def _held(
    store: ChunkStore,
    expected: Iterable[Expected],
    named: Collection[tuple[str, bytes | None]],
) -> Iterator[Problem]:
    """Yield the images that are not here as metadata says."""
    for each in expected:
        name = min(each.names - {each.image}, default=each.image)
        if any((known, each.manifest) in named for known in each.names):
            continue
        here, total, _ = store.view(each.names, each.manifest).chunk_counts()
        if not any(
            store.refs.domains([known], each.manifest) for known in each.names
        ):
            yield Problem(
                'image',
                name,
                'metadata says that it is held '
                'here, and the store does not know it',
                each.manifest,
            )
        elif each.whole and not (total and here == total):
            yield Problem(
                'image',
                name,
                f'metadata says that it is whole '
                f'here; {here} of {total or "its"} chunks are',
                each.manifest,
            )
