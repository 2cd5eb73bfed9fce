# SPDX-License-Identifier: Apache-2.0
"""Eviction: copies that placement does not want here make room (P8).

A copy goes only under *keep-leases*: nodes of as many other sites as should
have the image, and that hold it whole, promise durably to keep theirs until
others promise the same. A node that is giving a copy up makes no such promise
for it. So of several that try at once, as many keep theirs as are needed. Cut
off, nothing is evicted.
"""

import contextlib
import dataclasses
import logging
import threading
import time
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Any

from glance_geo import logs
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    find_by_manifest,
    read_image_info,
)
from glance_geo.core.interfaces.chunks import LocalChunks, StoredReplica
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import policy
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.shards import Shares, check_copies, spread
from glance_geo.replication.replicas.verifier import (
    WAIT_SECONDS,
    Verifier,
    result,
)
from glance_geo.replication.rpc.peer_client import PeerClient

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

# Where several sites should have an image, a copy beside theirs goes before
# those of images that come when they are read, unless it was read of late.
_IN_USE_SECONDS = 86_400


@dataclasses.dataclass
class Evicted:
    """What evictions did so far.

    :ivar blocked: why the last copy that should have gone did not
    """

    replicas: int = 0
    bytes: int = 0
    blocked: str | None = None


def _work(image: str) -> str:
    return f'Eviction of image {image}'


class Evictor:
    """Evicts one node's copies, and answers those who evict theirs.

    :param order: returns the peers to ask for a promise, best first
    :ivar shares: of images that are spread
    :ivar evicted: told the image of each copy
    :ivar kept: image -> why its copy stayed when room was made last
    :ivar spread: images of which this site keeps a share
    """

    def __init__(
        self,
        site: str,
        log: RecordReader,
        store: LocalChunks,
        order: Callable[[str, bytes], Sequence[PeerClient]],
    ):
        self._site = site
        self._log = log
        self._store = store
        self._order = order
        self._lock = threading.Lock()
        self._making_room = threading.Lock()
        self._verifier = Verifier(store)
        self.shares = Shares(
            site, log, store, order, self._lock, self._verifier
        )
        self.done = Evicted()
        self.kept: dict[str, str] = {}
        self.spread: set[str] = set()
        self.evicted: Callable[[str], None] = lambda image: None

    def stop(self) -> None:
        """Stop the thread that verifies replicas for lease requests."""
        self._verifier.stop()

    def note_spread(self, bits: ImageInfo) -> None:
        """Note whether this site keeps a share of an image: what it has of the
        rest goes first when there is no room."""
        if (
            bits.ready
            and bits.properties.get('geo_policy') == policy.SPREAD
            and decisions.decide(self._log, bits, self._site).shard
        ):
            self.spread.add(bits.image)
        else:
            self.spread.discard(bits.image)

    def evictable(
        self, images: Iterable[str] | None = None
    ) -> list[StoredReplica]:
        """Return the copies that could go, in the order in which they should:
        those that are too many first, then the least recently read.

        :param images: among which to look; None: all
        """
        before = time.time() - _IN_USE_SECONDS
        found = [
            (
                copy.used >= before
                or bits.properties.get('geo_policy')
                not in policy.MULTI_SITE_POLICIES,
                copy.used,
                copy,
            )
            for each in ([None] if images is None else images)
            for copy in self._store.cached_replicas(each)
            if (bits := self._spare(copy)) is not None
        ]
        return [copy for *_, copy in sorted(found, key=lambda its: its[:2])]

    def _spare(
        self, copy: StoredReplica, wanted: bool = False
    ) -> ImageInfo | None:
        """Return the image of a copy that may go; None: it may not.

        :param wanted: whether placement wants it here
        """
        # What metadata does not know stays: it may come by a sync. So does
        # what it can't tell.
        try:
            bits = find_by_manifest(
                self._log.images_of(copy.image), copy.manifest
            )
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return None
        if (
            bits is None
            or bits.home == self._site
            or decisions.decide(self._log, bits, self._site).required
            is not wanted
        ):
            return None
        return bits

    def _parts(self, images: Collection[str]) -> list[StoredReplica]:
        """Return what came of images that are wanted and do not fit."""
        return [
            copy
            for image in list(images)
            for copy in self._store.cached_replicas(image)
            if self._spare(copy, True) is not None
        ]

    def make_room(
        self, images: Iterable[str] | None = None, unfit: Collection[str] = ()
    ) -> None:
        """Evict until there is room for what is to come, as far as may be.

        :param images: whose copies may go; None: all that could
        :param unfit: images that can't become whole here for want of room:
            what came of them goes first when the store is full
        """
        # One at a time: two would each free all of it.
        with self._making_room:
            self.kept = self._make_room(images, unfit)

    def _make_room(
        self, images: Iterable[str] | None, unfit: Collection[str]
    ) -> dict[str, str]:
        """Return image -> why its copy stayed."""
        kept: dict[str, str] = {}
        room = self._store.capacity()
        # Not what the packs take: what is dead in them is compaction's.
        over = (
            self._store.live_bytes() - room.target_size
            if room.is_under_pressure
            else 0
        )
        if over <= 0:
            return kept
        full = dataclasses.replace(room, pending=0).is_under_pressure
        for image in sorted(self.spread):
            if over <= 0:
                break
            with self._noted(image, kept):
                over -= self.shares.give_up(image)
        for copy in [
            *self._parts(unfit if full else ()),
            *self.evictable(images),
        ]:
            if over <= 0:
                break
            with self._noted(copy.image, kept):
                over -= self.evict(copy)
        return kept

    @contextlib.contextmanager
    def _noted(self, image: str, kept: dict[str, str]) -> Iterator[None]:
        """Give something of an image up; note why it stays."""
        try:
            yield
        except errors.GeoError as error:
            kept[image] = str(error)
            self.done.blocked = f'image {image}: {error}'
            INCIDENTS.failed(_work(image), error)

    def evict_image(self, image: str) -> int:
        """Give up the copy of an image, as an operator asks. May be repeated.

        :returns: stored bytes that it took; 0: there was none
        :raises CopyNeeded: saying why it stays
        """
        stays = f'image {image} stays at site {self._site}'
        # Of two evictions of one copy, the first to end would let this node
        # promise what the second is giving up.
        with self._making_room:
            record = self._log.get('image', image)
            if record is None:
                return 0
            bits = read_image_info(record)
            decision = decisions.decide(self._log, bits, self._site)
            if bits.home == self._site:
                raise errors.ReplicaRequired(
                    f'{stays}: its home always keeps it'
                )
            if decision.required:
                raise errors.ReplicaRequired(
                    f'{stays}: it is wanted here ({decision.reason}). Change its '
                    f'placement first, or "glance-geo prefetch cancel" its pull'
                )
            try:
                return sum(
                    self.evict(copy)
                    for copy in self.evictable(bits.names)
                    if copy.manifest in bits.manifests
                )
            except errors.ImageDataUnavailable as error:
                raise errors.ReplicaRequired(
                    f'{stays}: {error}. Try again when they have it and answer'
                ) from error

    def evict(self, copy: StoredReplica) -> int:
        """Give a copy up once enough other sites keep theirs.

        :returns: stored bytes that it took
        :raises BitsUnavailable: too few promised to; the copy stays
        """
        with self.shares.giving_up((copy.image, copy.manifest)):
            view = self._store.view([copy.image], copy.manifest)
            here, total, size = view.chunk_counts()
            # What is here in part, or damaged, is no copy that anybody counts.
            is_whole = total > 0 and here == total
            keepers = self._keepers(copy, is_whole)
            self._store.drop_replica(copy.image, copy.manifest)
        INCIDENTS.ended(_work(copy.image))
        LOG.info(
            'Image %s: copy of %d bytes evicted; site %s keeps one',
            copy.image,
            size,
            ', '.join(keepers),
        )
        self.done.replicas += 1
        self.done.bytes += size
        self.done.blocked = None
        self.evicted(copy.image)
        return size

    def _keepers(self, copy: StoredReplica, is_whole: bool) -> list[str]:
        """Have as many other sites as must have an image promise to keep it,
        before this one gives its copy up; return their names.

        :raises BitsUnavailable: too few do
        """
        bits = find_by_manifest(self._log.images_of(copy.image), copy.manifest)
        found = None if bits is None else spread(self._log, bits)
        if bits is not None and found is not None:
            if self._site in found.sites:
                # The others promise to keep their shares, and not this one's.
                raise errors.ImageDataUnavailable(
                    f'site {self._site} keeps its share of image {bits.image}'
                )
            if decisions.decide(self._log, bits, self._site).allowed:
                check_copies(bits, found)
            return self.shares.promised(bits, copy.manifest, found)
        if bits is None or not is_whole:
            return self._promised(copy, 1)
        least = decisions.Placement(self._log, bits).required_other_replicas(
            self._site, membership.members(self._log, ())
        )
        return self._promised(copy, least)

    def _promised(self, copy: StoredReplica, least: int) -> list[str]:
        """Have so many sites promise to keep a copy; return their names.

        :raises BitsUnavailable: there are fewer
        """
        causes, keepers = [], set[str]()
        for peer in self._order(copy.image, copy.manifest):
            if peer.site in keepers:
                continue  # another node of it has promised
            try:
                peer.keep(copy.image, copy.manifest)
            except (
                errors.Unreachable,
                errors.PeerRefused,
                errors.PeerMisbehaved,
            ) as error:
                causes.append(str(error))
                continue
            keepers.add(peer.site)
            if len(keepers) >= least:
                return sorted(keepers)
        few = (
            f'{least} other sites should keep it, and only '
            f'{", ".join(sorted(keepers))} promises to: '
            if keepers
            else 'no other site promises to keep it: '
        )
        raise errors.ImageDataUnavailable(
            few + ('; '.join(causes) or 'no other site is configured')
        )

    def _is_draining(self) -> bool:
        """Return True if this site is being drained, and grants no leases.

        The site's record is read for each request, because the drain may have
        been started at another node.
        """
        return membership.leaving(self._log.get('site', self._site))

    def promise(self, site: str, image: str, manifest: bytes) -> None:
        """Promise a site to keep an image's copy, durably.

        :raises PeerRefused: it is not whole here, or about to go itself
        """
        (answer,) = self.promise_all(site, [(image, manifest)])
        if answer is not True:
            raise errors.PeerRefused(
                answer
                or f'site {self._site} is reading image {image} to see that '
                f'it is whole; ask again'
            )

    def promise_share(
        self, site: str, asked: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Promise a site to keep this one's share of an image; see
        ``Shares.answer``."""
        if self._is_draining():
            raise errors.PeerRefused(f'site {self._site} is about to leave')
        return self.shares.answer(site, asked)

    def promise_all(
        self, site: str, copies: Sequence[tuple[str, bytes]]
    ) -> list[bool | str]:
        """Promise a site to keep the copies of some images, durably.

        :param copies: (image, manifest) of each
        :returns: for each in their order: True, or why not; False: it is being
            read to see that it is whole, ask again
        """
        if self._is_draining():
            return [f'site {self._site} is about to leave'] * len(copies)
        ends = time.monotonic() + WAIT_SECONDS
        known = [self._names(image, manifest) for image, manifest in copies]
        reading = [
            self._verifier.begin(names, manifest)
            for names, (_, manifest) in zip(known, copies, strict=True)
        ]
        whole = [result(each, ends) for each in reading]
        answers: list[bool | str] = []
        promised = []
        # Held while the promises are written: an eviction that begins after
        # must find somebody else first.
        with self._lock:
            for is_read, names, (image, manifest) in zip(
                whole, known, copies, strict=True
            ):
                holder = self._store.find_image_id(names, manifest)
                if is_read is None:
                    answers.append(False)
                elif (
                    holder is None
                    or not is_read
                    or not self._is_whole(holder, manifest)
                ):
                    answers.append(
                        f'site {self._site} does not hold image {image} whole'
                    )
                elif self.shares.is_going((holder, manifest)):
                    answers.append(
                        f'site {self._site} is giving image {image} up itself'
                    )
                else:
                    answers.append(True)
                    promised.append((holder, manifest))
            if promised:
                self._store.lease(promised, site)
        return answers

    def _names(self, image: str, manifest: bytes) -> frozenset[str]:
        """Return the ids under which an image's data may be kept here."""
        try:
            bits = find_by_manifest(self._log.images_of(image), manifest)
        except (errors.RecordCorrupt, errors.RecordTooNew):
            bits = None  # what is kept under its own id can be promised
        return frozenset([image]) if bits is None else bits.names

    def _is_whole(self, holder: str, manifest: bytes) -> bool:
        if self._store.cached_count(holder, manifest):
            return True
        here, total, _ = self._store.view([holder], manifest).chunk_counts()
        return here == total > 0
