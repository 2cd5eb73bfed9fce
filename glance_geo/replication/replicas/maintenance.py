# SPDX-License-Identifier: Apache-2.0
"""The routine maintenance of a node's image data.

It consists of garbage collection, compaction and scrubbing of the chunk store,
and of the cleanup that Glance's deletion of an image leaves undone.
"""

import contextlib
import itertools
import logging
import math
import uuid
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Protocol

from glance_geo.core import errors, units
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import RecordReader, RecordWriter
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas.eviction import EvictionKind
from glance_geo.core.status import ScrubStatus
from glance_geo.replication.replicas.eviction import CapacityChecker, Evictor
from glance_geo.replication.replicas.inventory import ReplicaInventory
from glance_geo.replication.replicas.release import Releaser
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask

LOG = logging.getLogger(__name__)


# Minimum interval between attempts to free space under disk pressure.
_PRESSURE_SECONDS = 20.0
# How long a writer waits for space, and how often it polls.
_WAIT_SECONDS = 30.0
_POLL_SECONDS = 0.1

# Maximum bytes per scrub step, which also reads for at most one second.
_SCRUB_STEP_BYTES = 4 * 1024 * 1024
_SCRUB_FIRST_SECONDS = 10.0
_SCRUB_IDLE_SECONDS = 600.0


_SWEEP_SECONDS = 86_400.0
# Number of records read per batch.
_SWEEP_BATCH_SIZE = 200


class _ReplicaKeys:
    """A memory-efficient set of (image ID, manifest) pairs.

    The manifests of each image are concatenated into one bytes object.
    """

    def __init__(self) -> None:
        self._manifests: dict[str, bytes] = {}

    def replace(self, image: str, manifests: Iterable[bytes]) -> bool:
        """Replace the manifests of an image; return True if they changed."""
        packed = b''.join(sorted(manifests))
        if packed == self._manifests.get(image, b''):
            return False
        if packed:
            self._manifests[image] = packed
        else:
            del self._manifests[image]
        return True

    def clear(self) -> None:
        """Remove all entries."""
        self._manifests.clear()

    def images(self) -> list[str]:
        """Return the IDs of all images that have an entry."""
        return list(self._manifests)

    def __contains__(self, replica: object) -> bool:
        assert isinstance(replica, tuple)
        image, manifest = replica
        packed = self._manifests.get(image, b'')
        return any(
            packed.startswith(manifest, offset)
            for offset in range(0, len(packed), NAME_BYTES)
        )


class SessionOwner(Protocol):
    """A component that keeps write sessions of the chunk store open."""

    def close_sessions(self) -> None:
        """Commit and close all write sessions."""


class ChunkGarbageCollector:
    """Runs garbage collection on a node's chunk store.

    A run releases data that the metadata no longer lists, evicts replicas
    under disk pressure, frees the space, and checks that the remaining
    replicas are still as complete as reported.

    :param released: called in each run, after data that the metadata no longer
        lists has been marked as garbage
    :param incomplete: called with the image ID of each replica that turns out
        to be incomplete
    :ivar error: why the last garbage collection or check failed, or None
    :ivar may_free_more: whether the last run evicted data, or is waiting for a
        lease
    """

    def __init__(
        self,
        store: LocalChunks,
        fetcher: SessionOwner,
        evictor: Evictor,
        capacity: CapacityChecker,
        inventory: ReplicaInventory,
        releaser: Releaser,
        released: Callable[[], None],
        incomplete: Callable[[str], None],
    ):
        self._store = store
        self._fetcher = fetcher
        self._evictor = evictor
        self._capacity = capacity
        self._inventory = inventory
        self._releaser = releaser
        self._released = released
        self._incomplete = incomplete
        self.error: str | None = None
        self.may_free_more = False
        # Whether evicted data still counts as live, for lack of a collection.
        self._has_garbage = False
        # The evictable replicas, and whether they changed since the last run.
        self._evictable = _ReplicaKeys()
        self._evictable_changed = True
        self._damage = -1

    def check_consistency(self) -> None:
        """Check the chunk index against the disk, before any replica is
        reported.

        A failure is recorded in ``error``. The next garbage collection repeats
        the check, and logs or clears the error.
        """
        try:
            self._store.check_consistency()
        except errors.GeoError as error:
            self.error = str(error)

    def update_evictable(self, name: str) -> None:
        """Recompute which local replicas of an image can be evicted.

        :param name: the image ID under which the replicas are stored
        """
        manifests = {
            replica.manifest
            for replica in self._evictor.evictable([name])
            if replica.kind is not EvictionKind.LAST_IN_TRASH
        }
        self._evictable_changed |= self._evictable.replace(name, manifests)

    def collect(self, always: bool = True) -> Any:
        """Run one garbage collection of the chunk store.

        Marks data that the metadata no longer lists as garbage, evicts
        replicas under disk pressure, and frees the space.

        :param always: check all images, and run even if there is no new
            garbage
        :returns: the chunk store's garbage collection result
        :raises GeoError: the store cannot collect; also recorded in ``error``
        """
        if always:
            self._evictable.clear()
        for name in self._releaser.release_due(always):
            self.update_evictable(name)
        self._released()
        self.may_free_more = self._evictor.free_space(
            self._evictable.images(),
            self._capacity.space_needed,
            self._capacity.capacity().pending,
        )
        self._has_garbage |= self.may_free_more
        # Run to refresh the statistics, which include the evictable bytes.
        always |= self._evictable_changed
        self._evictable_changed = False
        trimmed = self._evictor.scheduled_trims()
        try:
            # An open write session protects every chunk written since it
            # began, including those of a replica that was just evicted. A full
            # disk must not prevent the collection.
            with contextlib.suppress(errors.StoreFull):
                self._fetcher.close_sessions()
            result = self._store.collect(
                self._evictable,
                always or self._has_garbage,
                {key: shard.has for key, shard in trimmed.items()},
            )
            self.error = None
        except errors.GeoError as error:
            self.error = str(error)
            raise
        if result.ran:
            self._has_garbage = bool(result.blocked)
        if result.ran and not result.blocked:
            # These replicas may have been counted while they were complete.
            for image, _ in trimmed:
                self._recount(image)
            self._evictor.finish_trims(trimmed)
        self._evict_unreadable(result.blocked)
        damage = self._store.damage_count()
        if always or damage < 0 or damage != self._damage:
            self.recheck_replicas()
            self._damage = damage
        return result

    def purge_trash(self) -> bool:
        """Purge images from the trash early; return True if another run may
        free their space.

        Nothing is purged while garbage collection fails, because a purge would
        then free no space.
        """
        if self._has_garbage:
            return False
        self._has_garbage = self._evictor.purge_trash()
        return self._has_garbage

    def _recount(self, name: str) -> None:
        """Recount the replicas under an image ID, and pull missing required
        chunks.

        The placement may have changed in the meantime.
        """
        self._inventory.verify(name)
        for image_info in map(
            read_image_info, self._inventory.images_of(name)
        ):
            for manifest in image_info.manifests:
                if not self._inventory.report(image_info, manifest):
                    self._incomplete(image_info.image)

    def recheck_replicas(self) -> None:
        """Find incomplete local replicas, and have them downloaded again.

        Also updates this node's reports to other sites on how much of each
        image it stores.
        """
        for image_info, _ in self._inventory.refresh_reports():
            self._incomplete(image_info.image)

    def _evict_unreadable(self, blocked: Collection[str]) -> None:
        """Evict replicas with an unreadable manifest, unless they are
        required.

        They block garbage collection, because their live chunks are unknown.
        Such a replica cannot be restored from the trash either.
        """
        for replica in self._evictor.evictable(blocked):
            try:
                self._evictor.evict(replica, may_purge=True)
            except errors.GeoError as error:
                self._inventory.mark_damaged(
                    replica.image,
                    replica.manifest,
                    f'its manifest cannot be read, and {error}',
                )


class StoreMaintenance:
    """Runs garbage collection and compaction of the chunk store.

    They run periodically, more often under disk pressure, and immediately if
    a writer or an operator is waiting for space.

    :param interval: seconds between garbage collections
    :param rate: bytes per second that compaction copies; 0 is unlimited
    :ivar task: runs both steps; waking it starts a garbage collection
    """

    def __init__(
        self,
        runtime: Runtime,
        store: LocalChunks,
        collector: ChunkGarbageCollector,
        capacity: CapacityChecker,
        interval: float,
        rate: float,
    ):
        self._clock = runtime.clock
        self._store = store
        self._collector = collector
        self._capacity = capacity
        self._interval = interval
        self._rate = rate
        self.task = runtime.task('gc', self._round)
        self._rounds = 0
        self._is_in_round = False
        # For each writer that is waiting for space: whether it stores a
        # replica rather than an upload.
        self._writers: list[bool] = []
        # Whether the current round compacts without a rate limit for them.
        self._is_urgent = False
        # Whether a caller is waiting for a garbage collection.
        self._is_awaited = False
        self._pressure_backoff = Backoff(_PRESSURE_SECONDS, interval)
        self._last_attempt = -math.inf
        self._failed_attempts = 0
        self._backoff_until = 0.0

    def has_waiting_writer(self) -> bool:
        """Return True while a call of ``free_space`` is waiting."""
        return bool(self._writers)

    def _round(self) -> float:
        """Run garbage collection and compaction; return the next delay in
        seconds.
        """
        self._is_in_round, self._is_urgent = True, bool(self._writers)
        is_collected = self.task.attempt(
            'Collection', lambda: self._collector.collect(always=False)
        )
        self.task.attempt('Compaction', self.compact)
        repeats = (
            is_collected and self._is_urgent and self._needs_another_round()
        )
        self._is_in_round = False
        if repeats:
            return _POLL_SECONDS
        self._rounds += 1
        return self._interval

    def _needs_another_round(self) -> bool:
        """Return True if a waiting writer can still obtain space. Purges the
        trash early if an upload cannot obtain it in any other way.
        """
        capacity = self._store.capacity()
        blocked = [w for w in self._writers[:] if capacity.free_for(w) <= 0]
        if blocked and self._collector.may_free_more:
            return True  # Other images may share the evicted chunks.
        only_replicas = all(blocked)
        return not only_replicas and self._collector.purge_trash()

    def collect(self) -> Any:
        """Run a full garbage collection now and return the chunk store's
        result.

        A rate-limited compaction that is running stops early to let it
        proceed.
        """
        self._is_awaited = True
        try:
            return self._collector.collect()
        finally:
            self._is_awaited = False

    def compact(self, rate: float | None = None) -> Any:
        """Reclaim space by rewriting pack files that contain unreferenced
        chunks.

        :param rate: bytes per second to copy; 0 is unlimited, and None uses
            the configured rate
        """
        if rate is None:
            rate = 0.0 if self._is_urgent else self._rate

        def stopped() -> bool:
            # A rate-limited compaction yields to a waiting writer or caller.
            return self.task.stopping or bool(
                rate and (self._writers or self._is_awaited)
            )

        return self._store.compact(
            rate, stopped, self._capacity.capacity().pending
        )

    # -- disk pressure ----------------------------------------------------
    def free_space(self, is_replica: bool) -> bool:
        """Free space for a blocked writer, waiting for up to 30 seconds.

        After a timeout, calls in the next 20 seconds do not wait.

        :param is_replica: the data is also stored elsewhere, so the trash is
            not purged for it
        :returns: True if the writer has enough space again
        """
        if self._clock.monotonic() >= self._backoff_until:
            self._writers.append(is_replica)
            try:
                self._wait_for_space(is_replica)
            finally:
                self._writers.remove(is_replica)
        return self._store.capacity().free_for(is_replica) > 0

    def _wait_for_space(self, is_replica: bool) -> None:
        # The current round may already be past its eviction step.
        last = self._rounds + 1 + self._is_in_round
        deadline = self._clock.monotonic() + _WAIT_SECONDS
        self.task.wake()
        while self._rounds < last:
            capacity = self._store.capacity()
            # The margin keeps the writer from asking again at once.
            if capacity.free_for(is_replica) > capacity.reserve // 2:
                return
            if self._clock.monotonic() >= deadline:
                self._backoff_until = deadline + _PRESSURE_SECONDS
                return
            self.task.pause(_POLL_SECONDS)

    def check_disk_pressure(self) -> None:
        """Start garbage collection early, with backoff, if the store is nearly
        full.
        """
        if not self._capacity.capacity().is_under_pressure:
            self._failed_attempts = 0
        elif (
            self._clock.monotonic() - self._last_attempt
            > self._pressure_backoff.delay(self._failed_attempts + 1)
        ):
            self._last_attempt = self._clock.monotonic()
            self._failed_attempts += 1
            self.task.wake()


class BackgroundScrubber:
    """Verifies the chunk store in the background, to detect damaged chunks.

    :param rate: bytes per second to read; 0 disables scrubbing
    :param repair: the task to wake when damage is found
    """

    def __init__(
        self,
        runtime: Runtime,
        store: LocalChunks,
        rate: float,
        repair: PeriodicTask,
    ):
        self._store = store
        self._rate = rate
        self._repair = repair
        self._done: Any = None
        self._task = runtime.task(
            'scrub', self._run, initial_delay=_SCRUB_FIRST_SECONDS
        )

    @property
    def tasks(self) -> Sequence[PeriodicTask]:
        """The scrub task, or no task if scrubbing is disabled."""
        return [self._task] if self._rate else []

    def _run(self) -> float:
        # Starts a new pass if one is due.
        before = self._store.scrub(0)
        max_bytes = max(1, int(min(_SCRUB_STEP_BYTES, self._rate)))
        self._done = done = self._store.scrub(max_bytes)
        if done.damaged > before.damaged:
            self._repair.wake()
        if done.is_over:
            return _SCRUB_IDLE_SECONDS
        return float((done.bytes - before.bytes) / self._rate)

    def status(self) -> ScrubStatus | None:
        """Return the progress of the scrub pass, or None if none has run
        yet.
        """
        done = self._done
        return done and ScrubStatus(
            read_bytes=done.bytes,
            damaged_chunks=done.damaged,
            started_at=units.moment(done.began * 1000000),
            finished=done.is_over,
            last_finished_at=units.moment(done.ended * 1000000)
            if done.ended
            else None,
        )


def _is_uuid(text: str) -> bool:
    try:
        return str(uuid.UUID(text)) == text.lower()
    except ValueError:
        return False


class NodeFileCleaner(ImageController):
    """Deletes the staged and cached Glance files of deleted images.

    Glance stages an image on one host and may cache it on every host. A
    deletion removes only the files that the deleting site can reach, not those
    at other sites or on disconnected nodes.

    A node that was offline for long may not see the deletion as a change
    either: only a deletion marker remains, and there may be millions of
    markers. So the files, which are few, are also swept once a day.

    :param directories: directories in which each file is named after its image
        ID
    """

    def __init__(
        self,
        runtime: Runtime,
        directories: Sequence[str],
        records: RecordReader,
    ):
        self._directories = [Path(directory) for directory in directories]
        self._records = records
        self._task = runtime.task('node-files', self.sweep)

    @property
    def workers(self) -> Sequence[PeriodicTask]:
        return [self._task] if self._directories else []

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        # IDs also come from other sites, so build paths only from valid UUIDs.
        if (image_info.deleted or image_info.trashed) and _is_uuid(record.id):
            for directory in self._directories:
                self._remove(directory / record.id)

    def sweep(self) -> float:
        """Remove the staged and cached files of all deleted images.

        A file without an image record is kept, because the record may still
        arrive.

        :returns: seconds until the next sweep
        """
        files = self._files()
        while batch := list(itertools.islice(files, _SWEEP_BATCH_SIZE)):
            deleted = {
                record.id
                for record in self._records.states(
                    [f'image/{path.name}' for path in batch]
                )
                if isinstance(record, Record)
                and (record.is_marker or read_image_info(record).deleted)
            }
            for path in batch:
                if path.name in deleted:
                    self._remove(path)
        return _SWEEP_SECONDS

    def _files(self) -> Iterator[Path]:
        for directory in self._directories:
            try:
                yield from (
                    path for path in directory.iterdir() if _is_uuid(path.name)
                )
            except FileNotFoundError:
                continue  # Glance has not created it yet

    @staticmethod
    def _remove(path: Path) -> None:
        try:
            path.unlink()
        except FileNotFoundError:
            return
        except OSError as error:
            LOG.warning(
                'Cannot remove the file %s of a deleted image: %s', path, error
            )
        else:
            LOG.info('Removed %s: its image was deleted', path)


class InterruptedDeletions(ImageController):
    """Completes image deletions that were interrupted halfway.

    Glance deletes an image in two database calls. If only the first one ran,
    the image has the status ``deleted`` but is still listed, and its data is
    never freed. The data API writes a deletion in one step, but an adopted
    database or a peer can still supply this state.
    """

    def __init__(self, clock: Clock, records: RecordWriter):
        self._clock = clock
        self._records = records

    def image_changed(self, record: Record, image_info: ImageInfo) -> None:
        if self._completion(record) is not None:
            # Only Glance writes to its own SQL database, and a retired site
            # does not write at all.
            with contextlib.suppress(
                errors.ConfigurationInvalid, errors.SiteRetired
            ):
                self._records.update('image', record.id, self._completion)

    def _completion(self, record: Record | None) -> dict[str, Any] | None:
        """Return the change that completes a deletion, if one is needed."""
        deletion = (
            {}
            if record is None
            else resolved_values(record).get('deletion') or {}
        )
        if (
            record is None
            or deletion.get('deleted')
            or deletion.get('status') not in ('deleted', 'pending_delete')
        ):
            return None
        return {
            'deletion': {
                **deletion,
                'deleted': True,
                'deleted_at': self._clock.time_us(),
                'seen': dict(record.context),
            }
        }
