# SPDX-License-Identifier: Apache-2.0
"""Finds the local images that may serve as the delta base of an image.

A base must be public or belong to the image's project, even if projects share
chunks, because the speed of a download would reveal its content. It is named
only to nodes that have it and are allowed to, because a sender can test
guesses about a base by observing which deltas are accepted.
"""

import contextlib
import dataclasses
import itertools
from collections.abc import Iterator

from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import ChunkReader
from glance_geo.core.topology import site_of
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.core.transfer.schedule import SourceRank
from glance_geo.replication.rpc.messages import MAX_DELTA_BASES
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.local_image import LocalImage
from glance_geo.replication.transfer.sources import ImageSources

# The most recently read images are examined.
_EXAMINED = 64
# The number of images for which the result of a search is cached.
_CACHED_SEARCHES = 16
# An older result is not used, because a better base may have arrived.
_SEARCH_SECONDS = 30.0


@dataclasses.dataclass
class _Search:
    """The possible bases of one image.

    :ivar holders: for each base, the other nodes with a complete replica
    :ivar offers: the bases that may be named to a node, once they are known
    """

    made_at: float
    holders: dict[LocalImage, set[str]]
    offers: dict[str, list[LocalImage]] = dataclasses.field(
        default_factory=dict
    )


class BaseFinder:
    """Lists possible delta bases. The encoder picks the best. Thread-safe."""

    def __init__(
        self, runtime: Runtime, store: ChunkReader, sources: ImageSources
    ):
        self._clock = runtime.clock
        self._store = store
        self._sources = sources
        self._searches = ExpiringCache[ImageData, _Search](
            runtime, _CACHED_SEARCHES, _SEARCH_SECONDS
        )
        self._searching = runtime.limit(4, per_owner=1)

    def shared_with(
        self, node: str, data: ImageData, project: str
    ) -> list[LocalImage]:
        """Return the bases that a request to a node may offer.

        :param project: the project under which the image is stored
        """
        with self._searching.slot(self._clock, data):
            now, search = self._clock.monotonic(), self._searches.get(data)
            if search is None or now - search.made_at > _SEARCH_SECONDS:
                search = _Search(now, self._find(data, project))
                self._searches.put(data, search)
            if node not in search.offers:
                search.offers[node] = [
                    base
                    for base, holders in search.holders.items()
                    if node in holders and self._is_allowed(base, node)
                ]
            return search.offers[node]

    def held_elsewhere(self, data: ImageData) -> list[ImageData]:
        """Return the bases of an uploaded image that some other node has.

        :raises GeoError: the image's record does not list the data
        """
        found = self._find(data, self._sources.permit(*data))
        return [base.data for base in found]

    def _is_allowed(self, base: LocalImage, node: str) -> bool:
        try:
            return self._sources.allows(*base.data, site_of(node))
        except errors.GeoError:
            return False

    def _find(
        self, data: ImageData, project: str
    ) -> dict[LocalImage, set[str]]:
        """An update is about as large as its predecessor, so this selects the
        images of the nearest size.
        """
        size = self._size(data)
        others = [
            ImageData(replica.image, replica.manifest)
            for replica in self._store.shareable(project, _EXAMINED)
            if replica.manifest != data.manifest
        ]
        others.sort(key=lambda other: abs(self._size(other) - size))
        permitted = self._permitted(data, others)
        return dict(itertools.islice(permitted, MAX_DELTA_BASES))

    def _permitted(
        self, data: ImageData, others: list[ImageData]
    ) -> Iterator[tuple[LocalImage, set[str]]]:
        for other in others:
            # One unreadable record must not hide the other bases.
            with contextlib.suppress(errors.GeoError):
                tenants = '', self._sources.tenant(*data)
                if self._sources.tenant(*other) in tenants and (
                    holders := {
                        candidate.node
                        for candidate in self._sources.candidates(*other)
                        if candidate.rank is SourceRank.COMPLETE
                    }
                ):
                    yield LocalImage(self._store, other), holders

    def _size(self, data: ImageData) -> int:
        try:
            return LocalImage(self._store, data).index.root.size
        except (errors.ChunkMissing, errors.ManifestInvalid):
            return 0
