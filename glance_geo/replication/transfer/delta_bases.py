# SPDX-License-Identifier: Apache-2.0
"""Images that are here and like one that comes: of what changed between them,
only the difference has to cross the link.

Whoever fetches looks for them, as nobody else knows what he has, and names
them to those alone who are said to have them too.
"""

import contextlib
import logging
import math
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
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
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.transfer.manifest_index import TableCache, Tables

LOG = logging.getLogger(__name__)

MOST = 2
"""How many images may be named in a request."""
# Images that are looked at; of those that share so much with the wanted one,
# so many are kept: not each provider has all.
_CANDIDATES = 64
_LEAST = 0.1
_KEPT = 4
_SKETCHES = 256
# Where nothing is found, more of the manifest may be here soon, or an image
# that just came may count as whole by then: it is looked for again after so
# many seconds, and each time after twice as many.
_AGAIN_SECONDS = 1.0


class Base:
    """An image at one end of a link; see ``core.transfer.asked.Base``."""

    def __init__(
        self, image: str, manifest: bytes, view: ChunkView, cache: TableCache
    ):
        self.image = image
        self.manifest = manifest
        self.view = view
        self.tables = Tables(lambda: view, cache)

    def read(self, table: int, index: int) -> bytes:
        return self.view.read(self.tables.table(table)[index])


class Alike(NamedTuple):
    """An image like one that comes.

    :ivar holders: the nodes that are said to have all of it
    """

    copy: StoredReplica
    holders: frozenset[str]


class Likenesses:
    """Finds images that are like others. Safe for several threads.

    :param find: returns who may have an image's bits; it and the next one
        raise BitsUnavailable if the image is gone
    :param tenant: returns the project whose image it is; '' for a public one
    """

    def __init__(
        self,
        store: ChunkReader,
        find: Callable[[str, bytes], Sequence[Candidate]],
        tenant: Callable[[str, bytes], str],
        cache: TableCache,
    ):
        self._store = store
        self._find = find
        self._tenant = tenant
        self._cache = cache
        self._lock = threading.Lock()
        # Images that begin to come together would have all others read at the
        # same time, each for itself. Nobody waits for that.
        self._looking = threading.Lock()
        # A manifest's name tells all that is in it.
        self._sketches: OrderedDict[bytes, Sketch] = OrderedDict()

    def open(self, copy: StoredReplica) -> Base:
        """Return what is here of an image, for a moment: it has files open."""
        view = self._store.view([copy.image], copy.manifest)
        return Base(copy.image, copy.manifest, view, self._cache)

    def find(self, image: str, manifest: bytes, project: str) -> list[Alike]:
        """Return what is like an image of which some of the manifest is here;
        the most like it first.

        What other projects have makes no difference, however chunks are
        shared: how fast an image comes would tell its owner what is in theirs.

        :param project: the one among whose chunks it is stored
        :raises BitsUnavailable: it lists no such data
        """
        open_to = {'', self._tenant(image, manifest)}
        with self._looking:
            wanted = similarity.sketch(
                _names(self._store.view([image], manifest))
            )
            shares = [
                (similarity.shared(wanted, self._sketch(copy)), copy)
                for copy in self._store.shareable(project, _CANDIDATES)
                if copy.manifest != manifest
            ]
        shares.sort(key=lambda each: each[0], reverse=True)
        found: list[Alike] = []
        for share, copy in shares:
            if share < _LEAST or len(found) == _KEPT:
                break
            with contextlib.suppress(errors.ImageDataUnavailable):
                if self._tenant(copy.image, copy.manifest) not in open_to:
                    continue
                holders = frozenset(
                    each.node
                    for each in self._find(copy.image, copy.manifest)
                    if each.rank is SourceRank.COMPLETE
                )
                if holders:
                    found.append(Alike(copy, holders))
        return found

    def _sketch(self, copy: StoredReplica) -> Sketch:
        with self._lock:
            found = self._sketches.get(copy.manifest)
        if found is None:
            found = similarity.sketch(
                _names(self._store.view([copy.image], copy.manifest))
            )
        with self._lock:
            self._sketches[copy.manifest] = found
            self._sketches.move_to_end(copy.manifest)
            while len(self._sketches) > _SKETCHES:
                self._sketches.popitem(last=False)
        return found


def _names(view: ChunkView) -> Iterator[list[bytes]]:
    """Yield the chunks of each segment that is here."""
    with contextlib.suppress(errors.ChunkMissing, errors.ManifestInvalid):
        for ref in view.manifest().distinct:
            with contextlib.suppress(errors.ChunkMissing):
                yield parse_names(ref, view.read(ref.name))


class Bases:
    """What is like one image that comes. Safe for several threads.

    :param find: returns it, if some of the manifest is here
    """

    def __init__(
        self,
        find: Callable[[], Sequence[Alike]],
        open: Callable[[StoredReplica], Base],
        clock: Callable[[], float] = time.monotonic,
    ):
        self._find = find
        self._open = open
        self._clock = clock
        self._lock = threading.Lock()
        self._looks = clock()
        self._pause = _AGAIN_SECONDS
        self._has_ended = False
        self._found: Sequence[Alike] = ()

    def at(self, node: str) -> Sequence[Base]:
        """Return what a node is said to have too, ``MOST`` at most. Nothing at
        first: nobody waits until it is found."""
        with self._lock:
            begins = not self._found and self._clock() >= self._looks
            if begins:
                self._looks = math.inf  # until this look has ended
        if begins:
            threading.Thread(
                target=self._look, name='bases', daemon=True
            ).start()
        copies = [each.copy for each in self._found if node in each.holders]
        return [self._open(copy) for copy in copies[:MOST]]

    def _look(self) -> None:
        found: Sequence[Alike] = ()
        try:
            found = self._find()
        except errors.GeoError as error:
            LOG.debug('Nothing is found that is like an image: %s', error)
        with self._lock:
            if self._has_ended:
                return
            self._found = found
            self._looks = self._clock() + self._pause
            self._pause *= 2

    def give_up(self) -> None:
        """Name none any more: one was deleted, say."""
        with self._lock:
            self._has_ended, self._found, self._looks = True, (), math.inf
