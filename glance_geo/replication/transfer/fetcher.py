# SPDX-License-Identifier: Apache-2.0
"""Download missing chunks from other nodes into the local chunk store.

Each chunk is verified before it is stored, and is durable before it is
reported as present. An interrupted download therefore resumes after the last
verified chunk. All callers that need chunks of the same image share one
transfer.
"""

import random
import time
from collections.abc import Callable, Collection, Iterable, Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import ChunkView, ChunkWriter
from glance_geo.core.interfaces.sources import Candidate, ReadPosition
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.transfer.delta_bases import (
    DeltaBaseFinder,
    DeltaBaseSelector,
)
from glance_geo.replication.transfer.first_request import fetch_manifest
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    TableCache,
)
from glance_geo.replication.transfer.read_ahead import scan_read_ahead
from glance_geo.replication.transfer.seeding_logs import SeedingLogs
from glance_geo.replication.transfer.stats import TransferTracker
from glance_geo.replication.transfer.streams import Streams
from glance_geo.replication.transfer.transfer import Transfer
from glance_geo.replication.transfer.waiters import (
    ChunkPositions,
    TransferKey,
    Waiter,
)
from glance_geo.replication.transfer.writer import (
    ChunkBatchWriter,
    ReceivedChunk,
)

_ATTEMPTS = 3
# How often a waiting caller checks for new providers.
_POLL_SECONDS = 0.25
_IDLE_TRANSFER_SECONDS = 60.0

FindCandidates = Callable[[str, bytes], Sequence[Candidate]]
"""Returns the possible sources for an image ID and manifest hash, best
first."""


class Fetcher:
    """Downloads chunks from other nodes into the local store. Thread-safe.

    The callbacks take an image ID and a manifest hash.

    :param permit: returns the project under which the image's chunks are
        stored; raises ``PlacementForbidden`` if the image is not allowed at
        this site
    :param find: returns the possible sources of the image, best first
    :param node: the name of this node
    :param tenant: returns the project that owns the image, or '' if it is
        public
    :ivar tracker: download statistics for each image
    :ivar seeding_logs: records the received chunks for peers that request them
    :ivar on_stored: called with (image ID, manifest hash, chunk count, stored
        bytes, source) as soon as chunks are durable
    """

    def __init__(
        self,
        store: ChunkWriter,
        permit: Callable[[str, bytes], str],
        find: FindCandidates,
        node: str,
        tracker: TransferTracker,
        tenant: Callable[[str, bytes], str],
    ):
        self._store = store
        self._permit = permit
        self._find = find
        self._node = node
        self.tracker = tracker
        self._tables = TableCache()
        self._base_finder = DeltaBaseFinder(store, find, tenant, self._tables)
        self.seeding_logs = SeedingLogs(node)
        self._writer = ChunkBatchWriter(
            store, self._on_batch_stored, self._on_batch_failed
        )
        self._streams = Streams(self._store_chunk)
        self.chunks_received = 0
        self.on_stored: Callable[[str, bytes, int, int, str | None], None] = (
            lambda image, manifest, chunks, stored, source: None
        )

    # -- requests for chunks ----------------------------------------------
    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        priority: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> None:
        """Block until the named chunks are in the local store, downloading any
        missing.

        :param manifest: hash of the image's manifest
        :param reading: the position of a reader. If given, only the first
            ``reading.needed`` names are awaited, and later chunks are read
            ahead.
        :raises PlacementForbidden: the image is not allowed at this site
        :raises ImageDataUnavailable: no provider delivered the chunks
        """
        if reading is not None:
            names = names[: reading.needed]
        view = self._store.view([image_id], manifest)
        started_at = time.monotonic()
        for _ in range(_ATTEMPTS):
            missing = view.missing(names)
            if not missing:
                current = self._existing_transfer(image_id, manifest)
                if reading is not None and current is not None:
                    self._read_ahead(current, view, reading, priority)
                if not names or self._retain_present(
                    image_id, manifest, names
                ):
                    return
                continue
            transfer = self._transfer(image_id, manifest)
            absent = self._absent(transfer, missing)
            try:
                self._download(transfer, view, absent, priority, reading)
            except errors.ImageDataUnavailable:
                current = self._existing_transfer(image_id, manifest)
                # Retry if the transfer was replaced or has new sources.
                if current is transfer and not transfer.has_new_candidates(
                    started_at
                ):
                    raise
        raise errors.ImageDataUnavailable(
            f'image {image_id}: chunks are still missing from the local '
            f'store after {_ATTEMPTS} download attempts; the image may have '
            'been deleted or evicted during the download'
        )

    def _retain_present(
        self, image: str, manifest: bytes, names: Sequence[bytes]
    ) -> bool:
        """Protect local chunks from garbage collection; return True if all
        still exist.

        The chunks may belong to a deleted image, and be about to be collected.
        """
        project = self._store.add_replica(image, manifest, '')
        try:
            return not self._writer.unknown(project, names)
        except (errors.StoreFull, errors.StoreUnusable):
            # Garbage collection cannot run on an unwritable store.
            return True

    def _existing_transfer(
        self, image: str, manifest: bytes
    ) -> Transfer | None:
        """Return the existing transfer of an image, or None."""
        with self._streams.lock:
            return self._streams.transfers.get((image, manifest))

    def _transfer(self, image: str, manifest: bytes) -> Transfer:
        """Return the transfer of an image, creating it if necessary."""
        key = TransferKey(
            image,
            manifest,
            self._store.add_replica(
                image, manifest, self._permit(image, manifest)
            ),
        )
        with self._streams.lock:
            transfer = self._streams.transfers.get((image, manifest))
            if transfer is not None and transfer.key != key:
                # The chunks are now stored under another project. Waiters
                # would never be notified of the old ones, so they must retry.
                transfer.fail(
                    errors.ImageDataUnavailable(
                        f'image {image} moved to another project during the '
                        'download: try again'
                    )
                )
                transfer = None
            if transfer is None:
                transfer = Transfer(
                    key,
                    ManifestIndex(
                        lambda: self._store.view([image], manifest),
                        self._tables,
                    ),
                    lambda: self._find(image, manifest),
                    random.Random(f'{self._node} {image}'),
                    bases=DeltaBaseSelector(
                        lambda: self._base_finder.find(*key),
                        self._base_finder.open,
                    ),
                )
                self._streams.transfers[image, manifest] = transfer
            transfer.used = time.monotonic()
        return transfer

    def _absent(
        self, transfer: Transfer, missing: Iterable[bytes]
    ) -> list[bytes]:
        """Reuse chunks that the project already stores; return the other
        names.
        """
        missing = list(missing)
        key = transfer.key
        absent = self._writer.unknown(key.project, missing)
        self._report_stored(key, len(missing) - len(absent))
        return absent

    def _download(
        self,
        transfer: Transfer,
        view: ChunkView,
        names: list[bytes],
        priority: Priority,
        reading: ReadPosition | None,
    ) -> None:
        """Download the named chunks, and wait until they are stored."""
        transfer.refresh_candidates()
        if transfer.key.manifest in names:
            self._fetch_manifest(transfer, view, priority, reading)
            names = view.missing(names)
        if not names:
            return
        start = reading.start if reading else 0
        positions = self._find_positions(transfer, names, start, priority)
        waiter = self._request_chunks(transfer, view, positions, priority)

        def read_ahead() -> None:
            if reading is not None:
                self._read_ahead(transfer, view, reading, priority)

        read_ahead()
        self._wait(transfer, waiter, on_poll=read_ahead)

    def _fetch_manifest(
        self,
        transfer: Transfer,
        view: ChunkView,
        priority: Priority,
        reading: ReadPosition | None,
    ) -> None:
        """Download the manifest root, together with the first data that a
        reader needs.
        """
        key = transfer.key
        waiter = Waiter({key.manifest: None}, priority)
        with transfer.manifest_locks[not waiter.is_reader]:
            if not view.missing([key.manifest]):
                return
            with self._streams.lock:
                transfer.add_waiter(waiter)
            try:
                received = list(
                    fetch_manifest(
                        key,
                        transfer.refresh_candidates(),
                        reading,
                        priority,
                        transfer.record_swarm_size,
                    )
                )
                # Readers request the other chunks as soon as the manifest is
                # stored, so mark all of them as received before storing any.
                with self._streams.lock:
                    for _, name, _ in received:
                        transfer.mark_received(name)
                for label, name, data in received:
                    self._store_chunk(transfer, label, name, data)
            except BaseException:
                with self._streams.lock:
                    transfer.remove_waiter(waiter)
                raise
            self._wait(transfer, waiter)

    def _find_positions(
        self,
        transfer: Transfer,
        names: Sequence[bytes],
        start: int,
        priority: Priority,
    ) -> ChunkPositions:
        """Return the position of each named chunk in the manifest.

        :param start: approximate byte offset of the chunks in the image
        :raises ImageDataUnavailable: a chunk is not in the local part of the
            manifest
        """
        key = transfer.key
        for _ in range(_ATTEMPTS):
            positions, missing_segment = transfer.tables.find(
                key.manifest, names, start
            )
            if missing_segment is None:
                break
            # The reader got this segment by a pass-through read while the disk
            # was full, so it is not stored yet.
            self.ensure(key.image, key.manifest, [missing_segment], priority)
        unlisted = set(names) - positions.keys()
        if unlisted:
            raise errors.ImageDataUnavailable(
                f'image {key.image}: cannot download {len(unlisted)} '
                'requested chunks, because the locally stored part of the '
                'manifest does not list them'
            )
        return positions

    def _request_chunks(
        self,
        transfer: Transfer,
        view: ChunkView,
        positions: ChunkPositions,
        priority: Priority,
    ) -> Waiter:
        """Schedule the download of some chunks, and return a waiter for
        them.
        """
        waiter = Waiter(positions, priority)
        with self._streams.lock:
            transfer.add_waiter(waiter)
        # Some chunks may have arrived before the waiter was registered.
        missing = view.missing(positions)
        with self._streams.lock:
            waiter.mark_stored(positions.keys() - set(missing))
            self._streams.schedule_waiter(transfer, waiter)
        return waiter

    def _wait(
        self,
        transfer: Transfer,
        waiter: Waiter,
        stopped: Callable[[], bool] = lambda: False,
        on_poll: Callable[[], None] = lambda: None,
    ) -> None:
        """Block until the waiter's chunks are stored or ``stopped`` returns
        True.

        :param on_poll: called periodically during the wait
        :raises ImageDataUnavailable: no provider delivered the chunks
        """
        try:
            while not waiter.done.wait(_POLL_SECONDS) and not stopped():
                transfer.refresh_candidates()
                on_poll()
                with self._streams.lock:
                    if waiter.elsewhere:
                        self._streams.schedule_waiter(transfer, waiter)
                    self._streams.dispatch()
        finally:
            with self._streams.lock:
                transfer.remove_waiter(waiter)
        if waiter.error is not None:
            raise waiter.error

    def _read_ahead(
        self,
        transfer: Transfer,
        view: ChunkView,
        reading: ReadPosition,
        priority: Priority,
    ) -> None:
        """Schedule the chunks that a reader will need after its current
        ones.
        """
        with self._streams.lock:
            ahead = transfer.read_ahead_due(reading.reader, reading.start)
        if not ahead:
            return

        def absent(names: Collection[bytes]) -> Collection[bytes]:
            missing = view.missing(names)
            return self._absent(transfer, missing) if missing else ()

        positions, until = scan_read_ahead(
            transfer.tables, reading, ahead, absent
        )
        with self._streams.lock:
            transfer.set_read_ahead(reading.reader, positions, priority, until)
            self._streams.dispatch()

    # -- received chunks --------------------------------------------------
    def _store_chunk(
        self, transfer: Transfer, source: str, name: bytes, data: bytes
    ) -> None:
        self._writer.put(
            name, data, transfer.key.project, (transfer.key, source)
        )

    def _on_batch_stored(self, chunks: Sequence[ReceivedChunk]) -> None:
        """Notify listeners and waiters that chunks of one project are
        durable.
        """
        names = [chunk.name for chunk in chunks]
        self.chunks_received += len(names)
        sizes_by_source: dict[tuple[TransferKey, str], list[int]] = {}
        for chunk in chunks:
            sizes_by_source.setdefault(chunk.owner, []).append(
                len(chunk.stored)
            )
        for (key, source), sizes in sizes_by_source.items():
            self._report_stored(key, len(sizes), sum(sizes), source)
        with self._streams.lock:
            for transfer in self._streams.transfers.values():
                if transfer.key.project == chunks[0].project:
                    self.seeding_logs.record_received(
                        transfer.key.manifest, transfer.mark_stored(names)
                    )

    def _on_batch_failed(
        self, chunks: Sequence[ReceivedChunk], error: Exception
    ) -> None:
        """Fail the transfers whose chunks could not be stored."""
        with self._streams.lock:
            for key in {chunk.owner[0] for chunk in chunks}:
                transfer = self._streams.transfers.pop(key[:2], None)
                if transfer is not None:
                    transfer.fail(error)

    def _report_stored(
        self,
        key: TransferKey,
        chunks: int,
        stored: int = 0,
        source: str | None = None,
    ) -> None:
        if chunks:
            self.on_stored(key.image, key.manifest, chunks, stored, source)

    def close_sessions(self) -> None:
        """Commit and close the chunk store sessions used by downloads.

        Garbage collection skips data that was written after the start of an
        open write session, so call this before a collection. Running downloads
        open new sessions.

        :raises StoreFull, StoreUnusable: a session could not be committed and
            was aborted; the chunks that it had stored remain
        """
        self._writer.close_idle_sessions(force=True)

    def close_idle_sessions(self, force: bool = False) -> None:
        """Release the resources of downloads that have become idle.

        Commits their write sessions in the chunk store, logs their summaries,
        and discards their state.

        :param force: also close the active sessions and log the unfinished
            downloads, as at shutdown
        """
        self.tracker.log_ended(force)
        with self._streams.lock:
            self._streams.discard_idle(_IDLE_TRANSFER_SECONDS)
        self._writer.close_idle_sessions(force)
