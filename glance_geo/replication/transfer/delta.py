# SPDX-License-Identifier: Apache-2.0
"""Find local images that resemble a downloading image, for delta compression.

If both ends have a similar image (a delta base), only the differences have to
cross the link. The downloading node searches for bases, because only it knows
which images it stores. It names a base only to providers that are reported to
have that image too.
"""

import contextlib
import logging
from collections.abc import Iterator, Sequence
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
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    TableCache,
)
from glance_geo.replication.transfer.sources import ImageSources

LOG = logging.getLogger(__name__)

MAX_BASES = 2
"""The maximum number of delta bases in one request."""
# Examine _CANDIDATES images, and keep the best _MAX_MATCHES that reach
# _MIN_SIMILARITY. Several are kept because not every provider has all of them.
_CANDIDATES = 64
_MIN_SIMILARITY = 0.1
_MAX_MATCHES = 4
_SKETCHES = 256
_SKETCH_IDLE_SECONDS = 600.0
# Backoff after a search without result. More of the manifest may
# arrive soon, or a recently downloaded image may become complete.
_SEARCH_BACKOFF = Backoff(1.0)


class LocalDeltaBase:
    """A local image that serves as the reference for delta compression.

    If the sender and the receiver both store this image, the chunks of a
    similar image can be sent as differences from its chunks. Both sides use
    this class, which implements ``core.transfer.requests.DeltaBase``.
    """

    def __init__(
        self, image: str, manifest: bytes, view: ChunkView, cache: TableCache
    ):
        self.image = image
        self.manifest = manifest
        self.view = view
        self.tables = ManifestIndex(lambda: view, cache)

    def read(self, table: int, index: int) -> bytes:
        return self.view.read(self.tables.table(table)[index])


class SimilarImage(NamedTuple):
    """A local image that shares many chunks with an image being downloaded.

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

    :ivar searches: runs the searches one at a time. Downloads that start
        together would otherwise each read all candidate manifests.
    """

    def __init__(
        self,
        runtime: Runtime,
        store: ChunkReader,
        sources: ImageSources,
        cache: TableCache,
    ):
        self._store = store
        self._sources = sources
        self._cache = cache
        self.searches = runtime.limit(1)
        # Keyed by manifest hash, so the entries never become stale.
        self._sketches = ExpiringCache[bytes, Sketch](
            runtime, _SKETCHES, _SKETCH_IDLE_SECONDS
        )

    def open(self, replica: StoredReplica) -> LocalDeltaBase:
        """Open a local replica as the reference image for delta compression.

        Keep the result only briefly, because it holds files open.
        """
        view = self._store.view([replica.image], replica.manifest)
        return LocalDeltaBase(
            replica.image, replica.manifest, view, self._cache
        )

    def find(
        self, image: str, manifest: bytes, project: str
    ) -> list[SimilarImage]:
        """Return up to 4 local images that resemble an image, most similar
        first.

        At least part of the image's manifest must be stored locally. Private
        images of other projects are never used, even if projects share chunks,
        because the download speed would reveal their contents.

        :param project: the project under which the image's chunks are stored
        :raises ImageDataUnavailable: the image has no data with this manifest
        """
        allowed_tenants = {'', self._sources.tenant(image, manifest)}
        target_sketch = similarity.sketch(
            _names(self._store.view([image], manifest))
        )
        scores = [
            (
                similarity.shared_fraction(
                    target_sketch, self._sketch(replica)
                ),
                replica,
            )
            for replica in self._store.shareable(project, _CANDIDATES)
            if replica.manifest != manifest
        ]
        scores.sort(key=lambda entry: entry[0], reverse=True)
        matches: list[SimilarImage] = []
        for score, replica in scores:
            if score < _MIN_SIMILARITY or len(matches) == _MAX_MATCHES:
                break
            with contextlib.suppress(errors.ImageDataUnavailable):
                if (
                    self._sources.tenant(replica.image, replica.manifest)
                    not in allowed_tenants
                ):
                    continue
                sources = frozenset(
                    entry.node
                    for entry in self._sources.candidates(
                        replica.image, replica.manifest
                    )
                    if entry.rank is SourceRank.COMPLETE
                )
                if sources:
                    matches.append(SimilarImage(replica, sources))
        return matches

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

    :param manifest: hash of the manifest of the image that is downloaded
    :param project: the project under which the image's chunks are stored
    """

    def __init__(
        self,
        clock: Clock,
        finder: DeltaBaseFinder,
        image: str,
        manifest: bytes,
        project: str,
    ):
        self._clock = clock
        self._finder = finder
        self._target = image, manifest, project
        self._is_disabled = False
        # Only searches change these, and they run one at a time.
        self._matches: Sequence[SimilarImage] = ()
        self._search_count = 0
        self._next_search_at = clock.monotonic()

    def for_node(self, node: str) -> Sequence[LocalDeltaBase]:
        """Return the images to use for delta compression with a sending node.

        These are up to ``MAX_BASES`` local images that resemble the image
        being downloaded, and that ``node`` also has. Never blocks: the result
        is empty until the background search for similar images has finished.
        """
        if self._is_disabled:
            return []
        if self._is_search_due():
            self._finder.searches.spawn('delta-bases', self._search)
        replicas = [
            similar.replica
            for similar in self._matches
            if node in similar.sources
        ]
        return [self._finder.open(replica) for replica in replicas[:MAX_BASES]]

    def _is_search_due(self) -> bool:
        return (
            not self._matches
            and self._clock.monotonic() >= self._next_search_at
        )

    def _search(self) -> None:
        if not self._is_search_due():
            return  # Several requests queued a search, and the first has run.
        try:
            self._matches = self._finder.find(*self._target)
        except errors.GeoError as error:
            LOG.debug(
                'The search for similar images to use as delta bases '
                'failed: %s',
                error,
            )
        finally:
            self._search_count += 1
            self._next_search_at = (
                self._clock.monotonic()
                + _SEARCH_BACKOFF.delay(self._search_count)
            )

    def disable(self) -> None:
        """Turn off delta compression for the rest of this download.

        Used, for example, when a local reference image has been deleted.
        """
        self._is_disabled = True
