# SPDX-License-Identifier: Apache-2.0
"""Requests one block from one node, and verifies the response.

No data is used before it matches a hash that the image's record or a verified
part of its manifest lists.
"""

import contextlib
import logging
from collections.abc import Callable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.core.images.compression import StoredChunk
from glance_geo.core.images.manifest import name_of
from glance_geo.core.transfer import blocks, encoded_blocks
from glance_geo.core.transfer.blocks import (
    Block,
    EncodingMode,
    EncodingName,
    ImageData,
)
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.schedule import Request
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.messages import BlockRequest, BlockResponse
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.bases import BaseFinder
from glance_geo.replication.transfer.block_cache import BlockCache
from glance_geo.replication.transfer.local_image import LocalImage
from glance_geo.replication.transfer.sources import Candidate
from glance_geo.replication.transfer.throttle import Traffic

LOG = logging.getLogger(__name__)

# Deflating qcow2 clusters again is slower than a link of 20 Mbit/s on one
# core.
_DECODERS = 2
_RETRY_SECONDS = 0.2
# How long a request is repeated while its source is busy.
_BUSY_SECONDS = 4.0
# How long a request is repeated while its source encodes the block.
_ENCODER_SECONDS = 60.0
# How long a request is repeated while its source relays the block.
_RELAY_SECONDS = 600.0
# A smaller response only describes the swarm, and is not shown as progress.
_MIN_PROGRESS_BYTES = 2048

Chunks = dict[bytes, StoredChunk]
_OnReceived = Callable[[int, int, EncodingName | None], None]


class Cancelled(Exception):
    """A request has ended without data, and its source has not failed.

    The schedule requests the chunks again if they are still needed.
    """


class Exchange(NamedTuple):
    """A scheduled request, with what is needed to send it.

    :ivar project: the project under which the image is stored, or None
    :ivar max_bytes: the maximum size of one response
    :ivar stored_only: the nodes that are not asked for encoded blocks of this
        image; the requester adds to this set
    """

    data: ImageData
    project: str | None
    source: Candidate
    request: Request
    block: Block
    max_bytes: int
    stored_only: set[str]


def _check_complete(
    exchange: Exchange, chunks: Chunks, lacking: set[bytes], size: int
) -> None:
    """Reject a response of ``size`` bytes that omits chunks although it is
    not full. A source could otherwise delay a reader by sending one chunk at a
    time, and no request would ever be late.
    """
    request, block = exchange.request, exchange.block
    if request.names <= chunks.keys() | lacking:
        return
    size += block.size_of(block.mask_of(lacking)) + max(block.lengths)
    if size <= request.max_bytes or not (chunks or lacking):
        raise errors.PeerMisbehaved(
            f'{exchange.source.peer.label} omitted some of the requested '
            'chunks, and gave no reason'
        )


class BlockRequester:
    """Sends block requests within the bandwidth limits. Thread-safe.

    :param site: the name of this site, whose nodes always send stored chunks
    :param mode: the operator's choice of encoding
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        mode: EncodingMode,
        traffic: Traffic,
        bases: BaseFinder,
        cache: BlockCache,
    ):
        self._clock = runtime.clock
        self._site = site
        self._mode = mode
        self._limiter, self._tracker = traffic.incoming, traffic.tracker
        self._bases = bases
        self._cache = cache
        self._decoder = runtime.limit(_DECODERS)
        # Concurrent verifications would trade the GIL twice for each chunk.
        # Unlike a lock, this keeps the order in which readers need the blocks.
        self._verifier = runtime.limit(1)

    def fetch(
        self,
        exchange: Exchange,
        on_response: Callable[[BlockResponse, set[bytes]], None],
    ) -> Chunks:
        """Return those of the requested chunks that the source has sent.

        :param on_response: called before verification with the response, and
            with the names of the chunks that the source lacks
        :raises Unreachable, PeerRefused: the request failed
        :raises PeerMisbehaved, ChunkCorrupt: the response was rejected
        :raises Cancelled: the schedule has cancelled the request, or the
            request must be repeated for the stored form
        """
        request, block = exchange.request, exchange.block
        message, bases = self._message(exchange)
        with self._tracked(exchange) as on_received:
            response = self._receive(exchange, message, on_received)
            lacking = request.names & {
                block.names[position]
                for position in blocks.positions_in(
                    messages.unpack_mask(response.lacking)
                    & messages.unpack_mask(message.mask)
                )
            }
            on_response(response, lacking)
            chunks = self._verify(exchange, message, response)
            encoding, size = EncodingName.STORED, len(response.encoded)
            size += sum(len(chunk.stored) for chunk in chunks.values())
            if response.encoded:
                encoding, decoded = self._decode(exchange, response, bases)
                chunks |= decoded
            is_referred = (
                not message.is_direct and block.number in response.referred
            )
            if not is_referred:
                _check_complete(exchange, chunks, lacking, size)
            # The bytes on the link have already been counted as progress.
            data_bytes = sum(chunk.raw for chunk in chunks.values())
            on_received(0, max(data_bytes - size, len(chunks)), encoding)
        return chunks

    @contextlib.contextmanager
    def _tracked(self, exchange: Exchange) -> Iterator[_OnReceived]:
        """Count the enclosed block's traffic, and its failure."""
        peer = exchange.source.peer
        try:
            with self._tracker.track_request(
                *exchange.data,
                peer.node or peer.site,
                exchange.request.priority,
            ) as on_received:
                yield on_received
        except errors.GeoError as error:
            if peer.site != self._site:
                self._limiter.record_failure(peer.site, error)
            raise

    # -- the request ------------------------------------------------------
    def _message(
        self, exchange: Exchange
    ) -> tuple[BlockRequest, list[LocalImage]]:
        """Return the request's message, and the bases that it offers."""
        request, mode = exchange.request, self._choose_encoding(exchange)
        bases = []
        if mode is not EncodingMode.STORED and exchange.project is not None:
            bases = self._bases.shared_with(
                exchange.source.node, exchange.data, exchange.project
            )
        message = BlockRequest(
            *exchange.data,
            request.number,
            messages.pack_mask(exchange.block.mask_of(request.names)),
            request.priority.value,
            exchange.max_bytes,
            mode,
            [base.data for base in bases],
            is_direct=request.is_direct,
            relays=request.relays,
        )
        return message, bases

    def _choose_encoding(self, exchange: Exchange) -> EncodingMode:
        request, source = exchange.request, exchange.source
        if (
            not (request.names and blocks.is_data(request.number))
            or request.is_urgent
            or source.peer.site == self._site
            or source.node in exchange.stored_only
        ):
            return EncodingMode.STORED
        if self._mode is not EncodingMode.AUTO:
            return self._mode
        if request.priority > Priority.READ and self._limiter.current_limit(
            source.peer.site
        ):
            return EncodingMode.SMALLEST
        if request.has_slot and request.priority is not Priority.BOOT:
            return EncodingMode.AUTO
        return EncodingMode.STORED

    def _receive(
        self,
        exchange: Exchange,
        message: BlockRequest,
        on_received: _OnReceived,
    ) -> BlockResponse:
        """Repeat a request until its source is ready. Return the response,
        with all parts of an encoded block.
        """
        started_at = self._clock.monotonic()
        while True:
            waited = self._clock.monotonic() - started_at
            if waited > _ENCODER_SECONDS and (
                message.encoding is EncodingMode.SMALLEST
            ):
                exchange.stored_only.add(exchange.source.node)
                message = replace(message, encoding=EncodingMode.AUTO)
            try:
                response = self._call(exchange, message, on_received)
                if not response.is_pending:
                    return self._complete(
                        exchange, message, response, on_received
                    )
                if message.encoding is not EncodingMode.SMALLEST and (
                    not message.relays or waited > _RELAY_SECONDS
                ):
                    raise errors.PeerRefused(
                        f'{exchange.source.peer.label} did not prepare the '
                        'requested data in time'
                    )
            except errors.PeerBusy:
                if waited > _BUSY_SECONDS:
                    raise
            self._clock.sleep(_RETRY_SECONDS)

    def _complete(
        self,
        exchange: Exchange,
        message: BlockRequest,
        response: BlockResponse,
        on_received: _OnReceived,
    ) -> BlockResponse:
        """Request the parts of an encoded block that did not fit."""
        encoded, size, base = (
            response.encoded,
            response.encoded_size,
            response.base,
        )
        if encoded and message.encoding is EncodingMode.STORED:
            raise errors.PeerMisbehaved(
                f'{exchange.source.peer.label} sent an encoded block that was '
                'not requested'
            )
        if size > exchange.block.size_of(
            messages.unpack_mask(message.mask)
        ) or (base is not None and base >= len(message.bases)):
            raise errors.PeerMisbehaved(
                f'{exchange.source.peer.label} sent an encoded block with an '
                'invalid size or base'
            )
        bases = [] if base is None else [message.bases[base]]
        while 0 < len(encoded) < size:
            rest = replace(message, offset=len(encoded), bases=bases)
            part = self._call(exchange, rest, on_received).encoded
            if len(part) < min(size - len(encoded), _MIN_PROGRESS_BYTES):
                # The source's cache has lost the block, but not the chunks.
                exchange.stored_only.add(exchange.source.node)
                raise Cancelled
            encoded += part
        return replace(response, encoded=encoded)

    def _call(
        self,
        exchange: Exchange,
        message: BlockRequest,
        on_received: _OnReceived,
    ) -> BlockResponse:
        """Send one message, for as many bytes as the bandwidth limit grants.

        A request that waits for bandwidth thus holds no connection, and the
        link sees no burst that is larger than the limit allows.
        """
        request, peer = exchange.request, exchange.source.peer
        is_limited = peer.site != self._site
        size = exchange.block.size_of(messages.unpack_mask(message.mask))
        ticket = self._limiter.create_ticket(
            peer.site, request.priority, message.image
        )
        granted = received = 0

        def check() -> None:
            if request.is_cancelled:
                raise Cancelled
            if is_limited:
                self._limiter.pauses.check(peer.site, message.image)

        def on_piece(length: int) -> None:
            nonlocal received
            received += length
            request.active_at = self._clock.monotonic()
            is_data = request.names and received >= _MIN_PROGRESS_BYTES
            on_received(length, length if is_data else 0, None)
            if is_limited:
                self._limiter.record_bytes(ticket, length, length)
            check()

        try:
            check()
            if is_limited and (wanted := min(size, message.max_bytes)):
                granted = self._limiter.acquire(ticket, wanted, check)
                if granted < wanted:
                    message = replace(message, max_bytes=granted)
            request.max_bytes = min(request.max_bytes, message.max_bytes)
            request.is_sent, request.active_at = True, self._clock.monotonic()
            return peer.block(message, size, on_piece)
        finally:
            if is_limited:
                # Refund the unused part of the grant, or charge the excess.
                self._limiter.record_bytes(ticket, 0, granted - received)
                self._limiter.release(ticket)

    # -- the response -----------------------------------------------------
    def _verify(
        self,
        exchange: Exchange,
        message: BlockRequest,
        response: BlockResponse,
    ) -> Chunks:
        """Return the stored chunks of a response, if all are intact."""
        block, peer = exchange.block, exchange.source.peer
        mask, chunks = messages.unpack_mask(message.mask), {}
        for position, chunk in response.chunks.items():
            # These bytes go to disk as they are. Padding must not let a peer
            # use more space than the uncompressed chunk would.
            if not (
                position < blocks.CHUNKS
                and mask >> position & 1
                and len(chunk.stored) <= chunk.raw <= block.lengths[position]
            ):
                raise errors.PeerMisbehaved(
                    f'{peer.label} sent a chunk that was not requested, or '
                    'that has an invalid size'
                )
            # A name that is listed twice is verified and stored only once.
            chunks[block.names[position]] = chunk
        try:
            with self._verifier.slot(self._clock):
                for name, chunk in chunks.items():
                    chunk.unpack(name)
        except errors.ChunkCorrupt as error:
            # The sender does not verify what it sends, so tell it.
            with contextlib.suppress(errors.GeoError):
                peer.block(replace(message, verify=True), 0)
            raise errors.ChunkCorrupt(
                f'{peer.label} sent data that does not match the hash of '
                f'chunk {name.hex()}'
            ) from error
        return chunks

    def _decode(
        self,
        exchange: Exchange,
        response: BlockResponse,
        bases: list[LocalImage],
    ) -> tuple[EncodingName, Chunks]:
        """Decode and verify an encoded block, and keep it for other nodes."""
        block, node = exchange.block, exchange.source.node
        base = None if response.base is None else bases[response.base]
        try:
            with self._decoder.slot(self._clock):
                encoded = encoded_blocks.parse(response.encoded)
                decoded = encoded_blocks.decode(encoded, block, base)
                data = {block.names[n]: chunk for n, chunk in decoded.items()}
                if any(
                    name_of(c) != block.names[n] for n, c in decoded.items()
                ):
                    raise errors.PeerMisbehaved(
                        f'{exchange.source.peer.label} sent an encoded block '
                        'that does not match the hashes of its chunks'
                    )
                names = [
                    name for name in data if name in exchange.request.names
                ]
                packed = compression.compress_all(
                    [data[name] for name in names]
                )
        except errors.PeerMisbehaved:
            exchange.stored_only.add(node)
            raise
        except errors.DeltaUnusable as error:
            if node not in exchange.stored_only:
                exchange.stored_only.add(node)
                LOG.info(
                    'Image %s is downloaded without deltas: %s',
                    exchange.data.image,
                    error,
                )
            raise Cancelled from error
        self._cache.put(
            (exchange.data, base.data if base else None),
            block.number,
            response.encoded,
        )
        return encoded.name, {
            name: StoredChunk(codec, bytes(stored), len(data[name]))
            for name, (codec, stored) in zip(names, packed, strict=True)
        }
