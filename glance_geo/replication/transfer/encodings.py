# SPDX-License-Identifier: Apache-2.0
"""Finds the encoded form of blocks, and starts the encoder if it is missing.

Jobs run one at a time, in the background. A request never waits for them.
"""

import contextlib
import dataclasses
import functools
import logging
import threading
from collections.abc import Sequence
from typing import NamedTuple

import cachetools

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer import encoder
from glance_geo.replication.transfer.bases import BaseFinder
from glance_geo.replication.transfer.block_cache import BlockCache

LOG = logging.getLogger(__name__)

MIN_IMAGE_BYTES = 1024 * 1024
"""For a smaller image, the encoder would take longer than it can save."""
_MAX_JOBS = 16
# The number of recent jobs that are remembered, so as not to repeat them.
_REMEMBERED_JOBS = 256
# A job is not repeated for this long, whatever became of its blocks.
_REPEAT_SECONDS = 600.0

# Without a base, encoding saves only a fifth. It starts after this time, so
# that it takes no CPU time from a short download over a fast link.
_DELAY_SECONDS = 10.0

_JobKey = tuple[ImageData, frozenset[ImageData | None]]


class Found(NamedTuple):
    """The result of a lookup.

    :ivar data: the encoded block; empty if there is none
    :ivar is_pending: the encoder has not reached the block yet
    """

    base: ImageData | None = None
    data: bytes = b''
    is_pending: bool = False


@dataclasses.dataclass
class _Job:
    """A delayed, queued or running job.

    :ivar bases: the candidates that the encoder has not ruled out
    :ivar is_reversed: start with the last block. The latest request before the
        start of the job decides this.
    """

    bases: Sequence[ImageData | None]
    is_queued: bool = False
    is_reversed: bool = False


class Encodings:
    """The encoded blocks that this node can send. Thread-safe."""

    def __init__(
        self,
        runtime: Runtime,
        store: LocalChunks,
        cache: BlockCache,
        bases: BaseFinder,
        run_encoder: encoder.Runner,
    ):
        self._store = store
        self._cache = cache
        self._bases = bases
        self._run_encoder = run_encoder
        self._incidents = logs.Incidents(LOG, runtime.clock.monotonic)
        self._scheduler = runtime.scheduler
        self._queue = runtime.limit(1)
        self._lock = threading.Lock()
        self._jobs: dict[_JobKey, _Job] = {}
        self._finished = cachetools.TTLCache[_JobKey, bool](
            _REMEMBERED_JOBS, _REPEAT_SECONDS, runtime.clock.monotonic
        )
        self._is_stopped = False

    def cached(
        self, data: ImageData, base: ImageData | None, number: int
    ) -> bytes:
        """Return the encoded block for a base, or b''."""
        return self._cache.get((data, base), number) or b''

    def find(
        self,
        data: ImageData,
        bases: Sequence[ImageData],
        number: int,
        may_encode: bool,
        is_awaited: bool = False,
        has_swarm: bool = False,
    ) -> Found:
        """Return a block that is encoded against one of some bases, or else
        against none.

        :param may_encode: start the encoder if no suitable block is cached
        :param is_awaited: the caller's peer waits for the encoder
        :param has_swarm: other nodes download the image at the same time
        """
        for base in bases:
            if (block := self._cache.get((data, base), number)) is not None:
                return Found(base, block)
        block, job = self._cache.get((data, None), number), None
        if may_encode and (bases or block is None):
            is_delayed = not (bases or is_awaited or has_swarm)
            # A swarm takes blocks faster than they are encoded, so an encoder
            # that started with the first block would never catch up.
            is_reversed = has_swarm and not is_awaited
            job = self._submit(data, [*bases, None], is_delayed, is_reversed)
        is_pending = job is not None and (block is None or any(job.bases))
        return Found(None, block or b'', is_pending)

    def prepare_update(self, data: ImageData) -> None:
        """Encode a new image, if other nodes have a similar one."""
        self._queue.spawn('encoder', functools.partial(self._prepare, data))

    def stop(self) -> None:
        """End the running job after its next block, and start no other."""
        self._is_stopped = True

    def _prepare(self, data: ImageData) -> None:
        # The image may have been deleted, or be on another node of the site.
        with contextlib.suppress(errors.GeoError):
            present, total, _ = self._store.count([data.image], data.manifest)
            if present == total > 0 and (
                bases := self._bases.held_elsewhere(data)
            ):
                self._submit(data, bases)

    def _submit(
        self,
        data: ImageData,
        candidates: Sequence[ImageData | None],
        is_delayed: bool = False,
        is_reversed: bool = False,
    ) -> _Job | None:
        """Start a job unless it has run recently; return it if unfinished."""
        key = data, frozenset(candidates)
        with self._lock:
            if (job := self._jobs.get(key)) is None:
                if (
                    key in self._finished
                    or len(self._jobs) >= _MAX_JOBS
                    or not self._cache.budget()
                ):
                    return None
                job = self._jobs[key] = _Job(candidates)
                start = functools.partial(self._enqueue, key, job)
                self._scheduler.call_later(_DELAY_SECONDS, start)
            job.is_reversed = is_reversed
        if not is_delayed:
            self._enqueue(key, job)
        return job

    def _enqueue(self, key: _JobKey, job: _Job) -> None:
        with self._lock:
            was_queued, job.is_queued = job.is_queued, True
        if not was_queued:
            self._queue.spawn(
                'encoder', functools.partial(self._run, key, job)
            )

    def _run(self, key: _JobKey, job: _Job) -> None:
        try:
            if not self._is_stopped:
                self._encode(key[0], job)
        except errors.GeoError as error:
            if self._is_stopped:
                return  # The shutdown has killed the encoder.
            self._incidents.failed(
                f'Encoding image {key[0].image} for other sites',
                error,
                logging.INFO,
            )
        finally:
            with self._lock:
                self._finished[key] = True
                del self._jobs[key]

    def _encode(self, data: ImageData, job: _Job) -> None:
        candidates = list(job.bases)
        cached = [self._cache.numbers((data, base)) for base in candidates]
        outputs = self._run_encoder(
            encoder.Job(data, candidates, cached, job.is_reversed)
        )
        count = size = 0
        with contextlib.closing(outputs):
            for choice, number, block in outputs:
                job.bases = [base := candidates[choice]]
                if self._is_stopped or not (
                    number is None
                    or self._cache.put((data, base), number, block)
                ):
                    break
                count, size = count + (number is not None), size + len(block)
        if count:
            LOG.info(
                'Image %s was encoded for other sites%s: %d blocks, %d bytes',
                data.image,
                f' against image {base.image}' if base else '',
                count,
                size,
            )
