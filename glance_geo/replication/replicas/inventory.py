# SPDX-License-Identifier: Apache-2.0
"""What the chunk store of a node holds of each image: counted, compared with
what was held before, and told to every site."""

import logging
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    find_by_manifest,
    read_image_info,
)
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.core.images.replica_reports import is_empty
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement import policy
from glance_geo.core.placement.shards import Shard, layout_id
from glance_geo.core.records.record import Record
from glance_geo.replication.replicas.attempts import Attempts
from glance_geo.replication.replicas.chunk_counts import Held, HeldCounts
from glance_geo.replication.replicas.reporter import Telling

LOG = logging.getLogger(__name__)

_REMEMBERED = 1000
# Of so many chunks, a share has about the part that it should.
_MANY, _NEARLY = 10_000, 0.95


def _packed(image: str, manifest: bytes) -> bytes:
    # One object for each image that is here: there may be very many.
    return image.encode() + manifest


Count = Callable[[Collection[str], bytes], Held]
"""Says how much of a manifest is here, as some ids keep it."""


class HeldImages:
    """Reports what a node holds of images. Safe for several threads.

    :param counts: how much of each image is here
    :param attempts: how it goes with images that are on their way
    :param changed: told of each image of which there is more or less here
    :ivar is_beside: says whether another node of this site has all of an
        image: then it comes from there, or comes again
    :ivar damaged: image -> what is lost of it, that was whole here
    """

    def __init__(
        self,
        site: str,
        node: str,
        log: SiteRecords,
        store: LocalChunks,
        counts: HeldCounts,
        attempts: Sequence[Attempts],
        changed: Callable[[str], None],
    ):
        self._site = site
        self._node = node
        self._log = log
        self._store = store
        self._counts = counts
        self._attempts = attempts
        self._changed = changed
        self.is_beside: Callable[[ImageInfo, bytes], bool] = (
            lambda bits, manifest: False
        )
        self._telling = Telling(log, node)
        # Manifest -> the site that its last chunks came from.
        self._sources: dict[bytes, str] = {}
        # (Image, manifest) -> the share that was here, how much had been
        # damaged by then, and how many chunks there were.
        self._shares: dict[tuple[str, bytes], tuple[Shard, int, int]] = {}
        self._touched: set[tuple[str, bytes]] = set()
        self._reported: set[bytes] = set()
        self.damaged: dict[str, str] = {}

    # -- news -------------------------------------------------------------
    def touched(self, image: str, manifest: bytes) -> None:
        """Chunks of an image came: report what is held before long."""
        self._touched.add((image, manifest))

    def came_from(self, manifest: bytes, source: str) -> None:
        """Chunks of an image came from a source."""
        self._sources.pop(manifest, None)
        self._sources[manifest] = source.removeprefix('site ')
        while len(self._sources) > _REMEMBERED:
            del self._sources[next(iter(self._sources))]

    # -- what is here -----------------------------------------------------
    def is_held(self, bits: ImageInfo, manifest: bytes) -> bool:
        """Say whether the store keeps a manifest under an id of an image."""
        return self._store.find_image_id(bits.names, manifest) is not None

    def holdings(self, image: str) -> list[dict[str, Any]]:
        """Return what is here of an image at this moment."""
        record = self._log.get('image', image)
        bits = None if record is None else read_image_info(record)
        return (
            []
            if bits is None
            else [
                self._holding(bits, each, self._counts.of(bits.names, each))
                for each in bits.manifests
            ]
        )

    def _holding(
        self, bits: ImageInfo, manifest: bytes, held: Held
    ) -> dict[str, Any]:
        """Return what there is to tell of an image at this node."""
        here, total, stored = held
        holding: dict[str, Any] = {
            'image': bits.image,
            'site': self._site,
            'node': self._node,
            'manifest': manifest.hex(),
            'here': here,
            'total': total,
            'stored': stored,
        }
        if here and manifest in self._sources:
            holding['source'] = self._sources[manifest]
        if total and here == total:
            return holding
        share = self._share(bits, manifest, held)
        if share is not None:
            holding['kept'] = layout_id(share.sites, share.replicas)
        pull = next(
            filter(None, (its.pull(bits.image) for its in self._attempts)),
            None,
        )
        return {
            **holding,
            'data': self._counts.data(bits.names, manifest),
            **({} if pull is None else {'pull': pull}),
        }

    def has_share(self, bits: ImageInfo, manifest: bytes) -> bool:
        """Say whether all is here that this site keeps of an image that is
        spread, and no more was asked for."""
        return (
            bits.properties.get('geo_policy') == policy.SPREAD
            and decisions.decide(self._log, bits, self._site).shard is not None
            and self._share(
                bits, manifest, self._counts.of(bits.names, manifest)
            )
            is not None
        )

    def _share(
        self, bits: ImageInfo, manifest: bytes, held: Held
    ) -> Shard | None:
        """Return the share of an image that this site keeps, if all of that is
        here.

        :param held: how much of the image is
        """
        if bits.properties.get('geo_policy') != policy.SPREAD:
            return None
        share = decisions.decide(self._log, bits, self._site, False).shard
        if share is None:
            return None
        here, total, _ = held
        if total > _MANY and here < _NEARLY * share.fraction * total:
            return None  # to look for each of millions of chunks takes long
        key, damage = (bits.image, manifest), self._store.damage_count()
        known = self._shares.get(key)
        if known and known[:2] == (share, damage) and known[2] <= here:
            return share  # more came, and nothing went
        found = self._store.view(bits.names, manifest).chunk_counts(share.has)
        if not found[0] == found[1] > 0:
            return None
        if len(self._shares) > _REMEMBERED:
            self._shares.clear()
        self._shares[key] = share, damage, here
        return share

    # -- reports ----------------------------------------------------------
    def report(
        self, bits: ImageInfo, manifest: bytes, count: Count | None = None
    ) -> bool:
        """Write this node's holding of an image, if it changed.

        :param count: None: what is known of it
        :returns: whether all of it is here
        """
        key = _packed(bits.image, manifest)
        is_held = self.is_held(bits, manifest)
        (self._reported.add if is_held else self._reported.discard)(key)
        held = here, total, _ = (count or self._counts.of)(
            bits.names, manifest
        )
        holding = self._holding(bits, manifest, held)
        if is_empty(holding):
            self.withdraw(bits.image, manifest)
        else:
            self._telling.tell(holding)
        if not is_held:
            return False
        self._changed(bits.image)
        if total and here == total or holding.get('kept'):
            self.damaged.pop(bits.image, None)
            return here == total or self.has_share(bits, manifest)
        if (
            bits.home == self._site
            and bits.ready
            and not self.is_beside(bits, manifest)
        ):
            self.lost(
                bits.image,
                f'{here} of {total} chunks are here'
                if total
                else 'its manifest is not whole here',
            )
        return False

    def report_touched(self) -> None:
        """Report the images whose chunks came since the last time."""
        touched, self._touched = self._touched, set()
        for image, manifest in touched:
            bits = find_by_manifest(self.images_of(image), manifest)
            if bits is not None:
                self.report(bits, manifest)
                if not self._counts.is_exact(bits.names, manifest) or any(
                    its.is_being_tried(image) for its in self._attempts
                ):
                    self._touched.add((image, manifest))
        self._telling.tell_on()

    def report_again(self) -> Iterator[tuple[ImageInfo, bytes]]:
        """Report all that is held once more, and yield what is not whole.

        Only what may have changed is counted anew.
        """
        # What has just come may be damaged before it was reported first.
        self._reported |= {_packed(*each) for each in set(self._touched)}
        for key in sorted(self._reported):
            image, manifest = key[:-NAME_BYTES].decode(), key[-NAME_BYTES:]
            try:
                record = self._log.get('image', image)
            except (errors.RecordCorrupt, errors.RecordTooNew):
                continue  # said where it was found; it holds up no other
            bits = None if record is None else read_image_info(record)
            if bits is None or manifest not in bits.manifests:
                self._reported.discard(key)
            elif not self.report(bits, manifest):
                yield bits, manifest

    def verify(self, name: str) -> int:
        """Look for every chunk of what is kept under an id, and report it.

        :returns: how many chunks are here
        """
        seen = 0

        def count(names: Collection[str], manifest: bytes) -> Held:
            nonlocal seen
            found = self._counts.count(names, manifest)
            seen += found[0]
            return found

        for record in self.images_of(name):
            bits = read_image_info(record)
            for manifest in bits.manifests:
                if _packed(bits.image, manifest) in self._reported:
                    self.report(bits, manifest, count)
        return seen

    def lost(self, image: str, text: str) -> None:
        """Some of an image is lost that was whole here: tell the operator."""
        if image not in self.damaged:
            LOG.error('Image %s was here and is damaged: %s', image, text)
        self.damaged[image] = text

    def evicted(self, image: str) -> None:
        """Write that an image, known by any of its ids, is not here."""
        for record in self._log.images_of(image):
            self.withdraw(record.id)
            for manifest in read_image_info(record).manifests:
                self.touched(record.id, manifest)

    def withdraw(self, image: str, manifest: bytes | None = None) -> None:
        """Write that an image is not here, if it is written that it is.

        :param manifest: only if this is what is said to be here
        """
        if self._telling.end(image, manifest):
            self._changed(image)

    def images_of(self, name: str) -> Sequence[Record]:
        """Return the images with an id; none if a record can't be read."""
        try:
            return self._log.images_of(name)
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return ()  # said where it was found; it holds up no other
