# SPDX-License-Identifier: Apache-2.0
"""Pass-through reads: serve chunks from other nodes without storing them.

A download from Glance then succeeds even if the local chunk store is full or
unusable. The chunks are verified, and cached briefly in memory.
"""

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

# Size of the memory cache. Other readers of the image are rarely far behind.
_RECENT_BYTES = 32 * 1024 * 1024
_RETRY_SECONDS = 0.25

ProviderOrder = Callable[[str, bytes], Sequence[ChunkProvider]]
Key = tuple[str, bytes, bytes]
"""(image, manifest, chunk). The image is part of the key, so that its readers
cannot obtain the chunks of another image."""


def fetch_verified(
    provider: ChunkProvider,
    image: str,
    manifest: bytes,
    names: Sequence[bytes],
    priority: Priority,
) -> Iterator[tuple[bytes, bytes]]:
    """Request chunks from a provider, and verify each one against its hash.

    :returns: (name, data) pairs in the order of ``names``; the data is empty
        for a chunk that the provider did not send
    :raises PeerMisbehaved: a chunk does not match its hash, or the provider
        sent more chunks than requested
    :raises Unreachable, PeerRefused: the request failed
    """
    with provider.chunks(image, manifest, names, priority) as frames:
        for index, data in enumerate(frames):
            if index >= len(names):
                raise errors.PeerMisbehaved(
                    f'{provider.label} sent more chunks than were requested'
                )
            if data and name_of(data) != names[index]:
                raise errors.PeerMisbehaved(
                    f'{provider.label} sent data that does not match the '
                    f'hash of chunk {names[index].hex()}'
                )
            yield names[index], data


class PassThroughReader:
    """Fetches chunks for readers, returning them in memory if they cannot be
    stored.

    Concurrent calls for the same chunk of an image share one download.

    :param fetch_to_store: downloads chunks into the local store
    :param permit: raises ``PlacementForbidden`` if an image is not allowed
        here
    :param order: returns the providers of an image, best first
    :param touched: called with (image ID, manifest hash) after chunks are
        stored
    :ivar chunks_passed_through: number of chunks served without being stored
    :ivar stall_timeout: seconds that a read in progress waits for a source
    """

    def __init__(
        self,
        store: ChunkWriter,
        fetch_to_store: Callable[..., object],
        permit: Callable[[str, bytes], object],
        order: ProviderOrder,
        touched: Callable[[str, bytes], object],
    ):
        self._store = store
        self._fetch_to_store = fetch_to_store
        self._touched = touched
        self._permit = permit
        self._order = order
        self._lock = threading.Lock()
        self._in_flight: dict[Key, Future[bytes | None]] = {}
        self._recent: OrderedDict[Key, bytes] = OrderedDict()
        self._recent_bytes = 0
        self.chunks_passed_through = 0
        self.stall_timeout = 30.0

    def ensure(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool = True,
        priority: Priority = Priority.READ,
        reading: ReadPosition | None = None,
    ) -> Mapping[bytes, bytes]:
        """Block until the named chunks are stored locally or held in memory.

        If the reader has already sent data to its client, an unavailable
        source is retried for ``stall_timeout`` seconds.

        :param names: hashes of the chunks
        :param use_store: False to bypass the local store, because it cannot be
            read
        :param reading: position of the client that needs the chunks, for
            read-ahead
        :returns: the data, by hash, of the chunks that were not stored locally
        :raises PlacementForbidden: the image is not allowed at this site
        :raises ImageDataUnavailable: no provider delivered the chunks
        """
        description = f'Read of image {image} is waiting for a source'
        first_failure_at: float | None = None
        while True:
            try:
                chunks = self._ensure(
                    image, manifest, names, use_store, priority, reading
                )
            except errors.ImageDataUnavailable as error:
                now = time.monotonic()
                first_failure_at = (
                    now if first_failure_at is None else first_failure_at
                )
                if (
                    reading is None
                    or not reading.has_begun
                    or now - first_failure_at >= self.stall_timeout
                ):
                    raise
                # One outage shows as a reset, a refusal or a timeout,
                # depending on the moment of each attempt.
                INCIDENTS.failed(description, error, per_cause=False)
                time.sleep(_RETRY_SECONDS)
            else:
                INCIDENTS.succeeded(description)
                return chunks

    def _ensure(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool,
        priority: Priority,
        reading: ReadPosition | None,
    ) -> Mapping[bytes, bytes]:
        optional = names[reading.needed :] if reading else ()
        if not use_store:
            return self.fetch_unstored(
                image,
                manifest,
                names,
                'the locally stored chunks cannot be read',
                priority,
                optional,
            )
        try:
            self._fetch_to_store(
                image, manifest, names, priority=priority, reading=reading
            )
        except (errors.StoreFull, errors.StoreUnusable) as error:
            return self.fetch_unstored(
                image,
                manifest,
                self._store.view([image], manifest).missing(names),
                str(error),
                priority,
                optional,
            )
        self._touched(image, manifest)
        return {}

    def fetch_unstored(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        reason: str,
        priority: Priority = Priority.READ,
        optional: Sequence[bytes] = (),
    ) -> dict[bytes, bytes]:
        """Download and verify chunks without storing them; return their data
        by name.

        :param reason: why the chunks cannot be stored, for log and error
            messages
        :param optional: names that are not needed yet, and may be missing in
            the result
        :raises PlacementForbidden: the image is not allowed at this site
        :raises ImageDataUnavailable: no provider delivered a required chunk
        """
        self._permit(image, manifest)
        INCIDENTS.failed(
            f'Image {image} is served from other sites without being stored '
            'locally',
            reason,
        )
        chunks: dict[bytes, bytes] = {}
        to_fetch, in_flight = self._partition(image, manifest, names, chunks)
        causes = self._fetch(image, manifest, to_fetch, chunks, priority)
        for name, future in in_flight.items():
            data = future.result()
            if data is not None:
                chunks[name] = data
        remaining = set(names).difference(chunks, optional)
        if remaining:
            raise errors.ImageDataUnavailable(
                f'image {image}: {len(remaining)} chunks are not at this '
                'site and could not be fetched: '
                + ('; '.join(causes) or 'no other site sent them')
                + f' (they cannot be stored locally: {reason})'
            )
        return chunks

    def _partition(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        chunks: dict[bytes, bytes],
    ) -> tuple[list[bytes], dict[bytes, Future[bytes | None]]]:
        """Return (chunks that this call must fetch, futures of those already
        in flight).

        Chunks from the memory cache are added to ``chunks``.
        """
        to_fetch: list[bytes] = []
        in_flight: dict[bytes, Future[bytes | None]] = {}
        with self._lock:
            for name in dict.fromkeys(names):
                key = (image, manifest, name)
                if key in self._recent:
                    self._recent.move_to_end(key)
                    chunks[name] = self._recent[key]
                elif key in self._in_flight:
                    in_flight[name] = self._in_flight[key]
                else:
                    self._in_flight[key] = Future()
                    to_fetch.append(name)
        return to_fetch, in_flight

    def _fetch(
        self,
        image: str,
        manifest: bytes,
        names: list[bytes],
        chunks: dict[bytes, bytes],
        priority: Priority,
    ) -> list[str]:
        """Try the providers in order; return the errors of those that
        failed.
        """
        causes: list[str] = []
        remaining = dict.fromkeys(names)
        try:
            for provider in self._order(image, manifest) if names else ():
                try:
                    for name, data in fetch_verified(
                        provider, image, manifest, list(remaining), priority
                    ):
                        if not data:
                            continue
                        del remaining[name]
                        chunks[name] = data
                        self._resolve((image, manifest, name), data)
                except FAILURES as error:
                    causes.append(str(error))
                if not remaining:
                    break
        finally:
            for name in remaining:
                self._resolve((image, manifest, name), None)
        return causes

    def _resolve(self, key: Key, data: bytes | None) -> None:
        with self._lock:
            future = self._in_flight.pop(key)
            if data is not None:
                self.chunks_passed_through += 1
                self._recent[key] = data
                self._recent_bytes += len(data)
            while self._recent_bytes > _RECENT_BYTES:
                _, old = self._recent.popitem(last=False)
                self._recent_bytes -= len(old)
        future.set_result(data)
