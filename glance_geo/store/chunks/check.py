# SPDX-License-Identifier: Apache-2.0
"""Checks a chunk store's index, packs, chunk data and images for damage.

Damaged chunks are quarantined, so that the next read or repair downloads them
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
from glance_geo.store.chunks.packs import ChunkLocation, PackReader

if TYPE_CHECKING:
    from glance_geo.store.chunks.chunkstore import ChunkStore

_ROWS = 5000
_REBUILD = 'run "glance-geo store rebuild-index" to rebuild the index'


@dataclasses.dataclass(frozen=True)
class StoreProblem:
    """One inconsistency or piece of damage that a chunk store check found.

    :ivar kind: type of the affected object: ``index``, ``pack``, ``chunk`` or
        ``image``
    :ivar subject: the object's file name, chunk hash in hex, or image id
    :ivar text: description for the operator
    :ivar manifest: hash of the image's manifest, if ``kind`` is ``image``
    """

    kind: str
    subject: str
    text: str
    manifest: bytes | None = None


@dataclasses.dataclass(frozen=True)
class ExpectedReplica:
    """An image that should be in the chunk store, according to the metadata.

    :ivar names: all image ids under which the store may keep the image's data
    :ivar manifest: hash of the image's manifest
    :ivar is_complete: True if every chunk is expected, False for a partial
        replica
    """

    image: str
    names: frozenset[str]
    manifest: bytes
    is_complete: bool


def check(
    store: ChunkStore,
    sample_fraction: float = 0.0,
    seed: int | None = None,
    progress: ProgressReporter = ignore_progress,
    expected: Iterable[ExpectedReplica] = (),
) -> Iterator[StoreProblem]:
    """Check a chunk store's index, packs and images, and yield each problem.

    Damaged chunks are quarantined. The check is safe to run while the store is
    in use.

    :param sample_fraction: fraction of the chunks, from 0 to 1, whose data is
        read and verified
    :param seed: random seed that selects these chunks
    :param expected: images that should be in the store, according to the
        metadata
    """
    for (line,) in store.index.query('PRAGMA integrity_check'):
        if line != 'ok':
            yield StoreProblem('index', 'index.db', f'{line}; {_REBUILD}')
    mistyped = store.index.mistyped_tables()
    if mistyped:
        yield StoreProblem(
            'index',
            'index.db',
            'values have the wrong type in these tables: '
            f'{", ".join(mistyped)}; {_REBUILD}',
        )
        return  # The rest of this index cannot be trusted.
    for path in consistency.unknown_packs(store):
        yield StoreProblem(
            'pack',
            path.stem,
            f'the pack is not listed in the index; {_REBUILD}',
        )
    yield from _check_packs(store, progress)
    if sample_fraction:
        yield from _check_data(
            store, sample_fraction, random.Random(seed), progress
        )
    for key, _ in consistency.lost_references(store).values():
        yield StoreProblem(
            'index',
            'index.db',
            f'the reference of image {key[0]} is missing from the index; the '
            'next garbage collection restores it',
        )
    reported = set()
    for problem in _check_images(store, progress):
        reported.add((problem.subject, problem.manifest))
        yield problem
    yield from _check_expected(store, expected, reported)


def _check_packs(
    store: ChunkStore, progress: ProgressReporter
) -> Iterator[StoreProblem]:
    # One query reads both tables in one snapshot. With two, a pack that is
    # created between them would have no file name, and would look missing.
    pack_ends = store.index.query(
        'SELECT pack, coalesce(file, CAST(pack AS TEXT)), end_offset FROM '
        '(SELECT pack, max(offset + stored) AS end_offset FROM chunks '
        'GROUP BY pack) LEFT JOIN packs ON id = pack ORDER BY pack'
    )
    for done, (pack, file, end) in enumerate(pack_ends):
        progress('packs', done, len(pack_ends))
        path = store.directory.packs / f'{file}.pack'
        try:
            size = path.stat().st_size
        except FileNotFoundError:
            size = -1
        if size < end and not _was_compacted(store, pack):
            quarantined = _quarantine_beyond(store, pack, size)
            yield StoreProblem(
                'pack',
                file,
                (
                    'the pack file is missing'
                    if size < 0
                    else f'the pack file is truncated to {size} of {end} bytes'
                )
                + f'; {quarantined} chunks quarantined',
            )
        if size >= 0:
            yield from _check_headers(file, path, end)
    progress('packs', len(pack_ends), len(pack_ends))


def _check_headers(file: str, path: Path, end: int) -> Iterator[StoreProblem]:
    """Yield the damaged entry headers before offset ``end`` of a pack.

    ``end`` is the end of the last indexed chunk. Later bytes may be incomplete
    because of a running write or a power failure.
    """
    damaged_headers: list[tuple[int, str]] = []
    try:
        for _ in packs.entries(
            path, lambda offset, text: damaged_headers.append((offset, text))
        ):
            pass
    except FileNotFoundError:
        return  # A concurrent compaction removed the pack.
    for offset, text in damaged_headers:
        if offset < end:
            yield StoreProblem('pack', file, f'{text} at byte {offset}')


def _was_compacted(store: ChunkStore, pack: int) -> bool:
    """Return True if a concurrent compaction moved all chunks out of a
    pack.
    """
    return not store.index.query(
        'SELECT 1 FROM chunks WHERE pack = ? LIMIT 1', (pack,)
    )


def _quarantine_beyond(store: ChunkStore, pack: int, size: int) -> int:
    rows = store.index.query(
        'SELECT DISTINCT name, pack, offset, stored, raw, codec FROM chunks '
        'WHERE pack = ? AND offset + stored > ?',
        (pack, size),
    )
    try:
        for row in rows:
            store.damaged.quarantine(
                row[0],
                ChunkLocation(*row[1:]),
                "the chunk's pack is missing or truncated",
            )
    except errors.GeoError:
        pass  # The index is not writable; still report the problem.
    return len(rows)


def _check_data(
    store: ChunkStore,
    sample_fraction: float,
    rng: random.Random,
    progress: ProgressReporter,
) -> Iterator[StoreProblem]:
    ((total,),) = store.index.query('SELECT count(*) FROM chunks')
    reader = PackReader(store.directory.packs, store.index.pack_file)
    after, domain, done = b'', -1, 0
    while True:
        rows = store.index.query(
            'SELECT name, scope, pack, offset, stored, raw, codec FROM '
            'chunks WHERE (name, scope) > (?, ?) ORDER BY name, scope '
            'LIMIT ?',
            (after, domain, _ROWS),
        )
        sample = {
            (row[0], row[2:])
            for row in rows
            if sample_fraction >= 1 or rng.random() < sample_fraction
        }
        # Sort by position on disk, for sequential reads.
        for name, location in sorted(sample, key=lambda c: c[1]):
            failure = scrub.verify(
                store, reader, name, ChunkLocation(*location)
            )
            if failure:
                yield StoreProblem('chunk', name.hex(), failure)
        done += len(rows)
        progress('chunks', done, max(done, total))
        if len(rows) < _ROWS:
            return
        after, domain = rows[-1][:2]


def _check_images(
    store: ChunkStore, progress: ProgressReporter
) -> Iterator[StoreProblem]:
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
        total, has_manifest = 0, True
        for names, is_readable in view.walk():
            total += len(names)
            missing += view.missing(names)
            has_manifest &= is_readable
        # A downloaded replica may be partial, which is not damage.
        if ref.nonce == COPY and not any(
            store.damaged.has(name) for name in missing
        ):
            continue
        if not store.refs.domains([ref.image], ref.manifest):
            continue  # The image was deleted or evicted during the check.
        if missing or not has_manifest:
            yield StoreProblem(
                'image',
                ref.image,
                f'{len(missing)} of {total} chunks are missing'
                if has_manifest
                else "the image's manifest is damaged",
                ref.manifest,
            )
    progress('images', len(refs), len(refs))


def _check_expected(
    store: ChunkStore,
    expected: Iterable[ExpectedReplica],
    reported: Collection[tuple[str, bytes | None]],
) -> Iterator[StoreProblem]:
    """Yield a problem for each expected image that is missing or
    incomplete.
    """
    for replica in expected:
        name = min(replica.names - {replica.image}, default=replica.image)
        if any(
            (image_id, replica.manifest) in reported
            for image_id in replica.names
        ):
            continue
        present, total, _ = store.view(
            replica.names, replica.manifest
        ).chunk_counts()
        if not any(
            store.refs.domains([image_id], replica.manifest)
            for image_id in replica.names
        ):
            yield StoreProblem(
                'image',
                name,
                'the metadata lists a replica on this node, but the chunk '
                'store has no reference to the image',
                replica.manifest,
            )
        elif replica.is_complete and not (total and present == total):
            yield StoreProblem(
                'image',
                name,
                f'the metadata lists a complete replica on this node, but '
                f'only {present} of {total or "its"} chunks are present',
                replica.manifest,
            )
