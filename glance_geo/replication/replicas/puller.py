# SPDX-License-Identifier: Apache-2.0
"""Pulls the images that placement wants at a node: large ones one after the
other, and small ones beside them, which mostly wait for answers."""

import logging
import threading
from collections.abc import Callable

from glance_geo import logs
from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import ImageInfo, read_image_info
from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.images.progress import State
from glance_geo.core.images.replica_reports import (
    ReplicaReport,
    is_complete_replica,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement.policy import Decision
from glance_geo.core.placement.shards import Shard
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.replicas.attempts import PullAttempts
from glance_geo.replication.replicas.capacity import CapacityChecker
from glance_geo.replication.replicas.chunk_counts import ChunkCountCache
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.transfer.image_fetcher import ImageFetcher

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_RETRY_SECONDS = 5.0
# How many images are pulled at a time, and of how many bytes one is large.
_AT_ONCE = 4
_LARGE_BYTES = 32 * 1024 * 1024
# Of those that wait for a link, so many are tried when it is free: each finds
# out by itself whether it is its turn.
_NEXT = 8
# Whoever comes to have an image tells; this is for those who can't.
_LONGEST_SECONDS = 3600.0


def _work(image: str) -> str:
    return f'Pull of image {image}'


def _is_over(holding: ReplicaReport) -> bool:
    """Say whether a node has an image, or does not get it."""
    state = (holding.get('pull') or {}).get('state')
    return is_complete_replica(holding) or state in (
        State.FAILED,
        State.DOES_NOT_FIT,
    )


class Puller:
    """Pulls images into the chunk store.

    :param check_holders: raises BitsUnavailable if nobody can be asked for
        an image's manifest, without asking
    :param touched: told (image, manifest) when a pull begins and ends
    :param lacks_room: called when an image found no room
    :ivar has_share: says whether all is here that this site keeps of an image
        that is spread
    :ivar is_held_up: says of an image that is being pulled whether it waits
        for the budget of a link
    :ivar is_staged: says of an image whether somebody may have asked for it
        before it is needed: of all others, nothing has to be read for that
    :ivar ended: told of each image that does not move any more
    :ivar attempts: how it goes with each image that is not whole
    :ivar fitting: which images do not fit
    """

    def __init__(
        self,
        site: str,
        node: str,
        log: RecordReader,
        fetcher: ImageFetcher,
        counts: ChunkCountCache,
        fitting: CapacityChecker,
        check_holders: Callable[[ImageInfo, bytes], None],
        touched: Callable[[str, bytes], None],
        lacks_room: Callable[[], None],
    ):
        self._site = site
        self._node = node
        self._log = log
        self._fetcher = fetcher
        self._counts = counts
        self.fitting = fitting
        self._check_holders = check_holders
        self._touched = touched
        self._lacks_room = lacks_room
        self.queue: WorkQueue[str, bytes] = WorkQueue(
            'puller',
            self._pull,
            _RETRY_SECONDS,
            _LONGEST_SECONDS,
            _AT_ONCE,
            lambda image: image in self._large and not self.is_held_up(image),
        )
        self.is_held_up: Callable[[str], bool] = lambda image: False
        self.has_share: Callable[[ImageInfo, bytes], bool] = (
            lambda bits, manifest: False
        )
        self.is_staged: Callable[[str], bool] = lambda image: True
        self.ended: Callable[[str], object] = lambda image: None
        self._large: set[str] = set()
        # Manifest -> image, of those that are being pulled.
        self._pulled: dict[bytes, str] = {}
        # What another node of this site fetches first.
        self._beside: set[str] = set()
        # What comes when another image has come, by the same link.
        self._later: dict[str, None] = {}
        # Who finds a link free also finds that those who waited are due.
        self._turns = threading.RLock()
        self.attempts = PullAttempts(self.queue.next_retry)

    @property
    def queued(self) -> int:
        """How many images wait for their first turn."""
        return max(0, len(self.queue) - len(self.attempts.states()))

    @property
    def pulled(self) -> list[bytes]:
        """The manifests of the images that are being pulled."""
        return list(self._pulled)

    # -- what is wanted ---------------------------------------------------
    def wants(self, bits: ImageInfo) -> bool:
        """Say whether placement wants an image at this site."""
        return bits.ready and self._decision(bits).required

    def _decision(self, bits: ImageInfo) -> Decision:
        return decisions.decide(
            self._log, bits, self._site, self.is_staged(bits.image)
        )

    def want(
        self, bits: ImageInfo, manifest: bytes, is_news: bool = True
    ) -> None:
        """Pull an image soon; if it failed, and nothing is new, when it is
        time for that."""
        if (bits.size or 0) > _LARGE_BYTES:
            self._large.add(bits.image)
        (self.queue.put if is_news else self.queue.put_if_absent)(
            bits.image, manifest
        )

    def dismiss(self, image: str) -> None:
        """An image is whole, or not wanted any more: what comes of it for
        placement ends."""
        for manifest, pulled in list(self._pulled.items()):
            if pulled == image:
                self._pulled.pop(manifest, None)
        self._large.discard(image)
        self.attempts.end(image)
        self.fitting.discard(image)
        INCIDENTS.ended(_work(image))

    # -- news -------------------------------------------------------------
    def came(self, manifest: bytes) -> None:
        """Chunks of an image came, whoever asked for them."""
        image = self._pulled.get(manifest)
        if image is not None:
            self.attempts.record_progress(image)

    def holding_changed(self, holding: ReplicaReport | None) -> None:
        """Try an image again that nobody had, if another node has some."""
        image = holding.get('image') if holding else None
        if (
            holding
            and isinstance(image, str)
            and holding.get('node') != self._node
            and (
                holding.get('here')
                and self.attempts.has_failed(image)
                or image in self._beside
                and _is_over(holding)
            )
        ):
            self.queue.retry_now(image)

    def try_what_fits(self) -> None:
        """Try images again for which there is room by now."""
        for image in self.fitting.find_fitting():
            self.queue.retry_now(image)

    def go_on_beside(self) -> None:
        """Pull others beside those that wait for the budget of their link."""
        pulled = list(self._pulled.values())
        self.queue.add_threads_for_blocked(sum(map(self.is_held_up, pulled)))

    # -- pulls ------------------------------------------------------------
    def _pull(self, image: str, manifest: bytes) -> bool:
        """Pull one image; False asks for another try later."""
        record = self._log.get('image', image)
        bits = None if record is None else read_image_info(record)
        if (
            bits is None
            or manifest not in bits.manifests
            or not self.wants(bits)
            or self._counts.is_complete(bits.names, manifest)
            or self.has_share(bits, manifest)
        ):
            self.dismiss(image)
            return True
        self._beside.discard(image)
        self.attempts.begin(image)
        self._touched(image, manifest)
        self._pulled[manifest] = image
        try:
            share = self._decision(bits).shard
            came = self._bring(bits, manifest, share)
            self._counts.count(bits.names, manifest)
            is_wanted = manifest in self._pulled
        except Exception as error:
            self._failed(image, error)
            self._touched(image, manifest)
            return False
        finally:
            self._pulled.pop(manifest, None)
        if self.queue.stopping:
            return False
        if is_wanted:
            LOG.info(
                'Image %s is %s at this node, as placement wants it: %s',
                image,
                'there with its share' if share else 'whole',
                came or 'all of it was here',
            )
        self.dismiss(image)
        self._touched(image, manifest)
        return True

    def _check_turn(self, bits: ImageInfo, manifest: bytes) -> None:
        """Return if an image may be fetched now.

        :raises ComesLater: it is tried again when a link is free
        :raises BitsUnavailable: see ``check_holders``
        """
        with self._turns:
            try:
                self._check_holders(bits, manifest)
                if first := self.queue.blocked_by(bits.image):
                    raise errors.FetchDeferred(
                        f'image {bits.image}: image {first} is due before it',
                        f'image {first} comes first',
                    )
            except errors.FetchDeferred:
                self._later[bits.image] = None
                raise

    def _try_those_behind(self) -> None:
        """A link is free again: try some of those that wait for it, and at
        once the first one that should be here at some time."""
        with self._turns:
            due = [
                its for its in self.queue.priority_keys() if its in self._later
            ]
            for image in list(dict.fromkeys([*due, *self._later]))[:_NEXT]:
                del self._later[image]
                self.queue.retry_now(image, immediately=image in due[:1])

    def _bring(
        self, bits: ImageInfo, manifest: bytes, share: Shard | None
    ) -> str:
        """Fetch an image, if it fits; raises as ``ImageFetcher.pull`` does.

        :returns: what came, for the log
        :raises DoesNotFit: with the figures
        """

        def check() -> None:
            self.fitting.check(
                bits, manifest, share.fraction if share else 1.0
            )

        check()
        self._check_turn(bits, manifest)
        try:
            self._fetcher.pull(
                bits.location_image_id,
                manifest,
                lambda: self.queue.stopping or manifest not in self._pulled,
                check,
                keeps=share.has if share else all_chunks,
            )
        except errors.InsufficientSpace:
            raise
        except errors.StoreFull:
            check()  # something else took the room meanwhile
            raise
        finally:
            with self._turns:
                self.ended(bits.location_image_id)
                self._try_those_behind()
        return self._fetcher.tracker.end(
            bits.location_image_id, Priority.PLACEMENT
        )

    def _failed(self, image: str, error: Exception) -> None:
        if isinstance(error, errors.FetchedByOtherNode):
            self._beside.add(image)
            self.attempts.fail(image, State.WAITING, error)
            return
        if isinstance(error, errors.FetchDeferred):
            self.attempts.fail(image, State.WAITING, error)
            return
        self._try_those_behind()
        INCIDENTS.failed(_work(image), error)
        state = State.FAILED
        if isinstance(error, errors.StoreFull):
            state = (
                State.WAITING
                if self.fitting.may_fit(image)
                else State.DOES_NOT_FIT
            )
            self._lacks_room()
        self.attempts.fail(image, state, error)
