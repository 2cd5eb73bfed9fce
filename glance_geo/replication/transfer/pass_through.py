# SPDX-License-Identifier: Apache-2.0
"""Chunks from other nodes that are not kept here: a read is served also where
its bytes can't be stored."""

import logging
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.images.manifest import name_of
from glance_geo.core.interfaces.chunks import ChunkWriter
from glance_geo.core.interfaces.sources import ChunkProvider, ReadPosition
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.transfer.failure_causes import FAILURES

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

# What passed last: other readers of the image are seldom far behind.
_RECENT_BYTES = 32 * 1024 * 1024
_AGAIN_SECONDS = 0.25

Order = Callable[[str, bytes], Sequence[ChunkProvider]]
Key = tuple[str, bytes, bytes]
"""(image, manifest, chunk): what one image's readers may see is no other's."""


def verified(
    provider: ChunkProvider,
    image: str,
    manifest: bytes,
    names: Sequence[bytes],
    purpose: Priority,
) -> Iterator[tuple[bytes, bytes]]:
    """Yield (name, bytes) of chunks; b'' for one that a provider does not
    give.

    :raises PeerMisbehaved: bytes are not what their name says, or more came
        than was asked for
    :raises Unreachable, PeerRefused: it gives none
    """
    with provider.chunks(image, manifest, names, purpose) as frames:
        for place, data in enumerate(frames):
            if place >= len(names):
                raise errors.PeerMisbehaved(
                    f'{provider.label} sent more than was asked for'
                )
            if data and name_of(data) != names[place]:
                raise errors.PeerMisbehaved(
                    f'{provider.label} sent wrong bytes for chunk '
                    f'{names[place].hex()}'
                )
            yield names[place], data


class Passer:
    """Brings chunks for readers; those that can't be kept it passes on.

    Calls that want the same chunk of an image share one transfer.

    :param keep: brings chunks into the store
    :param touched: called with (image, manifest) when it has
    :param permit: raises BitsElsewhere if placement refuses an image here
    :param order: returns whom to ask for an image's chunks, best first
    :ivar passed: how many chunks went by
    :ivar patience: seconds for which a read waits in its middle
    """

    def __init__(
        self,
        store: ChunkWriter,
        keep: Callable[..., object],
        permit: Callable[[str, bytes], object],
        order: Order,
        touched: Callable[[str, bytes], object],
    ):
        self._store = store
        self._keep = keep
        self._touched = touched
        self._permit = permit
        self._order = order
        self._lock = threading.Lock()
        self._flying: dict[Key, Future[bytes | None]] = {}
        self._recent: OrderedDict[Key, bytes] = OrderedDict()
        self._recent_bytes = 0
        self.passed = 0
        self.patience = 30.0

    def ensure(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        kept: bool = True,
        purpose: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> Mapping[bytes, bytes]:
        """See ``ChunkSource``. A read of which bytes went out waits for a link
        or a holder before it breaks."""
        work = f'Read of image {image}, which waits'
        failed: float | None = None
        while True:
            try:
                found = self._ensure(
                    image, manifest, names, kept, purpose, reading
                )
            except errors.ImageDataUnavailable as error:
                now = time.monotonic()
                failed = now if failed is None else failed
                if (
                    reading is None
                    or not reading.has_begun
                    or now - failed >= self.patience
                ):
                    raise
                INCIDENTS.failed(work, error)
                time.sleep(_AGAIN_SECONDS)
            else:
                INCIDENTS.worked(work)
                return found

    def _ensure(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        kept: bool,
        purpose: Priority,
        reading: ReadPosition | None,
    ) -> Mapping[bytes, bytes]:
        later = names[reading.needed :] if reading else ()
        if not kept:
            return self.bring(
                image,
                manifest,
                names,
                'what is stored can not be read',
                purpose,
                later,
            )
        try:
            self._keep(
                image, manifest, names, purpose=purpose, reading=reading
            )
        except (errors.StoreFull, errors.StoreUnusable) as error:
            return self.bring(
                image,
                manifest,
                self._store.view([image], manifest).missing(names),
                str(error),
                purpose,
                later,
            )
        self._touched(image, manifest)
        return {}

    def bring(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        why: str,
        purpose: Priority = Priority.READ,
        later: Sequence[bytes] = (),
    ) -> dict[bytes, bytes]:
        """Return chunks, each verified.

        :param why: they can't be kept
        :param later: those that are not needed yet, and may be left out
        :raises BitsElsewhere, BitsUnavailable: see ``ChunkSource``
        """
        self._permit(image, manifest)
        INCIDENTS.failed(
            f'Image {image} is read from other sites and not kept here', why
        )
        found: dict[bytes, bytes] = {}
        mine, others = self._divide(image, manifest, names, found)
        causes = self._fetch(image, manifest, mine, found, purpose)
        for name, future in others.items():
            data = future.result()
            if data is not None:
                found[name] = data
        left = set(names).difference(found, later)
        if left:
            raise errors.ImageDataUnavailable(
                f'image {image}: {len(left)} chunks are not at this site and '
                f'could not be fetched: '
                + ('; '.join(causes) or 'no other site gave them')
                + f' (they are not kept here: {why})'
            )
        return found

    def _divide(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        found: dict[bytes, bytes],
    ) -> tuple[list[bytes], dict[bytes, Future[bytes | None]]]:
        """Return the chunks to fetch, and the transfers to wait for; add
        what just passed to what is found."""
        mine: list[bytes] = []
        others: dict[bytes, Future[bytes | None]] = {}
        with self._lock:
            for name in dict.fromkeys(names):
                key = (image, manifest, name)
                if key in self._recent:
                    self._recent.move_to_end(key)
                    found[name] = self._recent[key]
                elif key in self._flying:
                    others[name] = self._flying[key]
                else:
                    self._flying[key] = Future()
                    mine.append(name)
        return mine, others

    def _fetch(
        self,
        image: str,
        manifest: bytes,
        names: list[bytes],
        found: dict[bytes, bytes],
        purpose: Priority,
    ) -> list[str]:
        """Ask one provider after the other; return why some gave nothing."""
        causes: list[str] = []
        left = dict.fromkeys(names)
        try:
            for provider in self._order(image, manifest) if names else ():
                try:
                    for name, data in verified(
                        provider, image, manifest, list(left), purpose
                    ):
                        if not data:
                            continue
                        del left[name]
                        found[name] = data
                        self._arrived((image, manifest, name), data)
                except FAILURES as error:
                    causes.append(str(error))
                if not left:
                    break
        finally:
            for name in left:
                self._arrived((image, manifest, name), None)
        return causes

    def _arrived(self, key: Key, data: bytes | None) -> None:
        with self._lock:
            future = self._flying.pop(key)
            if data is not None:
                self.passed += 1
                self._recent[key] = data
                self._recent_bytes += len(data)
            while self._recent_bytes > _RECENT_BYTES:
                _, old = self._recent.popitem(last=False)
                self._recent_bytes -= len(old)
        future.set_result(data)
