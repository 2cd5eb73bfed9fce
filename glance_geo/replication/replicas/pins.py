# SPDX-License-Identifier: Apache-2.0
"""Keeps what the site's node of IPFS pins in line with metadata.

For each image that changed: pin the files that placement wants here, give up
those that no record lists, and report what is held. A file stays pinned while
any image at this site refers to it. Everything is derived from the records
and from the node, so a restart begins anew.
"""

import dataclasses
import logging
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    read_image_info,
    read_images_under_id,
    report_id,
)
from glance_geo.core.images.location import IPFSLocation
from glance_geo.core.images.progress import State
from glance_geo.core.images.replica_reports import is_complete_replica
from glance_geo.core.images.unreferenced import COPY, obsolete_references
from glance_geo.core.interfaces.pins import FilePins, PinReference
from glance_geo.core.interfaces.records import RecordWriter
from glance_geo.core.records.record import Record
from glance_geo.core.records.replica_index import IPFS_SUFFIX
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas import read_reports
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.attempts import PullAttempts
from glance_geo.replication.replicas.release import is_forgotten
from glance_geo.replication.replicas.reporter import Telling
from glance_geo.replication.replicas.watcher import Holder
from glance_geo.replication.runtime.work_queue import WorkQueue
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

_RETRY_SECONDS = 5.0
_LOOK_SECONDS = 1.0
_BUSY_SECONDS = 20.0
_BLOCK = 1024 * 1024


@dataclasses.dataclass
class PinState:
    """What status shows of the pins."""

    pinned: int = 0
    unpin_requested: int = 0


class PinHolder(Holder):
    """Holds files of images in one ipfs store.

    :param trash_days: days for which bits of some deleted images stay
    :ivar attempts: how it goes with what placement wants here
    """

    def __init__(
        self,
        site: str,
        node: str,
        store: str,
        log: RecordWriter,
        pins: FilePins,
        trash_days: float,
    ):
        self.store = store
        self._site = site
        self._node = node
        self._log = log
        self._pins = pins
        self._trash_us = int(trash_days * 86_400 * 1_000_000)
        self._busy = threading.Lock()
        self._loaded = 0.0
        self._refs: dict[str, set[PinReference]] = {}
        self._asked: dict[str, set[PinReference]] = {}
        self._queue: WorkQueue[str, None] = WorkQueue(
            'pinner', self._work, _RETRY_SECONDS
        )
        self.attempts = PullAttempts(self._queue.next_retry)
        self._telling = Telling(log, node, IPFS_SUFFIX)
        self._came: tuple[str, int] = '', 0
        self._failed: dict[str, tuple[str, int]] = {}
        self.state = PinState()

    def begin(self) -> None:
        self.tidy_soon()

    @property
    def workers(self) -> Sequence[Worker]:
        return self._queue.workers

    def due(self) -> Iterable[tuple[str, Callable[[], Any]]]:
        return [('Telling what is pinned', self.tell_on)]

    # -- following --------------------------------------------------------
    def image_changed(self, record: Record, bits: ImageInfo) -> None:
        # Others are of no file store.
        if self._ours(bits.files | bits.removed):
            self._queue.put(bits.image, None)

    def _ours(self, found: Iterable[IPFSLocation]) -> set[IPFSLocation]:
        """Return those of some locations that are of this store."""
        return {each for each in found if each.store == self.store}

    def _work(self, image: str, _: None) -> bool:
        with self._busy:
            if not image:
                self._tidy()
                return True
            return self._image(image)

    def _image(self, image: str) -> bool:
        self._load(_LOOK_SECONDS)
        record = self._log.get('image', image)
        if record is None:
            self.attempts.end(image)
            return True
        bits = read_image_info(record)
        for name in {
            image,
            *(each.image for each in self._ours(bits.files | bits.removed)),
        }:
            self._release_unwanted(name)
        self._follow(bits)
        return True

    def _load(self, older_than: float = 0.0) -> None:
        """Look at what the node keeps, and was asked to give up.

        :param older_than: seconds for which an earlier look will do
        """
        if time.monotonic() - self._loaded < older_than:
            return
        self._loaded = time.monotonic()
        self._refs = _by_image(self._pins.all())
        self._asked = _by_image(self._pins.unpin_requests())
        self.state.pinned = sum(map(len, self._refs.values()))
        self.state.unpin_requested = sum(map(len, self._asked.values()))

    def _release_unwanted(self, name: str) -> None:
        """Give up what metadata has given up of the images under an id."""
        kept = self._refs.get(name, set())
        asked = self._asked.get(name, set())
        if not kept and not asked:
            return
        found, deleted = read_images_under_id(
            self._log.images_of(name), time.time_ns() // 1000 - self._trash_us
        )
        deleted |= not found and is_forgotten(self._log, name)
        listed = {
            (each.cid, each.nonce)
            for bits in found
            for each in self._ours(bits.files)
        }
        removed = {
            (each.cid, each.nonce)
            for bits in found
            for each in self._ours(bits.removed)
        }
        gone = obsolete_references(
            [(ref.cid, ref.nonce) for ref in kept],
            listed,
            removed | {(ref.cid, ref.nonce) for ref in asked},
            deleted,
        )
        for cid, nonce in gone:
            self._leave(PinReference(name, cid, nonce))
        for ref in asked:
            if deleted or (found and (ref.cid, ref.nonce) not in listed):
                self._pins.clear_unpin_request(ref)

    def _leave(self, ref: PinReference) -> None:
        LOG.info(
            'Image %s: %s is not kept for it any more', ref.image, ref.cid
        )
        self._pins.unpin(ref)
        self._refs.get(ref.image, set()).discard(ref)
        for record in self._log.images_of(ref.image):
            self._report(record.id, ref.cid, None)

    def _follow(self, bits: ImageInfo) -> None:
        """Pin, or give up, what placement says; report what is held."""
        decision = decisions.decide(self._log, bits, self._site)
        here = False
        for each in sorted(self._ours(bits.files), key=lambda its: its.uri):
            refs = self._kept(each)
            if not refs:
                self._load()  # it may have come this moment
                refs = self._kept(each)
            if not refs and bits.ready and decision.required:
                refs = {PinReference(each.image, each.cid, COPY)}
                self._keep(bits, *refs)
            elif not decision.required and self._home_holds(bits, each.cid):
                for ref in {ref for ref in refs if ref.nonce == COPY}:
                    self._leave(ref)
                    refs.discard(ref)
            if refs:
                here = True
                self._report(bits.image, each.cid, bits.size or 0)
        if here or not (bits.ready and decision.required):
            self.attempts.end(bits.image)
        # An image in the trash keeps its pin, and a restore needs the report.
        is_in_trash = bits.deleted and any(map(self._kept, bits.removed))
        if not here and not is_in_trash:
            self._telling.end(bits.image)

    def _kept(self, each: IPFSLocation) -> set[PinReference]:
        return {
            ref
            for ref in self._refs.get(each.image, ())
            if ref.cid == each.cid
        }

    def _keep(self, bits: ImageInfo, ref: PinReference) -> None:
        size, began = bits.size or 0, time.monotonic()
        self.attempts.begin(bits.image)

        def came(count: int) -> None:
            self._came = ref.cid, count
            self.attempts.record_progress(bits.image)
            self._report(bits.image, ref.cid, size, whole=False)

        try:
            self._report(bits.image, ref.cid, size, whole=False)
            self._pins.check_space(size)
            self._pins.pin(ref, lambda: self._queue.stopping, came)
        except errors.GeoError as error:
            self.attempts.fail(
                bits.image,
                (
                    State.DOES_NOT_FIT
                    if isinstance(error, errors.StoreFull)
                    else State.FAILED
                ),
                error,
            )
            self._failed[bits.image] = ref.cid, size
            raise
        LOG.info(
            "Image %s is whole at this site's IPFS node, as placement "
            'wants it: its %d bytes were there after %.1f s',
            bits.image,
            size,
            time.monotonic() - began,
        )
        self._refs.setdefault(ref.image, set()).add(ref)

    # -- holdings ---------------------------------------------------------
    def _home_holds(self, bits: ImageInfo, cid: str) -> bool:
        """Say whether the image's home, which never gives it up, has it."""
        if not bits.home or bits.home == self._site:
            return False
        nodes = membership.nodes_of(
            self._log.get('site', bits.home), bits.home
        )
        return any(
            told.report.get('cid') == cid and is_complete_replica(told.report)
            for told in read_reports(self._log, bits, nodes)
        )

    def _report(
        self, image: str, cid: str, size: int | None, whole: bool = True
    ) -> None:
        """Write this node's holding of an image, if it changed.

        :param size: of the image; None: it is not here
        :param whole: all of it is here; else it is on its way
        """
        blocks = 0 if size is None else max(1, -(-size // _BLOCK))
        holding = {
            'image': image,
            'site': self._site,
            'node': self._node,
            'store': self.store,
            'manifest': '',
            'cid': cid,
            'here': blocks,
            'total': blocks,
            'stored': size or 0,
        }
        if not whole:
            known, came = self._came
            came = came if known == cid else 0
            holding |= {
                'here': min(came // _BLOCK, blocks - 1),
                'stored': came,
                'data': came,
                'pull': self.attempts.report_fields(image),
            }
        self._telling.tell(holding)

    def holdings(self, image: str) -> list[dict[str, Any]]:
        """Return what is on its way of an image at this moment."""
        record = self._log.get(
            'holding', report_id(image, self._node) + IPFS_SUFFIX
        )
        told = (
            None if record is None else resolved_values(record).get('holding')
        )
        pull = self.attempts.report_fields(image)
        return [{**told, 'pull': pull}] if told and pull else []

    # -- now and then -----------------------------------------------------
    def tidy(self) -> None:
        """Settle everything that is kept; mend pins that went missing.

        Later, if a pin is on its way just now.
        """
        if self._busy.acquire(timeout=_BUSY_SECONDS):
            try:
                self._tidy()
            finally:
                self._busy.release()
        else:
            self.tidy_soon()

    def _tidy(self) -> None:
        self._load()
        for name in self._refs.keys() | self._asked.keys():
            self._release_unwanted(name)
        lost = set(self._pins.repair())
        for image, refs in self._refs.items():
            for ref in refs:
                if ref.cid in lost:
                    for record in self._log.images_of(image):
                        self._report(record.id, ref.cid, None)

    def tell_on(self) -> None:
        """Write what was not told yet of what is on its way: what failed, once
        it is known when it is tried again."""
        for image, (cid, size) in list(self._failed.items()):
            if self._queue.next_retry(image) is not None:
                del self._failed[image]
                self._report(image, cid, size, whole=False)
        self._telling.tell_on()

    def hurry(self) -> None:
        """Try soon again what failed."""
        self._queue.retry_now()

    def tidy_soon(self) -> None:
        self._queue.put('', None)


def _by_image(refs: Iterable[PinReference]) -> dict[str, set[PinReference]]:
    found: dict[str, set[PinReference]] = {}
    for ref in refs:
        found.setdefault(ref.image, set()).add(ref)
    return found
