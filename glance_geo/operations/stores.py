# SPDX-License-Identifier: Apache-2.0
"""Statistics, checks, repair and garbage collection of a node's chunk
store.
"""

import dataclasses
import functools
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
from glance_geo.operations.referenced_data import ReferencedData
from glance_geo.replication.rpc import local_messages
from glance_geo.replication.rpc.messages import Empty
from glance_geo.store.chunks import check, rebuild
from glance_geo.store.chunks.check import ExpectedReplica, StoreProblem
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.compact import rewrite_damaged
from glance_geo.store.chunks.rebuild import IndexRebuildResult

# Number of chunks that a repair requests from the agent at a time.
_BATCH = 128
# The state of a problem for which no repair was attempted.
_FOUND = 'found'
# The state of a problem that was repaired.
_REPAIRED = 'repaired'


@dataclasses.dataclass(frozen=True)
class StoreUsage:
    """Object counts and space usage of a chunk store.

    :ivar logical_bytes: total size of the images
    :ivar unique_bytes: their size without zero-filled and duplicate chunks
    :ivar stored_bytes: size of the unique chunks after compression
    :ivar evictable_bytes: space used only by replicas that can be evicted
    :ivar pack_bytes: current size of the pack files
    :ivar limit_bytes: configured size limit; None if unlimited
    :ivar free_bytes: space available for uploads
    :ivar reserve_bytes: space reserved for uploads, which replicas cannot use
    """

    directory: str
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
    damaged_chunks: int


def get_usage(store: ChunkStore) -> StoreUsage:
    """Return the object counts and the space usage of a chunk store."""
    chunks, unique, stored = store.index.totals()
    replicas, capacity = store.replicas(), store.capacity()
    logical = 0
    for image, manifest in replicas:
        try:
            logical += store.view([image], manifest).manifest().size
        except errors.ChunkMissing:
            continue  # the replica's manifest has not been downloaded yet
    ((damaged,),) = store.index.query('SELECT count(*) FROM damaged')
    return StoreUsage(
        str(store.path),
        len({image for image, _ in replicas}),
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
        capacity.free_for_uploads,
        capacity.reserve,
        damaged,
    )


def repair(
    store: ChunkStore,
    source: ChunkSource,
    problem: StoreProblem,
    progress: ProgressReporter = ignore_progress,
) -> None:
    """Download the chunks of an image that are missing from the local store.

    Safe to run again.

    :param problem: identifies the image and its manifest
    :raises GeoError: some chunks could not be downloaded
    """
    assert problem.manifest is not None
    view = store.view([problem.subject], problem.manifest)
    fetch = functools.partial(
        source.ensure,
        problem.subject,
        problem.manifest,
        priority=Priority.REPAIR,
    )
    total_fetched = 0
    while True:
        # A fetched chunk may be a part of the manifest, which names more
        # chunks.
        is_manifest_complete, fetched = True, 0
        for names, is_complete in view.walk():
            is_manifest_complete &= is_complete
            missing: Sequence[bytes] = view.missing(names)
            for start in range(0, len(missing), _BATCH):
                batch = missing[start : start + _BATCH]
                fetch(batch)
                # The agent does not store chunks in a full store.
                while unstored := view.missing(batch):
                    store.request_space(True)
                    fetch(unstored)
                    if view.missing(batch) == unstored:
                        raise errors.StoreFull(
                            'the agent cannot store the downloaded chunks: '
                            'free some space, and run the command again'
                        )
                total_fetched += len(batch)
                progress(
                    f'image {problem.subject}',
                    total_fetched,
                    total_fetched + 1,
                )
            fetched += len(missing)
        if is_manifest_complete:
            return
        if not fetched:
            raise errors.ManifestInvalid("the image's manifest is malformed")


@dataclasses.dataclass(frozen=True)
class StoreFinding:
    """A problem that a chunk store check detected, and whether it was
    repaired.

    :ivar kind: ``index``, ``pack``, ``chunk`` or ``image``
    :ivar subject: the pack's file name, the chunk's name or the image's ID
    :ivar text: description of the problem
    :ivar state: ``found``, ``repaired``, or the reason why the repair failed
    """

    kind: str
    subject: str
    text: str
    state: str


@dataclasses.dataclass(frozen=True)
class StoreCheckResult:
    """The result of checking a chunk store.

    :ivar is_healthy: no problem was found, or all were repaired
    """

    findings: Sequence[StoreFinding]
    is_healthy: bool


def check_and_repair(
    store: ChunkStore,
    read_fraction: float,
    seed: int | None,
    expected: Iterable[ExpectedReplica],
    source: ChunkSource | None,
    progress: ProgressReporter = ignore_progress,
) -> StoreCheckResult:
    """Check a chunk store, and optionally repair it.

    A repair downloads the missing chunks, and rewrites the damaged packs.
    Safe to run again, and to run while glance-api and the agent are running.

    :param read_fraction: fraction of the chunks to read and verify, from 0 to
        1
    :param seed: random seed that selects those chunks
    :param expected: the replicas that the node should have according to
        metadata
    :param source: provides missing chunks; None to check without repairing
    """
    if source is None:
        findings = [
            _finding(problem, _FOUND)
            for problem in check.check(
                store, read_fraction, seed, progress, expected
            )
        ]
        return StoreCheckResult(findings, not findings)
    store.check_consistency()
    findings = [
        _repair(store, source, problem, progress)
        for problem in check.check(
            store, read_fraction, seed, progress, expected
        )
    ]
    if findings:
        findings = _repair_packs(store, source, findings, progress)
    # A quarantined chunk matters only through the images that need it.
    return StoreCheckResult(
        findings,
        all(
            finding.state == _REPAIRED or finding.kind == 'chunk'
            for finding in findings
        ),
    )


def _finding(problem: StoreProblem, state: str) -> StoreFinding:
    return StoreFinding(problem.kind, problem.subject, problem.text, state)


def _repair(
    store: ChunkStore,
    source: ChunkSource,
    problem: StoreProblem,
    progress: ProgressReporter,
) -> StoreFinding:
    """Repair a problem if it concerns an image, and return the outcome."""
    if not problem.manifest:
        return _finding(problem, _FOUND)
    try:
        repair(store, source, problem, progress)
    except errors.GeoError as error:
        return _finding(problem, f'not repaired: {error}')
    return _finding(problem, _REPAIRED)


def _repair_packs(
    store: ChunkStore,
    source: ChunkSource,
    findings: Sequence[StoreFinding],
    progress: ProgressReporter,
) -> list[StoreFinding]:
    """Rewrite the damaged packs, check again, and return the updated findings.

    The rewrite verifies the chunks that it copies, so it can find more damage.
    """
    failure = _FOUND
    try:
        rewrite_damaged(
            store, {each.subject for each in findings if each.kind == 'pack'}
        )
    except errors.GeoError as error:
        failure = f'not repaired: {error}'
    failed = {
        each.subject
        for each in findings
        if each.kind == 'image' and each.state != _REPAIRED
    }
    remaining = [
        _repair(store, source, problem, progress)
        if problem.manifest
        else _finding(problem, failure)
        for problem in check.check(store, progress=progress)
        if problem.subject not in failed
    ]
    unresolved = {each.subject for each in remaining}
    # While an image lacks data, the loss of a pack is not repaired either.
    return [
        each
        if failed
        or (
            each.kind == 'chunk'
            and store.damaged.has(bytes.fromhex(each.subject))
        )
        else dataclasses.replace(each, state=_REPAIRED)
        for each in findings
        if each.subject not in unresolved
    ] + remaining


def rebuild_index(
    directory: str,
    owner: str,
    references: ReferencedData,
    progress: ProgressReporter = ignore_progress,
) -> IndexRebuildResult:
    """Rebuild a chunk store's index from its pack files and the metadata.

    The old index is kept in the same directory.

    :param owner: identifies the Glance store and node that may use the
        directory
    :param references: the image locations in the metadata, which show the data
        that is still in use
    :raises StoreUnusable: another process is using the store
    """
    return rebuild.rebuild(
        directory, owner, references.listed, progress, references.has_record
    )


@dataclasses.dataclass(frozen=True)
class StoreGCResult:
    """The result of a garbage collection of the chunk store.

    :ivar statistics: counts and byte totals by name, as the agent reported
        them
    :ivar blocked: IDs of images whose unreadable manifests prevented the
        removal of any chunk
    :ivar kept: image ID -> why its replica could not be evicted to free space
    """

    statistics: Mapping[str, Any]
    blocked: Sequence[str]
    kept: Mapping[str, str]


def collect_garbage(agent: AgentCalls) -> StoreGCResult:
    """Make the agent garbage-collect the chunks that no image refers to.

    :raises StoreUnusable: another garbage collection or compaction is running
    """
    result = local_messages.COLLECT.call(agent, Empty())
    if not result.pop('ran'):
        raise errors.StoreUnusable(
            'another garbage collection or compaction did not finish within '
            'a minute: run the command again later'
        )
    return StoreGCResult(result, result['blocked'], result.get('kept', {}))


def compact(agent: AgentCalls) -> Mapping[str, Any]:
    """Make the agent rewrite the pack files that contain unused chunks.

    The compaction is not rate-limited.

    :returns: counts and byte totals by name, as the agent reported them
    """
    return local_messages.COMPACT.call(agent, Empty())
