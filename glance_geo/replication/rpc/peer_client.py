# SPDX-License-Identifier: Apache-2.0
"""The client side of the peer protocol, with one method for each RPC."""

import contextlib
import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any

import msgspec

from glance_geo.core import errors
from glance_geo.core.records import stability_rounds, validation, vectors
from glance_geo.core.records.record import Context
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.topology import Address
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import (
    DeltaBase,
    FirstRequest,
    PositionedNames,
    SwarmInfo,
)
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.tls import TLS
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.framing import DeltaFrameReader
from glance_geo.replication.rpc.http_client import (
    DEFAULT_RATE_POLICY,
    TEXT_MAXIMUM,
    PeerHTTPClient,
)
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.messages import (
    ChunksRequest,
    Empty,
    ImageRequest,
    Notification,
    PartsRequest,
    PeerRoute,
    Request,
    Response,
    RoundMessage,
    SeedingLogPage,
    StatesRequest,
    SwarmSize,
)
from glance_geo.replication.rpc.vector_cache import PeerVectorCache

# Factor by which each new rate sample reduces the weight of earlier ones.
_RATE_DECAY = 0.7
# Smaller transfers (in bytes) are too short to measure the link's rate.
_MEASURABLE = 256 * 1024


def parse_swarm_info(trailer: bytes) -> SwarmInfo:
    """Decode the final frame of a response to a request by position.

    :raises PeerMisbehaved: the frame is not a valid ``SeedingLogPage``
    """
    page = messages.decode(
        trailer,
        SeedingLogPage,
        "the peer's list of chunks sent to other nodes",
    )
    return SwarmInfo(page.given, page.seen)


class PeerClient(PeerHTTPClient):
    """An RPC client for the agent of one peer. All requests are idempotent.

    :param local_address: returns the address that this site advertises to the
        peer, or None for none
    :ivar rate: smoothed download rate in bytes per second; None before the
        first measurement
    """

    def __init__(
        self,
        site: str,
        host: str,
        port: int,
        tls: TLS,
        timeout: float,
        pace: MinimumRatePolicy = DEFAULT_RATE_POLICY,
        check: Callable[[Certificate], object] = lambda certificate: None,
        local_address: Callable[[], Address | None] = lambda: None,
    ):
        super().__init__(site, host, port, tls, timeout, pace, check)
        self._local_address = local_address
        self._peer_vector = PeerVectorCache()
        self.rate: float | None = None
        self._measured_seconds = 0.0

    @property
    def vector(self) -> Context | None:
        """The version vector that the peer reported last, or None if it is
        unknown.
        """
        return self._peer_vector.vector

    def notify(self, news: Context | None = None) -> None:
        """Notify the peer that this node has new records to pull.

        :param news: version vector of all the new writes; None makes the peer
            check for itself
        """
        with self._request(
            messages.NOTIFY.path, Notification(news or None)
        ) as response:
            # Read to the end, or the connection cannot be reused.
            self._body(response, TEXT_MAXIMUM)

    @contextmanager
    def records(
        self,
        vector: dict[str, int],
        bootstrap: bool | str = False,
        **continuation: Any,
    ) -> Iterator[framing.FrameReader]:
        """Request one page of the metadata records that this site lacks.

        The context manager yields a reader whose frames are encoded records.
        Its final frame is the page trailer, which contains the peer's version
        vector.

        :param vector: version vector of the writes that the caller already
            has; only newer records are sent
        :param bootstrap: True if this site is reinitializing its metadata from
            the peer, which is allowed even after the site was retired.
            ``'fetch'`` (``framing.FETCH``) if it is only downloading the
            records in preparation for that.
        :param continuation: extra request fields, such as ``marked``, the
            position at which the previous page ended
        """
        extra_fields = {'bootstrap': bootstrap, **continuation}
        address = self._local_address()
        if address is not None:
            extra_fields['address'] = str(address)
        with contextlib.ExitStack() as stack:
            try:
                frames = stack.enter_context(
                    self._records(vector, extra_fields)
                )
            except errors.VectorNotCached:
                if self._peer_vector.vector is None:
                    raise
                self._peer_vector.vector = None
                frames = stack.enter_context(
                    self._records(vector, extra_fields)
                )
            yield frames
            if frames.last is not None:
                peer_vector, _, _, supports_deltas = (
                    validation.parse_page_trailer(
                        framing.unpack(frames.last), vector
                    )
                )
                self._peer_vector.vector = (
                    peer_vector if supports_deltas else None
                )

    def _records(
        self, vector: Context, options: Mapping[str, Any]
    ) -> AbstractContextManager[framing.FrameReader]:
        return self._frames(
            messages.RECORDS.path,
            msgspec.structs.replace(
                self._peer_vector.request(vector), **options
            ),
            framing.RECORD_MAXIMUM,
            framing.RECORD_SKIP_LIMIT,
            framing.FRAMES_MAXIMUM,
        )

    @contextmanager
    def states(self, keys: Sequence[str]) -> Iterator[framing.FrameReader]:
        """Request records by key; yield a reader whose frames are the encoded
        records.
        """
        with self._frames(
            messages.STATES.path,
            StatesRequest(list(keys)),
            framing.RECORD_MAXIMUM,
            framing.RECORD_SKIP_LIMIT,
        ) as frames:
            frames.max_frames = len(keys)
            yield frames

    def digest(self, message: dict[str, Any]) -> dict[str, Any]:
        """Request a summary of the peer's records, for anti-entropy.

        The caller compares the summary with its own records to find
        differences. Records are compared in batches, in the order of one of
        the metadata backend's indexes.

        :param message: the request. Without an ``index`` key, it asks for the
            peer's version vector and the names of its indexes. With ``index``
            (such a name), it asks for a hash of the records between the index
            keys ``after`` and ``until``.
        :returns: the unvalidated response; ``anti_entropy.answer`` defines all
            fields
        """
        return self.call(messages.DIGEST, message)

    def ranges(self, sums: Mapping[str, bytes]) -> object:
        """Ask the peer which groups of records differ, for anti-entropy.

        A group (range) is a Merkle tree node: the records whose key hash
        starts with a given prefix.

        :param sums: maps each prefix to the concatenated local checksums of
            its child nodes
        :returns: the peer's unvalidated description of the child nodes that
            differ, or None if it has not scanned its records yet
        """
        return self.call(messages.RANGES, {'ranges': dict(sums)}).get('ranges')

    def round(self, local_round: Round | None) -> Round | None:
        """Send the local state of the current stability round, and return the
        peer's.

        A stability round determines which writes every site has applied, so
        that tombstones can be garbage-collected. None means that there is no
        round.
        """
        base = self._peer_vector.vector or {}
        try:
            response = self._round(local_round, base)
        except errors.VectorNotCached:
            base = {}
            response = self._round(local_round, base)
        peer_round = response.round
        return (
            None
            if peer_round is None
            else stability_rounds.from_document(peer_round, base)
        )

    def _round(self, local_round: Round | None, base: Context) -> RoundMessage:
        return self.call(
            messages.ROUND,
            RoundMessage(
                None
                if local_round is None
                else stability_rounds.to_document(local_round, base),
                vectors.digest(base) if base else None,
            ),
        )

    def call(
        self, route: PeerRoute[Request, Response], request: Request
    ) -> Response:
        """Send a request, and return the peer's checked response message.

        :raises PeerMisbehaved: the response does not match its class
        """
        with self._request(route.path, request) as response:
            body = self._body(response)
        return messages.decode(
            body, route.response, f"the peer's response to {route.path}"
        )

    def ask(self, path: str, message: dict[str, Any]) -> dict[str, Any]:
        """Send a request to a path on the peer, and return the response as a
        dictionary.

        :raises PeerMisbehaved: the response is not a MessagePack map
        """
        response: dict[str, Any] = self.call(
            messages.PEER_ROUTES[path], message
        )
        return response

    @contextmanager
    def chunks(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        priority: Priority = Priority.READ,
    ) -> Iterator[framing.FrameReader | DeltaFrameReader]:
        """Request chunks of an image, and yield an iterator over their data.

        There is one item per name, in order. An empty item means that the peer
        did not send that chunk.

        :param names: hashes of the chunks
        :raises DeltaBaseMissing: a delta cannot be decoded; request the
            remaining chunks without delta bases
        """
        bases: Sequence[DeltaBase] = ()
        request: ChunksRequest | PartsRequest
        level = framing.level_for(self.rate)
        if isinstance(names, PositionedNames):
            if (self.rate or math.inf) < framing.DELTA_RATE_THRESHOLD:
                bases = names.bases()
            request = PartsRequest(
                image=image,
                manifest=manifest,
                purpose=priority.value,
                # Without ``once``, the peer is downloading the image too and
                # serves several nodes, so limit its compression effort.
                level=level if names.once else min(framing.LEVEL, level),
                places=dict(names.positions),
                most=names.limit,
                seen=names.seen,
                without=sorted(names.excluded_nodes)
                if names.once and names.seen is not None
                else None,
                bases=[(base.image, base.manifest) for base in bases] or None,
            )
        else:
            request = ChunksRequest(
                image=image,
                manifest=manifest,
                purpose=priority.value,
                level=level,
                names=list(names),
            )
        with self._request_chunks(request, len(names)) as frames:
            yield DeltaFrameReader(frames, bases) if bases else frames
            if frames.last is not None and frames.count < len(names):
                raise errors.PeerMisbehaved(
                    f'{self.label} returned {frames.count} chunks, but '
                    f'{len(names)} were requested'
                )
            if isinstance(names, PositionedNames) and frames.last:
                names.on_swarm_info(parse_swarm_info(frames.last))

    @contextmanager
    def first_request(
        self, request: FirstRequest
    ) -> Iterator[framing.FrameReader]:
        """Start reading an image from the peer with a single round trip.

        The context manager yields a reader over the response, which contains
        the part of the image's manifest needed to start, followed by the first
        chunks.

        :param request: the image, the byte range to read, and the maximum
            number of chunks to send
        """
        with self._request_chunks(
            PartsRequest(
                image=request.image,
                manifest=request.manifest,
                purpose=request.priority.value,
                level=framing.level_for(self.rate),
                start=request.start,
                stop=request.stop,
                most=request.limit,
            ),
            request.limit + 2,
        ) as frames:
            yield frames
            if frames.last:
                request.on_swarm_size(
                    messages.decode(
                        frames.last,
                        SwarmSize,
                        "the peer's count of other downloading nodes",
                    ).others
                )

    @contextmanager
    def _request_chunks(
        self, request: ChunksRequest | PartsRequest, max_frames: int
    ) -> Iterator[framing.FrameReader]:
        by_name = isinstance(request, ChunksRequest)
        path = messages.CHUNKS.path if by_name else messages.PARTS.path
        with self._frames(path, request, framing.BLOB_MAXIMUM) as frames:
            frames.max_frames = max_frames
            started_at, before = time.monotonic(), self.bytes_received
            yield frames
            self._measure(
                self.bytes_received - before,
                time.monotonic() - started_at,
                isinstance(request, PartsRequest) and bool(request.bases),
            )

    def _measure(
        self, received: int, seconds: float, is_lower_bound: bool
    ) -> None:
        """Update the estimate of the link's rate from a finished transfer.

        Samples are weighted by duration, because a short transfer reads bytes
        that the kernel had buffered and so overestimates the rate.

        :param is_lower_bound: the transfer used deltas and may not have filled
            the link, so it cannot lower the estimate
        """
        if received >= _MEASURABLE and seconds > 0:
            with self._lock:
                rate, previous = received / seconds, self.rate or 0.0
                if is_lower_bound:
                    rate = max(rate, previous)
                total = _RATE_DECAY * self._measured_seconds + seconds
                self.rate = previous + (rate - previous) * seconds / total
                self._measured_seconds = total

    def get_site_status(self) -> bytes:
        """Return the peer's copy of this site's membership record, encoded.

        The peer responds even if this site has been retired.
        """
        with self._request(messages.SITE_RECORD.path, Empty()) as response:
            return self._body(response)

    def claim_home(self, image: str) -> bytes:
        """Ask an image's home site to transfer that role to this site.

        The home site accepts the image's upload.

        :returns: the encoded image record
        """
        with self._request(
            messages.CLAIM_HOME.path, ImageRequest(image)
        ) as response:
            return self._body(response)
