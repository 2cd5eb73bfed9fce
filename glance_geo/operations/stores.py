# SPDX-License-Identifier: Apache-2.0
"""A node's chunk store: what it holds, checking and mending it, and freeing
space."""

import dataclasses
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.interfaces.sources import ChunkSource
from glance_geo.core.transfer.priority import Priority
from glance_geo.operations.referenced_data import Known
from glance_geo.store.chunks import check, rebuild
from glance_geo.store.chunks.check import ExpectedReplica, StoreProblem
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.rebuild import IndexRebuildResult

# A repair asks the agent for so many chunks at a time.
_BATCH = 128
_REPAIRED = 'repaired'


@dataclasses.dataclass(frozen=True)
class StoreFigures:
    """Content of a chunk store; all but counts in bytes.

    :ivar logical_bytes: the sizes of the images
    :ivar unique_bytes: what is left of them without zeros and duplicates
    :ivar stored_bytes: that compressed
    :ivar evictable_bytes: what only copies use that may go
    :ivar pack_bytes: what the files take now
    :ivar limit_bytes: None: no limit
    :ivar free_bytes: for uploads
    :ivar reserve_bytes: that copies leave to uploads
    """

    folder: str
    images: int
    chunks: int
    logical_bytes: int
    unique_bytes: int
    stored_bytes: int
    evictable_bytes: int
    packs: int
    pack_bytes: int
    index_bytes: int
    limit_bytes: int | None
    free_bytes: int
    reserve_bytes: int
    leases: int
    damaged_chunks: int


def figures(store: ChunkStore) -> StoreFigures:
    """Return the content of a chunk store in figures."""
    chunks, unique, stored = store.index.totals()
    copies, room = store.replicas(), store.capacity()
    logical = 0
    for image, manifest in copies:
        try:
            logical += store.view([image], manifest).manifest().size
        except errors.ChunkMissing:
            continue  # a copy of which nothing came yet
    ((damaged,),) = store.index.query('SELECT count(*) FROM damaged')
    return StoreFigures(
        str(store.path),
        len({image for image, _ in copies}),
        chunks,
        logical,
        unique,
        stored,
        store.statistics().get('evictable_bytes', 0),
        len(store.pack_files()),
        store.used_bytes(),
        sum(
            path.stat().st_size
            for path in store.path.glob('index.db*')
            if not path.name.endswith('-shm')
        ),
        store.limit or None,
        room.free_for_uploads,
        room.reserve,
        len(store.refs.leases()),
        damaged,
    )


def repair(
    store: ChunkStore,
    source: ChunkSource,
    problem: StoreProblem,
    progress: ProgressReporter = ignore_progress,
) -> None:
    """Fetch what an image lacks. May be repeated.

    :raises GeoError: saying why some of it is still missing
    """
    assert problem.manifest is not None
    view = store.view([problem.subject], problem.manifest)
    place = 0
    while True:
        # A fetched chunk may be a part of the manifest, which names more
        # chunks.
        everything, fetched = True, 0
        for names, whole in view.walk():
            everything &= whole
            missing: Sequence[bytes] = view.missing(names)
            for start in range(0, len(missing), _BATCH):
                batch = missing[start : start + _BATCH]
                source.ensure(
                    problem.subject,
                    problem.manifest,
                    batch,
                    priority=Priority.REPAIR,
                )
                place += len(batch)
                progress(f'image {problem.subject}', place, place + 1)
            fetched += len(missing)
        if everything:
            return
        if not fetched:
            raise errors.ManifestInvalid('its manifest is malformed')


@dataclasses.dataclass(frozen=True)
class Finding:
    """Something that is wrong with a store.

    :ivar kind: ``index``, ``pack``, ``chunk`` or ``image``
    :ivar what: the pack's file, the chunk's name or the image's id
    :ivar state: ``found``, ``repaired``, or why it is not
    """

    kind: str
    what: str
    text: str
    state: str


@dataclasses.dataclass(frozen=True)
class Checked:
    """Result of a check.

    :ivar is_whole: nothing is wrong, or all of it was repaired
    """

    findings: Sequence[Finding]
    is_whole: bool


def check_and_repair(
    store: ChunkStore,
    share: float,
    seed: int | None,
    expected: Iterable[ExpectedReplica],
    source: ChunkSource | None,
    progress: ProgressReporter = ignore_progress,
) -> Checked:
    """Check a store, and fetch what images lack. May be repeated, and may run
    beside everything else.

    :param share: of the chunks whose bytes are read and verified, 0 to 1
    :param seed: of their choice
    :param expected: what metadata says is here
    :param source: gives what is missing; None: nothing is repaired
    """
    if source is not None:
        store.check_consistency()
    findings = [
        Finding(
            problem.kind,
            problem.subject,
            problem.text,
            _repair(store, source, problem, progress),
        )
        for problem in check.check(store, share, seed, progress, expected)
    ]
    if source is None:
        return Checked(findings, not findings)
    return Checked(
        findings,
        all(
            each.state == _REPAIRED
            for each in findings
            if each.kind == 'image'
        ),
    )


def _repair(
    store: ChunkStore,
    source: ChunkSource | None,
    problem: StoreProblem,
    progress: ProgressReporter,
) -> str:
    """Fetch what an image lacks, if that is the problem; say how it went."""
    if source is None or not problem.manifest:
        return 'found'
    try:
        repair(store, source, problem, progress)
    except errors.GeoError as error:
        return f'not repaired: {error}'
    return _REPAIRED


def rebuild_index(
    folder: str,
    owner: str,
    known: Known,
    progress: ProgressReporter = ignore_progress,
) -> IndexRebuildResult:
    """Make a store's index anew, from its packs and metadata. The old one is
    kept beside.

    :param owner: the name that the store has for its node
    :raises StoreUnusable: something uses the store
    """
    return rebuild.rebuild(folder, owner, known.listed, progress, known.knows)


@dataclasses.dataclass(frozen=True)
class Collected:
    """Result of a collection.

    :ivar figures: name -> how many, or how many bytes
    :ivar blocked: ids of images whose manifests can't be read, so that
        nothing was removed
    :ivar kept: id of an image -> why its copy stays, which should make room
    """

    figures: Mapping[str, Any]
    blocked: Sequence[str]
    kept: Mapping[str, str]


def collect(agent: AgentCalls) -> Collected:
    """Make an agent remove the chunks that no image refers to.

    :raises StoreUnusable: another collection is running
    """
    done = agent.call('/collect', {})
    if not done.pop('ran'):
        raise errors.StoreUnusable(
            'another collection or compaction did not end within a minute: '
            'type this again later; "glance-geo status -f json" shows what runs'
        )
    return Collected(done, done['blocked'], done.get('kept', {}))


def compact(agent: AgentCalls) -> Mapping[str, Any]:
    """Make an agent rewrite the packs that are partly dead, as fast as the
    disk goes; return name -> how many, or how many bytes."""
    done: Mapping[str, Any] = agent.call('/compact', {})
    return done
