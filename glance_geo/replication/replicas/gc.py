# SPDX-License-Identifier: Apache-2.0
"""Collects the chunk store of a node: releases what metadata has given up,
evicts copies if room is short, frees the space, and compares what is left with
what was held."""

import contextlib
from collections.abc import Callable, Collection, Iterable
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.replication.replicas.capacity import Fitting
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.replicas.inventory import HeldImages
from glance_geo.replication.replicas.release import Releaser
from glance_geo.replication.transfer.fetcher import Fetcher


class _Copies:
    """Copies, as a container of (image, manifest). There may be very many: of
    each image the manifests are kept in one piece."""

    def __init__(self) -> None:
        self._manifests: dict[str, bytes] = {}

    def note(self, image: str, manifests: Iterable[bytes]) -> bool:
        """Note all copies of an image; say whether they were others."""
        found = b''.join(sorted(manifests))
        if found == self._manifests.get(image, b''):
            return False
        if found:
            self._manifests[image] = found
        else:
            del self._manifests[image]
        return True

    def clear(self) -> None:
        self._manifests.clear()

    def images(self) -> list[str]:
        return list(self._manifests)

    def __contains__(self, copy: object) -> bool:
        assert isinstance(copy, tuple)
        image, manifest = copy
        its = self._manifests.get(image, b'')
        return any(
            its.startswith(manifest, place)
            for place in range(0, len(its), NAME_BYTES)
        )


class Collector:
    """Collects when it is told to.

    :param released: called when what metadata has given up was released
    :param incomplete: told (image, manifest) of what is not whole any more
    :ivar trouble: why the chunk store collects nothing
    """

    def __init__(
        self,
        store: LocalChunks,
        fetcher: Fetcher,
        evictor: Evictor,
        fitting: Fitting,
        held: HeldImages,
        releaser: Releaser,
        released: Callable[[], None],
        incomplete: Callable[[ImageInfo, bytes], None],
    ):
        self._store = store
        self._fetcher = fetcher
        self._evictor = evictor
        self._fitting = fitting
        self._held = held
        self._releaser = releaser
        self._released = released
        self._incomplete = incomplete
        self.trouble: str | None = None
        # Copies that could go; whether they are others than at the last
        # collection.
        self._spare = _Copies()
        self._spare_changed = True
        self._damage = -1

    def agree(self) -> None:
        """Compare the index with the disk, before anything is said of it.

        :raises GeoError: the store can't be read; ``trouble`` says why
        """
        try:
            self._store.check_consistency()
        except errors.GeoError as error:
            self.trouble = str(error)
            raise

    def note_spare(self, name: str) -> None:
        """Note which copies under an id could go."""
        self._spare_changed |= self._spare.note(
            name, {copy.manifest for copy in self._evictor.evictable([name])}
        )

    def collect(self, always: bool = True) -> Any:
        """Collect once. May be repeated.

        :param always: also if nothing became garbage since the last time
        :returns: what the store says that it freed
        :raises GeoError: the store refuses; ``trouble`` says why
        """
        if always:
            self._spare.clear()
        for name in self._releaser.release_due(always):
            self.note_spare(name)
        self._released()
        self._evictor.make_room(self._spare.images(), self._fitting.lacking)
        # The statistics say how much could go.
        always |= self._spare_changed
        self._spare_changed = False
        shares = self._evictor.shares
        given_up = dict(shares.given_up)
        try:
            # An open write session protects every chunk written since it
            # began, including those of a replica that was just evicted. A full
            # disk must not prevent the collection.
            with contextlib.suppress(errors.StoreFull):
                self._fetcher.close_sessions()
            done = self._store.collect(
                self._spare,
                always,
                {key: share.has for key, share in given_up.items()},
            )
            self.trouble = None
        except errors.GeoError as error:
            self.trouble = str(error)
            raise
        if done.ran and not done.blocked:
            # Somebody may have counted them while they were whole.
            for image, _ in given_up:
                self._look_at(image)
            shares.freed(given_up)
        self._end_copies(done.blocked)
        damage = self._store.damage_count()
        if always or damage < 0 or damage != self._damage:
            self.compare()
            self._damage = damage
        return done

    def _look_at(self, name: str) -> None:
        """Look for all that is kept under an id, and ask for what is not there
        and should be: where it should be may have changed meanwhile."""
        self._held.verify(name)
        for bits in map(read_image_info, self._held.images_of(name)):
            for manifest in bits.manifests:
                if not self._held.report(bits, manifest):
                    self._incomplete(bits, manifest)

    def compare(self) -> None:
        """Compare what is here with what was told to be; ask again for what
        is not whole."""
        for bits, manifest in self._held.report_again():
            self._incomplete(bits, manifest)

    def _end_copies(self, blocked: Collection[str]) -> None:
        """Give up damaged copies that are not wanted here.

        Nothing is collected as long as what they need is not known.
        """
        for copy in self._evictor.evictable(blocked):
            try:
                self._evictor.evict(copy)
            except errors.GeoError as error:
                self._held.lost(
                    copy.image, f'its manifest can not be read, and {error}'
                )
