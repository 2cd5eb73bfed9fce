# SPDX-License-Identifier: Apache-2.0
"""Find local images that resemble a downloading image, for delta compression.

If both ends have a similar image (a delta base), only the differences have to
cross the link. The downloading node searches for bases, because only it knows
which images it stores. It names a base only to providers that are reported to
have that image too.

Chunk names reveal most similar images. A compressed image shares no chunks
with its predecessor, so the node then asks a provider to compare the contents.
"""

import contextlib
import functools
import itertools
import logging
import threading
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images import similarity
from glance_geo.core.images.manifest import parse_names
from glance_geo.core.images.similarity import Sketch
from glance_geo.core.interfaces.chunks import (
    ChunkReader,
    ChunkView,
    StoredReplica,
)
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.topology import site_of
from glance_geo.core.transfer.encoding import Encoding
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.requests import ComparisonRequest, DeltaOffer
from glance_geo.replication.rpc.messages import MAX_COMPARED_IMAGES
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.local_image import LocalImage
from glance_geo.replication.transfer.manifest_index import TableCache
from glance_geo.replication.transfer.seeder import Seeder
from glance_geo.replication.transfer.sources import ImageSources

LOG = logging.getLogger(__name__)

MAX_BASES = 2
"""The maximum number of delta bases in one request."""
# Examine _CANDIDATES images, and keep the best _MAX_MATCHES. Several are kept
# because not every provider has all of them.
_CANDIDATES = 64
_MAX_MATCHES = 4
_SKETCHES = 256
_SKETCH_IDLE_SECONDS = 600.0
# Backoff after a search without result. More of the manifest may
# arrive soon, or a recently downloaded image may become complete.
_SEARCH_BACKOFF = Backoff(1.0)
_CONCURRENT_SEARCHES = 4
# For a smaller image, a comparison would take longer than it can save.
_MIN_COMPARED_BYTES = 1024 * 1024
_COMPARISON_ATTEMPTS, _COMPARISON_SECONDS = 20, 10.0
# The longest wait for the search in one request, which must not appear
# stalled, and the longest wait for deltas in one download.
_REQUEST_WAIT_SECONDS = 2.0
_DOWNLOAD_WAIT_SECONDS = 30.0


class DeltaTarget(NamedTuple):
    """An image that is being downloaded.

    :ivar project: the project under which the image's chunks are stored
    """

    image: str
    manifest: bytes
    project: str


class SimilarImage(NamedTuple):
    """A local image that may serve as a delta base for a download.

    :ivar replica: the local replica of the similar image
    :ivar sources: other nodes that are reported to have a complete replica of
        it
    """

    replica: StoredReplica
    sources: frozenset[str]


class DeltaBaseFinder:
    """Finds local images that resemble an image being downloaded.

    A sender that also has such an image (a delta base) can save bandwidth by
    sending chunks as differences from it. Thread-safe.

    :ivar searches: runs the searches, one at a time for each download
    """

    def __init__(
        self,
        runtime: Runtime,
        store: ChunkReader,
        sources: ImageSources,
        seeder: Seeder,
        cache: TableCache,
    ):
        self._store = store
        self._sources = sources
        self._cache = cache
        self._clock = runtime.clock
        self._seeder = seeder
        self.searches = runtime.limit(_CONCURRENT_SEARCHES, per_owner=1)
        # Downloads that start together would each read all manifests.
        self._sketching = runtime.limit(1)
        # Keyed by manifest hash, so the entries never become stale.
        self._sketches = ExpiringCache[bytes, Sketch](
            runtime, _SKETCHES, _SKETCH_IDLE_SECONDS
        )

    def open(self, replica: StoredReplica) -> LocalImage:
        """Open a local replica as the reference image for delta compression.

        Keep the result only briefly, because it holds files open.
        """
        view = self._store.view([replica.image], replica.manifest)
        return LocalImage(replica.image, replica.manifest, view, self._cache)

    def find(self, target: DeltaTarget) -> list[SimilarImage]:
        """Return up to 4 local images that share chunks with an image, most
        similar first.

        At least part of the image's manifest must be stored locally.

        :raises ImageDataUnavailable: the image has no data with this manifest
        """
        with self._sketching.slot(self._clock):
            sketch = similarity.sketch(
                _names(self._store.view([target.image], target.manifest))
            )
            scores = [
                (
                    similarity.shared_fraction(sketch, self._sketch(other)),
                    other,
                )
                for other in self._others(target)
            ]
        scores.sort(key=lambda entry: entry[0], reverse=True)
        similar = (
            replica
            for score, replica in scores
            if score >= similarity.MIN_SHARED_FRACTION
        )
        return list(
            itertools.islice(self._permitted(target, similar), _MAX_MATCHES)
        )

    def candidates_by_size(
        self, target: DeltaTarget, node: str
    ) -> list[SimilarImage]:
        """Return the images that a node should compare with an image.

        An update is about as large as its predecessor, so the images of the
        nearest size are selected.
        """
        size = self._size(target)
        if size < _MIN_COMPARED_BYTES:
            return []
        others = self._others(target)
        others.sort(key=lambda other: abs(self._size(other) - size))
        shared = (
            image
            for image in self._permitted(target, others)
            if self.may_offer(image, node)
        )
        return list(itertools.islice(shared, MAX_COMPARED_IMAGES))

    def compare(
        self,
        target: DeltaTarget,
        images: Sequence[SimilarImage],
        source: Candidate,
        priority: Priority,
    ) -> list[SimilarImage]:
        """Ask a source which of some images resemble the target, best first.

        The target's qcow2 layout in the response is passed to the seeder.

        :raises Unreachable, PeerRefused, PeerMisbehaved: the request failed
        """
        request = ComparisonRequest(
            target.image,
            target.manifest,
            [(replica.image, replica.manifest) for replica, _ in images],
            priority,
        )
        deadline = self._clock.monotonic() + _COMPARISON_SECONDS
        for _ in range(_COMPARISON_ATTEMPTS):
            similar, layout, _ = source.provider.compare(request)
            if similar is not None:
                if layout and layout[-1].end <= self._size(target):
                    self._seeder.record_layout(target.manifest, layout)
                return [images[index] for index in dict.fromkeys(similar)]
            if self._clock.monotonic() >= deadline:
                break
        raise errors.PeerBusy(
            f'{source.provider.label} has not finished comparing the images'
        )

    def may_offer(self, image: SimilarImage, node: str) -> bool:
        """Return True if a node has an image, and is allowed to have it.

        A sender can test guesses about the content of a base by observing
        which deltas are accepted, so its own replica report is not enough.
        """
        replica = image.replica
        try:
            return node in image.sources and self._sources.allows(
                replica.image, replica.manifest, site_of(node)
            )
        except errors.GeoError:
            return False

    def _others(self, target: DeltaTarget) -> list[StoredReplica]:
        return [
            replica
            for replica in self._store.shareable(target.project, _CANDIDATES)
            if replica.manifest != target.manifest
        ]

    def _permitted(
        self, target: DeltaTarget, replicas: Iterable[StoredReplica]
    ) -> Iterator[SimilarImage]:
        """Yield the replicas that may be bases, and that another node has.

        Private images of other projects are never used, even if projects share
        chunks, because the download speed would reveal their contents.
        """
        tenants = {'', self._sources.tenant(target.image, target.manifest)}
        for replica in replicas:
            image = replica.image, replica.manifest
            # One unreadable record must not hide the other bases.
            with contextlib.suppress(errors.GeoError):
                if self._sources.tenant(*image) not in tenants:
                    continue
                sources = frozenset(
                    entry.node
                    for entry in self._sources.candidates(*image)
                    if entry.rank is SourceRank.COMPLETE
                )
                if sources:
                    yield SimilarImage(replica, sources)

    def _size(self, image: DeltaTarget | StoredReplica) -> int:
        view = self._store.view([image.image], image.manifest)
        try:
            return view.manifest().size
        except (errors.ChunkMissing, errors.ManifestInvalid):
            return 0

    def _sketch(self, replica: StoredReplica) -> Sketch:
        sketch = self._sketches.get(replica.manifest)
        if sketch is None:
            sketch = similarity.sketch(
                _names(self._store.view([replica.image], replica.manifest))
            )
            self._sketches.put(replica.manifest, sketch)
        return sketch


def _names(view: ChunkView) -> Iterator[list[bytes]]:
    """Yield the chunk names of each locally stored segment."""
    with contextlib.suppress(errors.ChunkMissing, errors.ManifestInvalid):
        for ref in view.manifest().distinct:
            with contextlib.suppress(errors.ChunkMissing):
                yield parse_names(ref, view.read(ref.name))


class DeltaBaseSelector:
    """Chooses reference images for the delta compression of one download.

    A reference image (delta base) is a similar local image. A sender that also
    has it can send chunks as differences from it. The search for such images
    runs in a background thread, and is repeated with backoff until it has a
    result. Thread-safe.
    """

    def __init__(
        self, clock: Clock, finder: DeltaBaseFinder, target: DeltaTarget
    ):
        self._clock = clock
        self._finder = finder
        self._target = target
        self._is_disabled = False
        self._wait_until: float | None = None
        self._prepared = threading.Event()
        # Ensures that concurrent requests queue only one search.
        self._lock = threading.Lock()
        self._is_search_queued = False
        # Only searches change these, and they run one at a time.
        self._matches: Sequence[SimilarImage] = ()
        self._is_compared = False
        self._has_tried_comparison = False
        self._search_count = 0
        self._next_search_at = clock.monotonic()

    @property
    def is_preparing(self) -> bool:
        """True while the first search for bases is running, for at most 2
        seconds, or 30 seconds if the encoding awaits deltas.
        """
        return (
            self._wait_until is not None
            and not self._prepared.is_set()
            and self._clock.monotonic() < self._wait_until
        )

    def offer(
        self, source: Candidate, priority: Priority, encoding: Encoding
    ) -> DeltaOffer:
        """Return up to ``MAX_BASES`` similar images that a source also has.

        The offer is empty until a background search has found such images. If
        the encoding awaits deltas, this waits up to 2 seconds for the search.
        """
        if self._is_disabled:
            return DeltaOffer()
        now = self._clock.monotonic()
        may_compare = encoding.inflate and source.rank is SourceRank.COMPLETE
        if self._wait_until is None:
            self._wait_until = now + (
                _DOWNLOAD_WAIT_SECONDS
                if encoding.awaits_deltas
                else _REQUEST_WAIT_SECONDS
            )
        with self._lock:
            is_due = not self._is_search_queued and self._is_search_due(
                may_compare
            )
            self._is_search_queued |= is_due
        if is_due:
            self._finder.searches.spawn(
                'delta-bases',
                functools.partial(self._search, source, priority, may_compare),
                self,
            )
        may_wait = encoding.awaits_deltas and now < self._wait_until
        if may_wait:
            self._clock.wait(self._prepared, _REQUEST_WAIT_SECONDS)
        offered = (
            self._finder.open(image.replica)
            for image in self._matches
            if self._finder.may_offer(image, source.node)
        )
        bases = list(itertools.islice(offered, MAX_BASES))
        return DeltaOffer(bases, may_wait and bool(bases))

    def _is_search_due(self, may_compare: bool) -> bool:
        # The backoff of a local search must not delay the first comparison.
        # In a swarm, few requests go to a source that can compare images.
        if may_compare and not self._has_tried_comparison:
            return True
        return self._clock.monotonic() >= self._next_search_at and (
            not self._matches or (may_compare and not self._is_compared)
        )

    def _search(
        self, source: Candidate, priority: Priority, may_compare: bool
    ) -> None:
        try:
            self._matches = self._matches or self._finder.find(self._target)
            if self._matches:
                self._prepared.set()
            if may_compare and not self._is_compared:
                self._compare(source, priority)
        except errors.GeoError as error:
            LOG.debug(
                'The search for similar images to use as delta bases '
                'failed: %s',
                error,
            )
        finally:
            self._has_tried_comparison |= may_compare
            self._search_count += 1
            self._next_search_at = (
                self._clock.monotonic()
                + _SEARCH_BACKOFF.delay(self._search_count)
            )
            with self._lock:
                self._is_search_queued = False
            self._prepared.set()

    def _compare(self, source: Candidate, priority: Priority) -> None:
        finder, target = self._finder, self._target
        if self._matches:
            finder.compare(target, [], source, priority)  # for the layout
        elif images := finder.candidates_by_size(target, source.node):
            self._matches = finder.compare(target, images, source, priority)
        else:
            return
        self._is_compared = True

    def disable(self, reason: str) -> None:
        """Turn off delta compression for the rest of this download."""
        if not self._is_disabled:
            LOG.info(
                'Image %s is downloaded without deltas: %s',
                self._target.image,
                reason,
            )
        self._is_disabled = True
