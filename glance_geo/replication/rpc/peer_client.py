# SPDX-License-Identifier: Apache-2.0
"""The client side of the peer protocol, with one method for each RPC."""

import contextlib
import email.utils
import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Protocol

import msgspec

from glance_geo.core import errors
from glance_geo.core.rates import SmoothedRate
from glance_geo.core.records import stability_rounds, validation, vectors
from glance_geo.core.records.record import Context
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.topology import Address, NodeName, node_name
from glance_geo.core.transfer import blocks
from glance_geo.core.user_messages import shorten
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.tls import (
    is_certificate_error,
    is_expiry_error,
)
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.messages import (
    BlockRequest,
    BlockResponse,
    DigestRequest,
    DigestResponse,
    Empty,
    FrameStream,
    ImageRequest,
    Notification,
    PeerRoute,
    RangesRequest,
    Request,
    Response,
    RoundMessage,
    StatesRequest,
)
from glance_geo.replication.rpc.transport import Transport, TransportClosed
from glance_geo.replication.rpc.vector_cache import PeerVectorCache
from glance_geo.replication.runtime.clock import Clock

LOG = logging.getLogger(__name__)

# Some requests take the peer long to process, so the round-trip time is the
# minimum of this many samples.
_RTT_SAMPLES = 8
_CLOCK_SAMPLE_SECONDS = 900.0
# Bytes allowed after the final frame, for the end of the transfer coding.
_TRAILER_MAXIMUM = 4096
# A node counts as unresponsive for this long after a failure. It must then be
# tried again, or its recovery would never be noticed.
_UNRESPONSIVE_SECONDS = 60.0
# Maximum size in bytes of an error response or an ignored response body.
_TEXT_MAXIMUM = 64 * 1024
_TEXT_SHOWN = 500
# Smaller responses (in bytes) are too short to measure the link's rate.
_MEASURABLE = 256 * 1024

_ERRORS_BY_STATUS: dict[int, type[errors.GeoError]] = {
    409: errors.VectorNotCached,
    410: errors.SiteRetired,
    423: errors.TransferPaused,
}


def _clock_offset(date_header: str | None, now: float) -> int | None:
    """Return the number of seconds by which a peer's clock is ahead of the
    local one. Replication does not depend on the result, which is only
    reported to operators.

    :param date_header: HTTP Date header of the peer's response
    :param now: local time in seconds since 1970
    :returns: a negative number if the peer is behind; None if the header is
        absent or malformed
    """
    if date_header is None:
        return None
    try:
        return int(
            email.utils.parsedate_to_datetime(date_header).timestamp() - now
        )
    except (ValueError, OverflowError):
        return None


class SiteDirectory(Protocol):
    """The knowledge about the cluster that a client needs."""

    def check_peer(self, certificate: Certificate) -> None:
        """Raise ``PeerRefused`` if a certificate is no longer accepted."""

    def failover_addresses(self, site: str) -> Sequence[Address]:
        """Return the addresses of a site's nodes, if it has several."""

    def local_address(self) -> Address | None:
        """Return the address that this node advertises to its peers."""


class _Response:
    """The body of a peer's response, with its counts for the debug log."""

    def __init__(self, pieces: Iterator[bytes]):
        self.pieces = pieces
        self.nbytes = 0
        self.frames: int | None = None


class PeerClient:
    """An RPC client for the agent of one peer. All requests are idempotent.

    Requests raise ``Unreachable`` if the peer does not respond,
    ``PeerRefused`` if it rejects the request, and ``PeerMisbehaved`` if the
    response violates the protocol.

    Threads may share a client. Concurrent requests can at worst lose a sample
    of the measurements, so the client needs no lock.

    :param node: the node that must respond. With None, any node of the site is
        accepted, and the nodes are tried in turn after failures.
    :ivar certificate: the certificate that the peer presented last
    :ivar certificate_expired: whether the last failure was caused by an
        expired peer certificate
    :ivar rtt: round-trip time in seconds, including minimal processing; None
        before the first request
    """

    def __init__(
        self,
        site: str,
        address: Address,
        transport: Transport,
        clock: Clock,
        directory: SiteDirectory,
        node: NodeName | None = None,
    ):
        self.site = site
        self.node = node
        self.label = f'site {site}' if node is None else f'node {node}'
        self.host = address.host
        self.address = self._configured_address = str(address)
        self.certificate: Certificate | None = None
        self.certificate_expired = False
        self.rtt: float | None = None
        self._clock_sample: tuple[int | None, float] = None, 0.0
        self.last_error: str | None = None
        self.bytes_received = 0
        self._transport = transport
        self._clock = clock
        self._directory = directory
        self._failover_addresses: Sequence[Address] = ()
        self._rtt_samples: tuple[float, ...] = ()
        self._rate = SmoothedRate()
        self._failed_at = self._outage_began = -math.inf
        self._peer_vector = PeerVectorCache()

    @property
    def clock_ahead(self) -> int | None:
        """Seconds by which the peer's clock is ahead; None if unknown.

        A sample expires, because a clock can be corrected while this node has
        no reason to call the peer.
        """
        ahead, at = self._clock_sample
        is_recent = self._clock.monotonic() - at < _CLOCK_SAMPLE_SECONDS
        return ahead if is_recent else None

    @property
    def rate(self) -> float | None:
        """The smoothed download rate in bytes per second; None before the
        first measurement.
        """
        return self._rate.value or None

    @property
    def certificate_days_left(self) -> int | None:
        """Full days until the peer's certificate expires.

        The value is negative if it has expired, and None if the peer has not
        presented one yet.
        """
        if self.certificate is None:
            return -1 if self.certificate_expired else None
        return self.certificate.days_left(self._clock.time_us())

    @property
    def certificate_expiry_timestamp(self) -> int | None:
        """Unix time in seconds at which the node's certificate expires.

        The value is 0 if the handshake rejected the certificate as expired,
        and None if the node has not presented a certificate yet.
        """
        if self.certificate is None:
            return 0 if self.certificate_expired else None
        return self.certificate.expires_at // 1_000_000

    @property
    def is_unresponsive(self) -> bool:
        """Whether the latest request failed with a connection error in the
        past 60 seconds.
        """
        return (
            self.last_error is not None
            and self._clock.monotonic() - self._failed_at
            < _UNRESPONSIVE_SECONDS
        )

    def outage_start(self, since: float) -> float:
        """Return the monotonic time of the first failure of the last outage.

        :param since: ignore an outage that had ended by this monotonic time
        :returns: ``-math.inf`` if there is no such outage
        """
        has_ended = self.last_error is None and self._failed_at < since
        return -math.inf if has_ended else self._outage_began

    @property
    def vector(self) -> Context | None:
        """The version vector that the peer reported last, or None if it is
        unknown.
        """
        return self._peer_vector.vector

    def close(self) -> None:
        """Close all connections to the peer."""
        self._transport.close()

    # -- requests ---------------------------------------------------------
    def notify(self, news: Context | None = None) -> None:
        """Notify the peer that this node has new records to pull.

        :param news: version vector of all the new writes; None makes the peer
            check for itself
        """
        with self._request(
            messages.NOTIFY, Notification(news or None)
        ) as response:
            # Read to the end, or the connection cannot be reused.
            self._body(response, _TEXT_MAXIMUM)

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
        address = self._directory.local_address()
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
                self._peer_vector.vector, _, _ = validation.parse_page_trailer(
                    framing.unpack(frames.last), vector
                )

    def _records(
        self, vector: Context, options: Mapping[str, Any]
    ) -> AbstractContextManager[framing.FrameReader]:
        return self._frames(
            messages.RECORDS,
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
            messages.STATES,
            StatesRequest(list(keys)),
            framing.RECORD_MAXIMUM,
            framing.RECORD_SKIP_LIMIT,
        ) as frames:
            frames.max_frames = len(keys)
            yield frames

    def digest(self, request: DigestRequest) -> DigestResponse:
        """Request the peer's version vector, or a summary of its records."""
        return self.call(messages.DIGEST, request)

    def ranges(self, sums: Mapping[str, bytes]) -> object:
        """Ask the peer which groups of records differ, for anti-entropy.

        A group (range) is a Merkle tree node: the records whose key hash
        starts with a given prefix.

        :param sums: maps each prefix to the concatenated local checksums of
            its child nodes
        :returns: the peer's unvalidated description of the child nodes that
            differ, or None if it has not scanned its records yet
        """
        return self.call(messages.RANGES, RangesRequest(dict(sums))).ranges

    def round(self, local_round: Round | None) -> Round | None:
        """Send the local state of the current stability round, and return the
        peer's.

        None means that there is no round.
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
        with self._request(route, request) as response:
            body = self._body(response)
        return messages.decode(
            body, route.response, f"the peer's response to {route.path}"
        )

    def block(
        self,
        request: BlockRequest,
        size: int = blocks.MAX_ROOT_BYTES,
        on_received: Callable[[int], None] = lambda length: None,
    ) -> BlockResponse:
        """Request chunks of a block. The caller must verify them.

        :param size: the bytes of data that the response may contain
        :param on_received: called with the length of each piece of the
            response as it arrives; may raise an exception to abort it
        """
        # A hostile manifest can make a block of segments much larger.
        size = min(size, blocks.MAX_ROOT_BYTES)
        started_at, before = self._clock.monotonic(), self.bytes_received
        with self._request(messages.BLOCK, request) as response:
            body = self._body(response, size + _TEXT_MAXIMUM, on_received)
        if len(body) >= _MEASURABLE:
            # Include the requests that have shared the link with this one.
            seconds = self._clock.monotonic() - started_at
            self._rate.add(self.bytes_received - before, seconds)
        return messages.decode(body, BlockResponse, "the peer's block")

    def get_site_status(self) -> bytes:
        """Return the peer's copy of this site's membership record, encoded.

        The peer responds even if this site has been retired.
        """
        with self._request(messages.SITE_RECORD, Empty()) as response:
            return self._body(response)

    def claim_home(self, image: str) -> bytes:
        """Ask an image's home site to transfer that role to this site.

        The home site accepts the image's upload.

        :returns: the encoded image record
        """
        with self._request(
            messages.CLAIM_HOME, ImageRequest(image)
        ) as response:
            return self._body(response)

    def widen_placement(self, request: messages.PlacementRequest) -> bytes:
        """Ask an image's home to change its placement; return the record.

        :raises PeerRefused: this site may not request the change
        """
        with self._request(messages.WIDEN_PLACEMENT, request) as response:
            return self._body(response)

    # -- the exchange with the peer ---------------------------------------
    @contextmanager
    def _request(
        self, route: PeerRoute[Request, Any], request: Request
    ) -> Iterator[_Response]:
        started_at = self._clock.monotonic()
        address = self.address
        try:
            with self._transport.post(
                address, route, messages.encode(request)
            ) as raw:
                response = _Response(raw.pieces)
                self._check_identity(
                    certificates.from_peer_cert(raw.certificate), address
                )
                if raw.status >= 400:
                    raise self._error(raw.status, response)
                self._clock_sample = (
                    _clock_offset(raw.date, self._clock.time()),
                    self._clock.monotonic(),
                )
                samples = (*self._rtt_samples, raw.rtt)[-_RTT_SAMPLES:]
                self._rtt_samples, self.rtt = samples, min(samples)
                self.last_error = None
                yield response
                self._log_request(
                    route.path, response, self._clock.monotonic() - started_at
                )
        except TransportClosed as error:
            raise errors.Unreachable(
                f'site {self.site} ({self.address}) is no longer a peer: the '
                'connection was closed'
            ) from error
        except OSError as error:
            text = str(error) or type(error).__name__
            now = self._clock.monotonic()
            if self.last_error is None:
                self._outage_began = now
            self.last_error, self._failed_at = text, now
            self.certificate_expired = is_expiry_error(error)
            self._fail_over(address)
            raise errors.Unreachable(
                f'site {self.site} ({address}): {text}',
                None
                if is_certificate_error(error)
                else f'{self.label} is unreachable',
            ) from error

    def _fail_over(self, failed: str) -> None:
        """Switch to the site's next node after a failure at an address."""
        if self.node is not None:
            return
        # A site that shrinks to one node lists none. Keep its last list, or
        # the client could stay with the node that was removed.
        others = self._failover_addresses = (
            self._directory.failover_addresses(self.site)
            or self._failover_addresses
        )
        # Keep the configured address, which may differ from the advertised
        # ones.
        addresses = list(
            dict.fromkeys([self._configured_address, *map(str, others)])
        )
        if others and self.address == failed:
            index = addresses.index(failed) if failed in addresses else -1
            self.address = addresses[(index + 1) % len(addresses)]

    def _log_request(
        self, path: str, response: _Response, seconds: float
    ) -> None:
        """Log the size and duration of a completed request at debug level."""
        frames = response.frames
        LOG.debug(
            'Site %s, %s: received %d bytes in %.3f s%s',
            self.site,
            path,
            response.nbytes,
            seconds,
            '' if frames is None else f'; records: {frames}',
        )

    def _check_identity(self, certificate: Certificate, address: str) -> None:
        if certificate.site != self.site:
            # Another site may have taken the address of a removed node.
            self._fail_over(address)
            raise errors.PeerRefused(
                f'{address} is site {certificate.site}, not {self.site}: '
                f'check [glance_geo] peers, or advertise_address at site '
                f'{self.site}'
            )
        if self.node not in (
            None,
            node_name(certificate.site, certificate.node),
        ):
            raise errors.PeerRefused(
                f'{address} is node '
                f'{certificate.site}/{certificate.node}, not {self.node}: '
                'check advertise_address there, and "glance-geo site init '
                '--node"'
            )
        self.certificate, self.certificate_expired = certificate, False
        self._directory.check_peer(certificate)

    def _error(self, status: int, response: _Response) -> errors.GeoError:
        """Return the exception for an HTTP error response."""
        # Sanitize the text, because it is written to logs and terminals.
        text = shorten(
            self._body(response, _TEXT_MAXIMUM).decode(errors='replace'),
            _TEXT_SHOWN,
        )
        if status >= 500:
            kind = errors.PeerBusy if status == 503 else errors.Unreachable
            return kind(f'site {self.site}: {status} {text}')
        if not text.startswith(f'site {self.site} '):
            text = f'site {self.site}: {text}'
        return _ERRORS_BY_STATUS.get(status, errors.PeerRefused)(text)

    @contextmanager
    def _frames(
        self,
        route: PeerRoute[Any, FrameStream],
        request: object,
        maximum: int,
        skip_limit: int = 0,
        max_frames: int | None = None,
    ) -> Iterator[framing.FrameReader]:
        with self._request(route, request) as response:
            pieces = self._pieces(response)
            reader = framing.FrameReader(pieces, maximum, skip_limit)
            reader.max_frames = max_frames
            yield reader
            response.frames = reader.count
            if reader.last is not None:
                # Read to the end, or the connection cannot be reused.
                extra = 0
                for piece in pieces:
                    extra += len(piece)
                    if extra > _TRAILER_MAXIMUM:
                        raise errors.PeerMisbehaved(
                            'the response has unexpected bytes after its '
                            'final frame'
                        )

    def _pieces(self, response: _Response) -> Iterator[bytes]:
        for piece in response.pieces:
            response.nbytes += len(piece)
            self.bytes_received += len(piece)
            yield piece

    def _body(
        self,
        response: _Response,
        maximum: int = framing.RECORD_MAXIMUM,
        on_received: Callable[[int], None] = lambda length: None,
    ) -> bytes:
        """Read a raw response body, without decompressing it.

        :raises PeerMisbehaved: the body is longer than ``maximum`` bytes
        """
        pieces = []
        for piece in self._pieces(response):
            pieces.append(piece)
            on_received(len(piece))
            if response.nbytes > maximum:
                raise errors.PeerMisbehaved(
                    f'site {self.site}: the response is too long; the limit '
                    f'is {maximum} bytes'
                )
        return b''.join(pieces)
