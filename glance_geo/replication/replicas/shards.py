# SPDX-License-Identifier: Apache-2.0
"""Images that are spread over sites: each of them keeps its share
(``core.placement.shards``), and the rest when there is room.

A site gives up what is not in its share once all the others promise, durably,
to keep theirs: then each part is at as many of them as it should be. They
promise what they have read. Who is giving something up himself promises
nothing meanwhile; see ``eviction``.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    find_by_manifest,
    read_image_info,
)
from glance_geo.core.interfaces.chunks import ChunkView, LocalChunks
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import Shard, replicas_per_chunk
from glance_geo.core.records import fields
from glance_geo.replication.replicas.verifier import (
    WAIT_SECONDS,
    Verifier,
    result,
)
from glance_geo.replication.rpc.peer_client import PeerClient

CALL = '/v1/share'
"""By which a node is asked to promise that it keeps its share."""
_SITES = 256
# Other images that have the same chunks may go.
_STAYS_SECONDS = 3600.0
_NAME_BYTES = 32

Key = tuple[str, bytes]
"""(id under which it is kept, manifest)"""


def spread(log: RecordReader, bits: ImageInfo) -> ReplicaSet | None:
    """Return which sites keep a share of an image; None: it is not spread."""
    return decisions.Placement(log, bits, include_prefetch=False).spread


def _surplus(view: ChunkView, share: Shard) -> int:
    """Return the stored bytes of what is here and not in a share."""
    return view.chunk_counts()[2] - view.chunk_counts(share.has)[2]


def check_copies(bits: ImageInfo, found: ReplicaSet) -> None:
    """Return if as many sites keep each chunk of an image as its owner asked
    for. Where there are few sites, or some have no room, there are fewer: then
    who has more than his share keeps it.

    :raises BitsUnavailable: there are too few
    """
    asked = (
        policy.parse_replica_count(bits.properties.get('geo_replicas')) or 1
    )
    named = {*policy.parse_list(bits.properties.get('geo_sites'))}
    # Who names two sites that share an image wants one copy of each part.
    least = replicas_per_chunk(asked, len(named)) if named else asked
    if found.chunk_replicas < least:
        raise errors.ImageDataUnavailable(
            f'each part of image {bits.image} should be at {least} sites, and '
            f'is to be at {found.chunk_replicas}: {found.reason}'
        )


class Shares:
    """What one node gives up, and what it promises to others. Safe for several
    threads.

    :param order: returns the peers that may have an image's bits, best first
    :param lock: held while something is promised, or begins to be given up
    :ivar given_up: what the next collection frees all but this share of
    """

    def __init__(
        self,
        site: str,
        log: RecordReader,
        store: LocalChunks,
        order: Callable[[str, bytes], Sequence[PeerClient]],
        lock: threading.Lock,
        verifier: Verifier,
    ):
        self._site = site
        self._log = log
        self._store = store
        self._order = order
        self._lock = lock
        self._leaving: set[Key] = set()
        self._verifier = verifier
        self.given_up: dict[Key, Shard] = {}
        # What could not be freed, in stored bytes, and until when that counts.
        self._stays: dict[Key, tuple[int, float]] = {}

    # -- giving up --------------------------------------------------------
    def give_up(self, image: str) -> int:
        """Give up what is here of an image and not in this site's share.

        :returns: stored bytes that the next collection frees
        :raises BitsUnavailable: not all others promise to keep theirs, or
            they would be too few
        """
        freed = 0
        record = self._log.get('image', image)
        bits = None if record is None else read_image_info(record)
        found = None if bits is None else spread(self._log, bits)
        if bits is None or found is None or self._site not in found.sites:
            return 0
        share = Shard(self._site, found.sites, found.chunk_replicas)
        for manifest in bits.manifests:
            holder = self._store.find_image_id(bits.names, manifest)
            view = self._store.view(bits.names, manifest)
            surplus = _surplus(view, share)
            stays, until = self._stays.get((holder or '', manifest), (0, 0.0))
            if time.monotonic() < until:
                surplus -= stays
            if holder is None or surplus <= 0:
                continue
            check_copies(bits, found)
            with self.giving_up((holder, manifest)):
                self.promised(bits, manifest, found)
                with self._lock:
                    self.given_up[holder, manifest] = share
                self._store.mark_partial(holder, manifest)
            freed += surplus
        return freed

    def freed(self, given_up: Mapping[Key, Shard]) -> None:
        """Note that a collection has freed what was given up, but for what
        other images here have, too."""
        for (holder, manifest), share in given_up.items():
            self._stays[holder, manifest] = (
                _surplus(self._store.view([holder], manifest), share),
                time.monotonic() + _STAYS_SECONDS,
            )
        with self._lock:
            for key, share in given_up.items():
                # Not what was given up again since: another one frees that.
                if self.given_up.get(key) is share:
                    del self.given_up[key]

    @contextlib.contextmanager
    def giving_up(self, key: Key) -> Iterator[None]:
        """Promise nothing for a copy while some or all of it is given up."""
        with self._lock:
            self._leaving.add(key)
        try:
            yield
        finally:
            with self._lock:
                self._leaving.discard(key)

    def is_going(self, key: Key) -> bool:
        """Say whether some or all of a copy is being given up, or was and is
        not freed yet. The caller holds the lock."""
        return key in self._leaving or key in self.given_up

    def promised(
        self, bits: ImageInfo, manifest: bytes, found: ReplicaSet
    ) -> list[str]:
        """Have all other sites promise to keep their shares; return their
        names.

        :raises BitsUnavailable: one does not
        """
        others = [site for site in found.sites if site != self._site]
        asked = {
            'image': bits.image,
            'manifest': manifest,
            'sites': list(found.sites),
            'each': found.chunk_replicas,
        }
        causes: dict[str, str] = {}
        left = set(others)
        for peer in self._order(bits.image, manifest):
            if peer.site not in left:
                continue  # another node of it has promised, say
            try:
                answer = peer.ask(CALL, asked).get('kept')
            except errors.GeoError as error:
                causes[peer.site] = str(error)
                continue
            if answer is True:
                left.remove(peer.site)
        if left:
            site = min(left)
            raise errors.ImageDataUnavailable(
                f'site {site} does not promise to keep its share of image '
                f'{bits.image}: {causes.get(site, "it can not be asked")}'
            )
        return others

    # -- promising --------------------------------------------------------
    def answer(self, caller: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Promise a site to keep this one's share of an image, durably.

        :raises PeerMisbehaved: the question is malformed
        :raises PeerRefused: it is not here, or about to go
        """
        image, manifest, sites, each = _checked(asked)
        bits = find_by_manifest(self._log.images_of(image), manifest)
        if bits is None:
            raise errors.PeerRefused(
                f'site {self._site} does not list that data'
            )
        share = Shard(self._site, sites, each)
        reads_well = result(
            self._verifier.begin(bits.names, manifest, share),
            time.monotonic() + WAIT_SECONDS,
        )
        with self._lock:
            holder = self._store.find_image_id(bits.names, manifest)
            key = holder or '', manifest
            if self.is_going(key):
                raise errors.PeerRefused(
                    f'site {self._site} is giving up some of image {image}'
                )
            here, total, _ = self._store.view(
                bits.names, manifest
            ).chunk_counts(share.has)
            if holder is None or not reads_well or not here == total > 0:
                raise errors.PeerRefused(
                    f'site {self._site} has not read all of its share of '
                    f'image {image}'
                )
            self._store.lease([(holder, manifest)], caller)
        return {'kept': True}


def _checked(
    asked: Mapping[str, Any],
) -> tuple[str, bytes, tuple[str, ...], int]:
    """Return (image, manifest, sites, copies of each part) that are asked
    about.

    :raises PeerMisbehaved: malformed
    """
    image, manifest = asked.get('image'), asked.get('manifest')
    sites, each = asked.get('sites'), asked.get('each')
    if (
        not fields.is_name(image)
        or not isinstance(manifest, bytes)
        or len(manifest) != _NAME_BYTES
        or not isinstance(sites, list)
        or len(sites) > _SITES
        or not all(map(fields.is_name, sites))
        or type(each) is not int
        or not 0 < each <= len(sites)
    ):
        raise errors.PeerMisbehaved('share is missing or malformed')
    assert isinstance(image, str)
    return image, manifest, tuple(sites), each
