# SPDX-License-Identifier: Apache-2.0
"""The client side of the peer protocol, with one method for each RPC."""

import contextlib
import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any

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
)
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.tls import TLS
from glance_geo.replication.rpc import chunk_positions, framing
from glance_geo.replication.rpc.framing import DeltaFrameReader
from glance_geo.replication.rpc.http_client import (
    DEFAULT_RATE_POLICY,
    TEXT_MAXIMUM,
    PeerHTTPClient,
)
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.vector_cache import PeerVectorCache

# Factor by which each new rate sample reduces the weight of earlier ones.
_RATE_DECAY = 0.7
# Smaller transfers (in bytes) are too short to measure the link's rate.
_MEASURABLE = 256 * 1024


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
            '/v1/hint', {'news': news} if news else {}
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
                    self._records(
                        {
                            **self._peer_vector.request_fields(vector),
                            **extra_fields,
                        }
                    )
                )
            except errors.VectorNotCached:
                if self._peer_vector.vector is None:
                    raise
                self._peer_vector.vector = None
                frames = stack.enter_context(
                    self._records(
                        {
                            **self._peer_vector.request_fields(vector),
                            **extra_fields,
                        }
                    )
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
        self, message: dict[str, Any]
    ) -> AbstractContextManager[framing.FrameReader]:
        return self._frames(
            '/v1/records',
            message,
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
            '/v1/states',
            {'keys': list(keys)},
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
        return self.ask('/v1/digest', message)

    def ranges(self, sums: Mapping[str, bytes]) -> object:
        """Ask the peer which groups of records differ, for anti-entropy.

        A group (range) is a Merkle tree node: the records whose key hash
        starts with a given prefix.

        :param sums: maps each prefix to the concatenated local checksums of
            its child nodes
        :returns: the peer's unvalidated description of the child nodes that
            differ, or None if it has not scanned its records yet
        """
        return self.ask('/v1/ranges', {'ranges': dict(sums)}).get('ranges')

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
        peer_round = response.get('round')
        return (
            None
            if peer_round is None
            else stability_rounds.from_document(peer_round, base)
        )

    def _round(
        self, local_round: Round | None, base: Context
    ) -> dict[str, Any]:
        return self.ask(
            '/v1/round',
            {
                'base': vectors.digest(base) if base else None,
                'round': None
                if local_round is None
                else stability_rounds.to_document(local_round, base),
            },
        )

    def ask(self, path: str, message: dict[str, Any]) -> dict[str, Any]:
        """Send a request to a path on the peer, and return the response as a
        dictionary.

        :raises PeerMisbehaved: the response is not a MessagePack map
        """
        with self._request(path, message) as response:
            result = framing.unpack(
                self._body(response), framing.RECORD_MAXIMUM
            )
        if not isinstance(result, dict):
            raise errors.PeerMisbehaved(
                f"the peer's response to the request {path} is malformed: "
                'it is not a MessagePack map'
            )
        return result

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
        request: dict[str, Any] = {
            'image': image,
            'manifest': manifest,
            'purpose': int(priority),
        }
        if isinstance(names, PositionedNames):
            if not names.once:
                # The peer is downloading the image too and serves several
                # nodes, so limit its compression effort.
                request['level'] = min(
                    framing.LEVEL, framing.level_for(self.rate)
                )
            if (self.rate or math.inf) < framing.DELTA_RATE_THRESHOLD:
                bases = names.bases()
            path, selection = (
                framing.PARTS,
                chunk_positions.encode_selection(names, bases),
            )
        else:
            path, selection = framing.CHUNKS, {'names': list(names)}
        with self._request_chunks(
            path, {**request, **selection}, len(names)
        ) as frames:
            yield DeltaFrameReader(frames, bases) if bases else frames
            if frames.last is not None and frames.count < len(names):
                raise errors.PeerMisbehaved(
                    f'{self.label} returned {frames.count} chunks, but '
                    f'{len(names)} were requested'
                )
            if isinstance(names, PositionedNames) and frames.last:
                names.on_swarm_info(
                    chunk_positions.parse_swarm_info(frames.last)
                )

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
            framing.PARTS,
            {
                'image': request.image,
                'manifest': request.manifest,
                'start': request.start,
                'stop': request.stop,
                'most': request.limit,
                'purpose': int(request.priority),
            },
            request.limit + 2,
        ) as frames:
            yield frames
            if frames.last:
                request.on_swarm_size(
                    chunk_positions.parse_swarm_size(frames.last)
                )

    @contextmanager
    def _request_chunks(
        self, path: str, message: dict[str, Any], max_frames: int
    ) -> Iterator[framing.FrameReader]:
        with self._frames(
            path,
            {'level': framing.level_for(self.rate), **message},
            framing.BLOB_MAXIMUM,
        ) as frames:
            frames.max_frames = max_frames
            started_at, before = time.monotonic(), self.bytes_received
            yield frames
            self._measure(
                self.bytes_received - before,
                time.monotonic() - started_at,
                'bases' in message,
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
        with self._request('/v1/standing', {}) as response:
            return self._body(response)

    def claim_home(self, image: str) -> bytes:
        """Ask an image's home site to transfer that role to this site.

        The home site accepts the image's upload.

        :returns: the encoded image record
        """
        with self._request('/v1/home', {'image': image}) as response:
            return self._body(response)
