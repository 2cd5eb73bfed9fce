# SPDX-License-Identifier: Apache-2.0
"""Serves blocks of image data to other nodes.

A block is served only as part of an image that is live or in the trash, whose
record lists the requested manifest, and whose placement policy allows the
caller's site to store it. A request never waits for the encoder or for another
site: the response says that the block is pending, and the caller asks again.
"""

import contextlib
import functools
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future

from msgspec.structs import replace

from glance_geo.core import decisions, errors
from glance_geo.core.images.compression import StoredChunk
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.roles import Role
from glance_geo.core.topology import node_name
from glance_geo.core.transfer import blocks, encoded_blocks
from glance_geo.core.transfer.blocks import Block, EncodingMode, ImageData
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.swarm import Swarm
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.messages import (
    BlockRequest,
    BlockResponse,
    FrameStream,
    pack_mask,
    unpack_mask,
)
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.encoder import MAX_RATIO
from glance_geo.replication.transfer.encodings import (
    MIN_IMAGE_BYTES,
    Encodings,
)
from glance_geo.replication.transfer.fetcher import Fetcher
from glance_geo.replication.transfer.manifest_index import ManifestIndex
from glance_geo.replication.transfer.throttle import RateLimiter

# The number of images whose manifest index and swarm stay in memory.
_CACHED_IMAGES = 32
# They are dropped when no peer has requested the image for this long.
_IDLE_SECONDS = 60.0
# The blocks that this node fetches for other nodes at a time.
_RELAYS = 16
# The same limit for one requesting node, so that it cannot take all slots.
_RELAYS_PER_NODE = 8
# The relayed blocks that are kept for a peer that repeats its request.
_REMEMBERED_RELAYS = 64
# A relayed block is dropped when it was not requested for this long.
_RELAY_IDLE_SECONDS = 10.0

_Relay = Future[dict[int, StoredChunk]]


class _RateLimitedBody:
    """A response body that acquires bandwidth from a rate limiter.

    The server polls ``wait`` without occupying a thread, and does not count
    the delay against the client.

    :param check: raises TransferPaused if an operator has paused the transfer
    """

    def __init__(
        self,
        body: bytes,
        limiter: RateLimiter,
        site: str,
        priority: Priority,
        check: Callable[[], None],
    ):
        self._body = body
        self._limiter = limiter
        self._check = check
        self._ticket = limiter.create_ticket(site, priority)
        self._granted = 0

    def __iter__(self) -> Iterator[bytes]:
        return iter([self._body])

    def wait(self, length: int) -> float:
        self._check()
        while self._granted < length:
            more, seconds = self._limiter.try_acquire(
                self._ticket, length - self._granted
            )
            if not more:
                self._limiter.record_wait(self._ticket, seconds)
                return seconds
            self._granted += more
        self._limiter.record_bytes(self._ticket, length, length)
        self._granted -= length
        return 0.0

    def close(self) -> None:
        self._limiter.record_bytes(self._ticket, 0, self._granted)
        self._limiter.release(self._ticket)


class BlockServer:
    """The handler of ``messages.BLOCK``. Thread-safe.

    :param site: name of this site, whose nodes are exempt from the limiter
    :param limiter: the bandwidth limit and the operator's pauses
    :ivar sent: total number of chunks sent
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        records: SiteRecords,
        store: LocalChunks,
        fetcher: Fetcher,
        encodings: Encodings,
        limiter: RateLimiter,
    ):
        self._clock = runtime.clock
        self._site = site
        self._records = records
        self._store = store
        self._fetcher = fetcher
        self._encodings = encodings
        self._limiter = limiter
        self._indexes = ExpiringCache[ImageData, ManifestIndex](
            runtime, _CACHED_IMAGES, _IDLE_SECONDS
        )
        self._swarms = ExpiringCache[ImageData, Swarm](
            runtime, _CACHED_IMAGES, _IDLE_SECONDS
        )
        self._relays = ExpiringCache[tuple[object, ...], _Relay](
            runtime, _REMEMBERED_RELAYS, _RELAY_IDLE_SECONDS
        )
        self._relaying = runtime.limit(_RELAYS, _RELAYS_PER_NODE)
        self.sent = 0

    def __call__(
        self, caller: Certificate, request: BlockRequest
    ) -> FrameStream:
        """Respond with an encoded ``BlockResponse``.

        :raises TransferPaused: an operator has paused the transfer
        :raises PeerRefused: the image is unknown, or the site may not store it
        :raises PeerMisbehaved: the manifest has no such block
        """

        def check() -> None:
            self._limiter.pauses.check(caller.site, request.image)

        is_limited = caller.site != self._site
        try:
            if is_limited:
                check()
            body = messages.encode(self._respond(caller, request))
        except errors.TransferPaused as error:
            raise errors.TransferPaused(
                f'at the sending site, {error}'
            ) from error
        except IndexError as error:
            raise errors.PeerMisbehaved(
                'invalid block request: a requested position is outside the '
                "manifest (the image's list of chunks)"
            ) from error
        if not is_limited:
            return FrameStream([body], len(body))
        limited = _RateLimitedBody(
            body, self._limiter, caller.site, request.priority, check
        )
        return FrameStream(limited, len(body))

    def _authorize(
        self, site: str, image: str, manifest: bytes
    ) -> ImageData | None:
        """Check that a site may store an image; return its local replica."""
        image_info = decisions.find_image(self._records, image, manifest)
        if image_info is None:
            raise errors.PeerRefused(
                f'site {self._site} has no record of the requested image data'
            )
        if denial := decisions.denial(self._records, image_info, site):
            raise errors.PeerRefused(
                f'the image may not be copied to site {site}: {denial}'
            )
        stored = self._store.find_image_id(
            image_info.names | {image}, manifest
        )
        return None if stored is None else ImageData(stored, manifest)

    def _bases(self, site: str, request: BlockRequest) -> dict[ImageData, int]:
        """Return the offered bases that both nodes may use, with their
        positions in the request.
        """
        bases = {}
        for position, offered in enumerate(request.bases):
            # A base is optional, so its unreadable record is no error.
            with contextlib.suppress(errors.GeoError):
                if base := self._authorize(site, *offered):
                    bases[base] = position
        return bases

    def _respond(
        self, caller: Certificate, request: BlockRequest
    ) -> BlockResponse:
        node = node_name(caller.site, caller.node)
        data = self._authorize(caller.site, request.image, request.manifest)
        response = BlockResponse(lacking=request.mask, announced=[])
        if data is not None:
            with contextlib.suppress(errors.ChunkMissing):
                response = self._serve(caller.site, node, data, request)
        is_lacking = unpack_mask(response.lacking)
        if is_lacking and request.relays and self._records.role is Role.CORE:
            response = self._relay(node, request)
        self.sent += len(response.chunks)
        return response

    def _serve(
        self, site: str, node: str, data: ImageData, request: BlockRequest
    ) -> BlockResponse:
        """Respond from the local replica, and describe the swarm."""
        number = request.number
        if request.offset:
            base = next(iter(self._bases(site, request)), None)
            rest = self._encodings.cached(data, base, number)[request.offset :]
            return BlockResponse(encoded=rest[: request.max_bytes])
        is_complete = self._store.cached_count(*data) is not None
        announced = (
            None if is_complete else self._fetcher.announced(data, number)
        )
        response, is_assigned = BlockResponse(announced=announced), True
        if not unpack_mask(request.mask):
            return response
        # First, so that the swarm remembers only blocks that exist.
        block = self._index(data).block(number)
        if announced is None and request.priority is not Priority.BOOT:
            with self._swarms.locked(data, Swarm) as swarm:
                members = swarm.join(node, self._clock.monotonic())
                is_assigned = request.is_direct or swarm.assign(node, number)
                assigned = swarm.assigned_to_others(node, number)
            referred = {
                n: members.index(member) if member in members else None
                for n, member in assigned.items()
            }
            response = BlockResponse(members=members, referred=referred)
        if not is_assigned:
            return response
        return self._add_chunks(
            response, site, data, block, request, is_complete
        )

    def _index(self, data: ImageData) -> ManifestIndex:
        def read(name: bytes) -> bytes:
            return self._store.view([data.image], data.manifest).read(name)

        return self._indexes.update(
            data, lambda index: index or ManifestIndex(data.manifest, read)
        )

    def _add_chunks(
        self,
        response: BlockResponse,
        site: str,
        data: ImageData,
        block: Block,
        request: BlockRequest,
        is_complete: bool,
    ) -> BlockResponse:
        """Add the encoded block if it is smaller, and the other chunks."""
        view = self._store.view([data.image], data.manifest)
        positions = blocks.positions_in(unpack_mask(request.mask))
        names = {position: block.names[position] for position in positions}
        if request.verify:
            view.load(list(names.values()))  # quarantines corrupt chunks
            return response
        places = view.locate(names.values())
        if request.encoding is not EncodingMode.STORED:
            bases = self._bases(site, request)
            is_large = self._index(data).root.size >= MIN_IMAGE_BYTES
            is_awaited = request.encoding is EncodingMode.SMALLEST
            # The members that finish first leave the encoding to their source.
            has_swarm = bool(response.members) and (
                self._fetcher.announced(data, block.number) is None
            )
            found = self._encodings.find(
                data,
                list(bases),
                block.number,
                is_complete and is_large,
                is_awaited,
                has_swarm,
            )
            if found.is_pending and is_awaited:
                return replace(response, is_pending=True)
            mask = encoded_blocks.parse(found.data).mask if found.data else 0
            covered = {block.names[n] for n in blocks.positions_in(mask)}
            stored = sum(
                places[name].stored for name in covered & places.keys()
            )
            if len(found.data) < MAX_RATIO * stored:
                response = replace(
                    response,
                    encoded=found.data[: request.max_bytes],
                    encoded_size=len(found.data),
                    base=found.base and bases[found.base],
                )
                self.sent += len(covered & places.keys())
                names = {
                    n: name for n, name in names.items() if name not in covered
                }
        selected = _fitting(
            [
                places[name].stored if name in places else 0
                for name in names.values()
            ],
            request.max_bytes,
            len(response.encoded),
        )
        wanted = dict(list(names.items())[:selected])
        chunks = view.load_unverified(
            {name: places[name] for name in wanted.values() if name in places}
        )
        lacking = (n for n, name in wanted.items() if name not in chunks)
        return replace(
            response,
            chunks={
                n: chunks[name] for n, name in wanted.items() if name in chunks
            },
            lacking=pack_mask(sum(1 << position for position in lacking)),
        )

    def _relay(self, node: str, request: BlockRequest) -> BlockResponse:
        """Fetch a block for a node that cannot reach a replica."""
        key = node, request.image, request.number, request.mask, request.relays
        relay = self._relays.get(key)
        # A node queues one relay at a time, and so cannot crowd out others.
        if relay is None and not self._relaying.is_waiting(node):
            self._relays.put(key, relay := _Relay())
            job = functools.partial(self._run_relay, relay, node, request)
            self._relaying.spawn('relay', job, node)
        if relay is None or not relay.done():
            return BlockResponse(is_pending=True)
        self._relays.discard(key)
        try:
            chunks = relay.result()
        except errors.GeoError as error:
            is_paused = (
                isinstance(error, errors.ImageDataUnavailable)
                and error.is_paused
            )
            raise (errors.TransferPaused if is_paused else errors.PeerRefused)(
                f'site {self._site} cannot relay the data: {error}'
            ) from error
        sizes = [len(chunk.stored) for chunk in chunks.values()]
        count = _fitting(sizes, request.max_bytes)
        lacking = unpack_mask(request.mask) - sum(1 << n for n in chunks)
        return BlockResponse(
            dict(list(chunks.items())[:count]), lacking=pack_mask(lacking)
        )

    def _run_relay(
        self, relay: _Relay, node: str, request: BlockRequest
    ) -> None:
        try:
            relay.set_result(self._fetcher.relay(node, request))
        except Exception as error:
            relay.set_exception(error)


def _fitting(sizes: Sequence[int], max_bytes: int, used: int = 0) -> int:
    """Return how many chunks fit into a response that has ``used`` bytes. An
    empty response takes one chunk of any size.
    """
    for count, size in enumerate(sizes):
        if used and used + size > max_bytes:
            return count
        used += size
    return len(sizes)
