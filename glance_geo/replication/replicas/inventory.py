# SPDX-License-Identifier: Apache-2.0
"""Tracks the replicas in a node's chunk store and reports them to all sites.

Each replica's chunks are counted. A replica at its home site that has lost
chunks is flagged as damaged, until it is repaired or no longer needed.
"""

import collections
import contextlib
import dataclasses
import itertools
import logging
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import NamedTuple

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    find_by_manifest,
    read_stored_image,
)
from glance_geo.core.images.manifest import NAME_BYTES, Coverage
from glance_geo.core.interfaces.chunks import ChunkCounts, LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement.shards import Shard, layout_id
from glance_geo.core.records.record import Record
from glance_geo.core.replicas.model import Replica
from glance_geo.core.topology import NodeName
from glance_geo.replication.replicas.fetch_queue import FetchQueue
from glance_geo.replication.replicas.reporter import ReplicaReporter
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)

ChunkTally = tuple[int, int, int]
"""(chunks present, total chunks, stored bytes present)"""

# Maximum fraction of the time spent on recounting.
_TIME_FRACTION = 0.05
# Minimum seconds before a paused transfer is recounted.
_PAUSE_SECONDS = 5.0


_CACHE_SIZE = 1000
_CACHE_IDLE_SECONDS = 3600.0
# Damaged replicas that are checked again in each pass over the changes.
_DAMAGE_RECHECKS = 50
# Above this number of chunks, a shard is close to its expected fraction.
_LARGE_CHUNK_COUNT = 10_000
# Such a shard is incomplete if it has less than this part of its share.
_MIN_SHARD_FRACTION = 0.95


@dataclasses.dataclass
class _CountEntry:
    """The last full count of a manifest's chunks, and the arrivals since.

    :ivar counts: result of the full count; None until the first one ends
    :ivar covered: the same result in bytes of the image, if it is incomplete
    :ivar received: chunks known to have arrived since the count
    :ivar stored: stored bytes of those chunks
    :ivar before: (chunks, stored bytes) that arrived before a running recount
        began, and are not in ``counts`` yet
    :ivar received_at_query: value of ``received`` at the last query
    :ivar ended: monotonic time at which the full count ended
    :ivar recount_at: earliest monotonic time for the next full count
    :ivar has_lost_chunks: whether missing chunks were lost; None if unknown
    """

    counts: ChunkTally | None
    damage: int
    covered: Coverage = Coverage()
    ended: float = 0.0
    recount_at: float = 0.0
    received: int = 0
    stored: int = 0
    before: tuple[int, int] = 0, 0
    received_at_query: int = 0
    has_lost_chunks: bool | None = None

    @property
    def uncounted(self) -> int:
        """The number of received chunks that ``counts`` does not include."""
        return self.received + self.before[0]


def _begin_count(previous: _CountEntry | None, damage: int) -> _CountEntry:
    """Return the entry for a new full count, which shows the previous result
    until the count ends.
    """
    if previous is None:
        return _CountEntry(None, damage)
    return _CountEntry(
        previous.counts,
        damage,
        previous.covered,
        before=(previous.uncounted, previous.stored + previous.before[1]),
    )


class ChunkCountCache:
    """Caches how many chunks of each image are stored locally. Thread-safe.

    Looking up every chunk of a manifest takes seconds for millions of chunks,
    and the count is needed every few seconds during a transfer. So the chunks
    are counted once, and the count is incremented as more arrive.
    """

    def __init__(self, runtime: Runtime, store: ChunkCounts):
        self._clock = runtime.clock
        self._store = store
        self._counted = ExpiringCache[tuple[str, bytes], _CountEntry](
            runtime, _CACHE_SIZE, _CACHE_IDLE_SECONDS
        )

    def add_received(
        self, image: str, manifest: bytes, chunks: int, stored: int
    ) -> None:
        """Add newly stored chunks to an image's cached count, if there is one.

        :param chunks: number of new chunks
        :param stored: bytes that they use on disk
        """
        with self._counted.locked_if_cached((image, manifest)) as entry:
            if entry is not None:
                entry.received += chunks
                entry.stored += stored

    def get_counts(
        self, images: Collection[str], manifest: bytes
    ) -> ChunkTally:
        """Return (chunks present, total chunks, stored bytes) of a manifest.

        During a transfer the result is a cached lower bound. A replica is
        reported as complete only after every chunk has been looked up.

        :param images: the image IDs under which the manifest may be stored
        """
        stored_id = self._store.find_image_id(images, manifest)
        if stored_id is None:
            return 0, 0, 0
        complete_counts = self._store.cached_count(stored_id, manifest)
        if complete_counts is None:
            return self._cached(stored_id, manifest) or self.count(
                images, manifest
            )
        self._counted.discard((stored_id, manifest))
        return complete_counts

    def has_replica(self, images: Collection[str], manifest: bytes) -> bool:
        """Return True if the store has even a partial replica of a manifest.

        :param images: the image IDs under which the manifest may be stored
        """
        return self._store.find_image_id(images, manifest) is not None

    def is_complete(self, images: Collection[str], manifest: bytes) -> bool:
        """Return True if all chunks of a manifest are stored on this node.

        :param images: the image IDs under which the manifest may be stored
        """
        present, total, _ = self.get_counts(images, manifest)
        return total > 0 and present == total

    def has_lost_chunks(
        self, images: Collection[str], manifest: bytes
    ) -> bool:
        """Return True if an incomplete replica lacks chunks that it once had.

        The result is cached until the next full count.

        :param images: the image IDs under which the manifest may be stored
        """
        stored_id = self._store.find_image_id(images, manifest)
        if stored_id is None:
            return False
        key = stored_id, manifest
        entry = self._counted.get(key) or _CountEntry(None, 0)
        if entry.has_lost_chunks is None:
            entry.has_lost_chunks = self._store.has_lost_chunks(
                stored_id, manifest
            )
        return entry.has_lost_chunks

    def _cached(self, stored_id: str, manifest: bytes) -> ChunkTally | None:
        """Return the cached count, or None if a full count is due."""
        damage = self._store.damage_count()
        with self._counted.locked_if_cached((stored_id, manifest)) as entry:
            if (
                entry is None
                or entry.counts is None
                or damage < 0
                or entry.damage != damage
            ):
                return None
            present, total, stored = entry.counts
            now = self._clock.monotonic()
            pauses = (
                entry.received == entry.received_at_query
                and now >= entry.ended + _PAUSE_SECONDS
            )
            # Enough chunks have arrived for the replica to be complete, so do
            # a final count.
            if total and entry.received and present + entry.received >= total:
                return None
            if (
                entry.received
                and now >= entry.recount_at
                and (not total or pauses)
            ):
                return None
            entry.received_at_query = entry.received
            return (
                min(present + entry.uncounted, max(present, total - 1)),
                total,
                stored + entry.stored + entry.before[1],
            )

    def present_bytes(self, images: Collection[str], manifest: bytes) -> int:
        """Estimate how many bytes of an incomplete image are stored locally.

        The estimate starts from the last cached scan of the image's chunks.
        Chunks that arrived since then are assumed to have equal size.

        :param images: the image IDs under which the manifest may be stored
        :returns: 0 if no scan is cached
        """
        stored_id = self._store.find_image_id(images, manifest) or ''
        with self._counted.locked_if_cached((stored_id, manifest)) as entry:
            if entry is None or entry.counts is None:
                return 0
            present, total, _ = entry.counts
            missing_bytes = entry.covered.size - entry.covered.present
            left = max(0, total - present)
            return entry.covered.present + missing_bytes * min(
                entry.uncounted, left
            ) // max(1, left)

    def is_exact(self, images: Collection[str], manifest: bytes) -> bool:
        """Return True if an image's cached chunk count is still exact.

        The count is exact if no chunk has arrived since all chunks of the
        manifest were last looked up in the store.

        :param images: the image IDs under which the manifest may be stored
        """
        stored_id = self._store.find_image_id(images, manifest) or ''
        with self._counted.locked_if_cached((stored_id, manifest)) as entry:
            return entry is None or not entry.received

    def count(self, images: Collection[str], manifest: bytes) -> ChunkTally:
        """Look up every chunk of a manifest in the store and cache the result.

        :param images: the image IDs under which the manifest may be stored
        :returns: (chunks present, total chunks, stored bytes present)
        """
        key = (
            self._store.find_image_id(images, manifest) or min(images),
            manifest,
        )
        damage = self._store.damage_count()
        began = self._clock.monotonic()
        # Reset before counting, so that concurrent arrivals count as new.
        entry = self._counted.update(
            key, lambda previous: _begin_count(previous, damage)
        )
        counts = present, total, _ = self._store.count(images, manifest)
        covered = (
            Coverage()
            if total and present == total
            else self._store.view(images, manifest).coverage()
        )
        ended = self._clock.monotonic()
        with self._counted.locked_if_cached(key) as latest:
            # If another count has started since, use this result until it
            # ends.
            for target in (entry, latest or entry):
                if target is entry or target.counts is None:
                    target.counts, target.covered = counts, covered
                    target.before = 0, 0
            entry.ended = ended
            entry.recount_at = ended + (ended - began) / _TIME_FRACTION
        return counts


class _Arrival(NamedTuple):
    """The latest chunks that were stored for a manifest.

    :ivar sequence: increases with each arrival on this node, from 1
    :ivar source: the latest known sender of the manifest's chunks
    """

    sequence: int = 0
    source: str | None = None


class ReplicaChanges:
    """Collects the changes of the local replicas until they are reported.

    The fetcher writes to this object, and the inventory and the running
    fetches read it. Thread-safe.

    :ivar counts: the chunk counts, which include all recorded arrivals
    """

    def __init__(self, runtime: Runtime, store: ChunkCounts):
        self.counts = ChunkCountCache(runtime, store)
        self._lock = threading.Lock()
        self._sequence = itertools.count(1)
        self._arrivals = collections.OrderedDict[bytes, _Arrival]()
        self._unreported: set[tuple[str, bytes]] = set()

    def record_arrival(
        self,
        image: str,
        manifest: bytes,
        chunks: int,
        stored: int,
        source: str | None,
    ) -> None:
        """Note that chunks of an image were stored.

        :param chunks: number of new chunks
        :param stored: bytes that they use on disk
        :param source: label of the sender, such as ``site paris``; None if the
            chunks were not downloaded
        """
        self.counts.add_received(image, manifest, chunks, stored)
        with self._lock:
            previous = self._arrivals.pop(manifest, _Arrival())
            self._arrivals[manifest] = _Arrival(
                next(self._sequence),
                source.removeprefix('site ') if source else previous.source,
            )
            if len(self._arrivals) > _CACHE_SIZE:
                self._arrivals.popitem(last=False)
        self.mark_changed(image, manifest)

    def latest_source(self, manifest: bytes) -> str | None:
        """Return the sender of a manifest's latest chunks, if it is known."""
        with self._lock:
            return self._arrivals.get(manifest, _Arrival()).source

    def latest_arrival(self, manifest: bytes) -> int:
        """Return a number that increases when chunks of a manifest arrive, or
        0 if none have arrived recently.
        """
        with self._lock:
            return self._arrivals.get(manifest, _Arrival()).sequence

    def mark_changed(self, image: str, manifest: bytes) -> None:
        """Note that a replica must be reported again."""
        with self._lock:
            self._unreported.add((image, manifest))

    def unreported(self) -> set[tuple[str, bytes]]:
        """Return (image ID, manifest) of each changed replica."""
        with self._lock:
            return self._unreported.copy()

    def pop_unreported(self) -> set[tuple[str, bytes]]:
        """Return the same as ``unreported``, and forget those changes."""
        with self._lock:
            changed, self._unreported = self._unreported, set()
        return changed


def _packed(image: str, manifest: bytes) -> bytes:
    # One object per replica saves memory, as there may be very many.
    return image.encode() + manifest


Count = Callable[[Collection[str], bytes], ChunkTally]
"""Counts the local chunks of a manifest stored under any of the image IDs."""


class ReplicaInventory:
    """Reports how much of each image this node stores. Thread-safe.

    :param changes: the chunk counts, and the replicas to report again
    :param fetches: the unfinished downloads, whose state is reported
    """

    def __init__(
        self,
        clock: Clock,
        site: str,
        node: str,
        records: SiteRecords,
        store: LocalChunks,
        changes: ReplicaChanges,
        fetches: FetchQueue,
    ):
        self._site = site
        self._node = node
        self._records = records
        self._store = store
        self._changes = changes
        self._counts = changes.counts
        self._fetches = fetches
        self._reporter = ReplicaReporter(clock, records, node)
        # Protects ``_shards``, ``_reported`` and ``_damaged``.
        self._lock = threading.Lock()
        # (Image ID, manifest) -> the shard last found complete, with the
        # store's damage count and the number of chunks present at that time.
        self._shards: dict[tuple[str, bytes], tuple[Shard, int, int]] = {}
        self._reported: set[bytes] = set()
        # (Image ID, manifest) -> description of the lost data.
        self._damaged: dict[tuple[str, bytes], str] = {}
        self._damage_rechecks: list[tuple[str, bytes]] = []

    # -- change notifications ---------------------------------------------
    def mark_changed(self, image: str, manifest: bytes) -> None:
        """Note that a local replica changed and must be reported again.

        The new report to other sites is published later, with those of the
        other changed replicas.
        """
        self._changes.mark_changed(image, manifest)

    # -- local replicas ---------------------------------------------------
    def has_replica(self, image_info: ImageInfo, manifest: bytes) -> bool:
        """Return True if the store has a partial or complete replica of a
        manifest.
        """
        return (
            self._store.find_image_id(image_info.names, manifest) is not None
        )

    def current_reports(self, image: str) -> list[Replica]:
        """Describe how much of an image this node stores right now.

        :returns: one report of chunk counts and download state for each
            manifest of the image. The reports are not written to the record
            store.
        """
        record = self._records.get('image', image)
        image_info = (
            None
            if record is None
            else read_stored_image(self._records, record)
        )
        return (
            []
            if image_info is None
            else [
                self._build_report(
                    image_info,
                    manifest,
                    self._counts.get_counts(image_info.names, manifest),
                )
                for manifest in image_info.manifests
            ]
        )

    def _build_report(
        self, image_info: ImageInfo, manifest: bytes, tally: ChunkTally
    ) -> Replica:
        """Build the report for one local replica."""
        present, total, stored = tally
        report = Replica(
            image_info.image,
            self._site,
            NodeName(self._node),
            manifest.hex(),
            present,
            total,
            stored,
            self._changes.latest_source(manifest) if present else None,
        )
        if report.is_complete:
            return report
        shard = self._complete_shard(image_info, manifest, tally)
        return dataclasses.replace(
            report,
            present_bytes=self._counts.present_bytes(
                image_info.names, manifest
            ),
            pull=self._fetches.pull_status(image_info.image),
            shard_layout=(
                None
                if shard is None
                else layout_id(shard.sites, shard.replicas)
            ),
        )

    def has_complete_shard(
        self, image_info: ImageInfo, manifest: bytes
    ) -> bool:
        """Return True if this site needs only a shard of an image, and has it
        all.
        """
        return (
            image_info.may_have_shards
            and decisions.decide(self._records, image_info, self._site).shard
            is not None
            and self._complete_shard(
                image_info,
                manifest,
                self._counts.get_counts(image_info.names, manifest),
            )
            is not None
        )

    def _complete_shard(
        self, image_info: ImageInfo, manifest: bytes, tally: ChunkTally
    ) -> Shard | None:
        """Return this site's shard of an image if it is complete, otherwise
        None.

        :param tally: the image's local chunk counts
        """
        if not image_info.may_have_shards:
            return None
        shard = decisions.decide(
            self._records, image_info, self._site, False
        ).shard
        if shard is None:
            return None
        present, total, _ = tally
        if (
            total > _LARGE_CHUNK_COUNT
            and present < _MIN_SHARD_FRACTION * shard.fraction * total
        ):
            return None  # skip the slow lookup of millions of chunks
        key, damage = (image_info.image, manifest), self._store.damage_count()
        with self._lock:
            cached = self._shards.get(key)
        if cached and cached[:2] == (shard, damage) and cached[2] <= present:
            return shard  # chunks were only added since the last check
        counted = self._store.view(image_info.names, manifest).chunk_counts(
            shard.has
        )
        if not counted[0] == counted[1] > 0:
            return None
        with self._lock:
            if len(self._shards) > _CACHE_SIZE:
                self._shards.clear()
            self._shards[key] = shard, damage, present
        return shard

    # -- reports ----------------------------------------------------------
    def report(
        self,
        image_info: ImageInfo,
        manifest: bytes,
        count: Count | None = None,
    ) -> bool:
        """Publish this node's replica report for an image, if it changed.

        :param count: function that counts the chunks; None uses the cache
        :returns: True if the replica, or the only required shard, is complete
        """
        key = _packed(image_info.image, manifest)
        is_stored = self.has_replica(image_info, manifest)
        with self._lock:
            (self._reported.add if is_stored else self._reported.discard)(key)
        tally = present, total, _ = (count or self._counts.get_counts)(
            image_info.names, manifest
        )
        report = self._build_report(image_info, manifest, tally)
        if report.is_empty:
            self.withdraw(image_info.image, manifest)
        else:
            self._reporter.publish(report)
        if not is_stored:
            return False
        if report.is_healthy:
            with self._lock:
                self._damaged.pop((image_info.image, manifest), None)
            return present == total or self.has_complete_shard(
                image_info, manifest
            )
        if (
            image_info.ready
            and self._is_responsible(image_info)
            and self._counts.has_lost_chunks(image_info.names, manifest)
        ):
            self.mark_damaged(
                image_info.image,
                manifest,
                f'only {present} of {total} chunks are present'
                if total
                else 'its manifest is incomplete',
            )
        return False

    def _is_responsible(self, image_info: ImageInfo) -> bool:
        """Return True if this site is the home, or took over from a drain."""
        if image_info.home == self._site:
            return True
        placement = decisions.Placement(
            self._records, image_info, is_advisory=True
        )
        request = placement.requests.get(self._site)
        return bool(request and request.drained)

    def report_touched(self) -> None:
        """Tell other sites about local replicas that have changed.

        Publishes how much of the image this node stores, for each replica that
        changed since the last call.
        """
        for image, manifest in self._changes.pop_unreported():
            try:
                self._report_change(image, manifest)
            except errors.BackendUnavailable:
                self.mark_changed(image, manifest)  # must not block the others
        self._recheck_damage()
        for image in self._reporter.flush():
            self._withdraw_if_deleted(image)

    def _report_change(self, image: str, manifest: bytes) -> None:
        try:
            image_info = decisions.find_image(self._records, image, manifest)
        except errors.UNREADABLE_RECORD:
            return  # already logged; must not block other images
        if image_info is not None:
            self.report(image_info, manifest)
            self._withdraw_if_deleted(image_info.image)
            if not self._counts.is_exact(image_info.names, manifest):
                self.mark_changed(image, manifest)

    def _withdraw_if_deleted(self, image: str) -> None:
        """Withdraw a new report if its image was deleted meanwhile, because
        the withdrawal for that deletion may have preceded the report.
        """
        try:
            record = self._records.get('image', image)
        except errors.UNREADABLE_RECORD:
            return  # already logged; must not block other images
        if record and read_stored_image(self._records, record).deleted:
            self.withdraw(image)

    def refresh_reports(self) -> Iterator[tuple[ImageInfo, bytes]]:
        """Update this node's published reports of how much it stores.

        Only replicas that may have changed are recounted.

        :returns: (image, manifest hash) of each replica that is incomplete
        """
        # A new replica can be damaged before its first report.
        new = {_packed(*replica) for replica in self._changes.unreported()}
        with self._lock:
            self._reported |= new
            keys = sorted(self._reported)
        for key in keys:
            image, manifest = key[:-NAME_BYTES].decode(), key[-NAME_BYTES:]
            try:
                record = self._records.get('image', image)
            except errors.UNREADABLE_RECORD:
                continue  # already logged; must not block other images
            image_info = (
                None
                if record is None
                else read_stored_image(self._records, record)
            )
            if image_info is None or manifest not in image_info.manifests:
                with self._lock:
                    self._reported.discard(key)
            elif not self.report(image_info, manifest):
                yield image_info, manifest

    def verify(self, name: str) -> int:
        """Recount an image's local chunks, and correct its replica reports.

        :param name: the image ID under which the chunks are stored
        :returns: the number of chunks present
        """
        seen = 0

        def count(names: Collection[str], manifest: bytes) -> ChunkTally:
            nonlocal seen
            counted = self._counts.count(names, manifest)
            seen += counted[0]
            return counted

        for record in self.images_of(name):
            image_info = read_stored_image(self._records, record)
            for manifest in image_info.manifests:
                key = _packed(image_info.image, manifest)
                with self._lock:
                    is_reported = key in self._reported
                if is_reported:
                    self.report(image_info, manifest, count)
        return seen

    def report_evicted(self, image: str) -> None:
        """Tell other sites that this node has evicted a replica.

        Withdraws the report that the node stores the data, for every image
        that used the replica.

        :param image: the image ID under which the replica was stored
        """
        for record in self._records.images_of(image):
            self.withdraw(record.id)
            for manifest in read_stored_image(self._records, record).manifests:
                self.mark_changed(record.id, manifest)

    def withdraw(self, image: str, manifest: bytes | None = None) -> None:
        """Report that this node no longer has a replica that it reported
        earlier.

        :param manifest: withdraw the report only if it is for this manifest
        """
        self._reporter.withdraw(image, manifest)

    def images_of(self, name: str) -> Sequence[Record]:
        """Return the records of the images whose data is stored under an ID.

        There can be several, because an image that gets a new ID after an ID
        collision keeps its data under the old one.

        :param name: the image ID under which the data is stored
        :returns: an empty sequence if one of the records is unreadable
        """
        try:
            return self._records.images_of(name)
        except errors.UNREADABLE_RECORD:
            return ()  # already logged; must not block other images

    # -- damage -----------------------------------------------------------
    @property
    def damaged(self) -> dict[str, str]:
        """Image ID -> description of the data that its replica has lost."""
        with self._lock:
            return {image: text for (image, _), text in self._damaged.items()}

    def mark_damaged(self, image: str, manifest: bytes, text: str) -> None:
        """Flag a local replica as damaged, and log an error the first time.

        :param text: description of the lost data, for operators
        """
        with self._lock:
            is_new = (image, manifest) not in self._damaged
            self._damaged[image, manifest] = text
        if is_new:
            LOG.error(
                'The local replica of image %s is damaged: %s', image, text
            )

    def _recheck_damage(self) -> None:
        """Compare the next few damage flags with the records and the store.

        Damage can end without a notification, for example when a disk comes
        back or the image's record is purged.
        """
        with self._lock:
            pending = self._damage_rechecks or list(self._damaged)
        self._damage_rechecks = pending[_DAMAGE_RECHECKS:]
        for replica in pending[:_DAMAGE_RECHECKS]:
            # An unreadable record is no evidence that the damage has ended.
            with contextlib.suppress(*errors.UNREADABLE_RECORD):
                if not self._is_still_damaged(*replica):
                    with self._lock:
                        self._damaged.pop(replica, None)

    def _is_still_damaged(self, image: str, manifest: bytes) -> bool:
        image_info = find_by_manifest(self._records, image, manifest)
        if (
            image_info is None
            or image_info.trashed
            or not self.has_replica(image_info, manifest)
        ):
            return False
        present, total, _ = self._counts.get_counts(image_info.names, manifest)
        return not total or (
            present < total
            and self._counts.has_lost_chunks(image_info.names, manifest)
        )
