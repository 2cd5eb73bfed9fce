# SPDX-License-Identifier: Apache-2.0
"""The HTTPS client that sends RPCs to another node over keep-alive
connections.

It verifies the peer's identity, measures the round-trip time, and translates
failures into glance_geo errors.
"""

import collections
import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from email import utils
from typing import Any

import httpx

from glance_geo.core import errors
from glance_geo.core.topology import Address, NodeName, node_name
from glance_geo.core.user_messages import shorten
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.tls import (
    TLS,
    is_certificate_error,
    is_expiry_error,
)
from glance_geo.replication.rpc import framing, messages, transport
from glance_geo.replication.rpc.connection_pool import ReconnectingTransport
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.messages import PEER_ROUTES, PeerPool

LOG = logging.getLogger(__name__)

# Some requests take the peer long to process, so the round-trip time is the
# minimum of this many samples.
_RTT_SAMPLES = 8
# A handshake costs round trips and kilobytes, so connections are reused. This
# is shorter than the server's idle timeout (listeners.IDLE_SECONDS).
_KEEPALIVE_SECONDS = 60.0
# Bytes allowed after the final frame, for the end of the transfer coding.
_TRAILER_MAXIMUM = 4096
_METADATA_CONNECTIONS = 4
_DATA_CONNECTIONS = 48
DEFAULT_RATE_POLICY = MinimumRatePolicy()
# A node counts as unresponsive for this long after a failure. It must then be
# tried again, or its recovery would never be noticed.
_UNRESPONSIVE_SECONDS = 60.0
TEXT_MAXIMUM = 64 * 1024
"""Maximum size in bytes of an error response or an ignored response body."""
_TEXT_SHOWN = 500

_ERRORS_BY_STATUS: dict[int, type[errors.PeerRefused]] = {
    404: errors.UnknownToPeer,
    409: errors.VectorNotCached,
    410: errors.SiteRetired,
}


class PeerHTTPClient:
    """An HTTP client for one peer, using mutual TLS. Thread-safe.

    Requests raise ``Unreachable`` if the peer does not respond,
    ``PeerRefused`` if it rejects the request, and ``PeerMisbehaved`` if the
    response violates the protocol.

    :param timeout: seconds to wait for a connection or for the start of a
        response
    :param check: called with the peer's certificate; raises PeerRefused if it
        is no longer accepted
    :ivar node: the node that must respond; None accepts any node of the site
    :ivar others: returns the addresses of the site's nodes, which are tried in
        turn after failures
    :ivar certificate: the certificate that the peer presented last
    :ivar certificate_expired: whether the last failure was caused by an
        expired peer certificate
    :ivar rtt: round-trip time in seconds, including minimal processing; None
        before the first request
    :ivar clock_ahead: seconds by which the peer's clock is ahead; None if
        unknown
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
    ):
        self.site = site
        self.host = host
        self.node: NodeName | None = None
        self.others: Callable[[], Iterable[Address]] = tuple
        self.certificate: Certificate | None = None
        self.certificate_expired = False
        self._check_peer = check
        self.rtt: float | None = None
        self._rtt_samples = collections.deque[float](maxlen=_RTT_SAMPLES)
        self.clock_ahead: int | None = None
        self.last_error: str | None = None
        self._failed_at = 0.0
        self.bytes_received = 0
        self._lock = threading.Lock()
        self.address = self._first = str(Address(host, port))
        self.label = f'site {site}'
        self._timeout = timeout
        self._pace = pace
        self._timers = transport.RequestTimers()
        # Separate pools, so that image data never blocks metadata requests.
        self._http = self._client(tls, _METADATA_CONNECTIONS)
        self._data_http = self._client(tls, _DATA_CONNECTIONS)

    def _client(self, tls: TLS, connections: int) -> httpx.Client:
        return httpx.Client(
            base_url=f'https://{self.address}',
            trust_env=False,
            timeout=httpx.Timeout(self._timeout, pool=60.0),
            # Automatic decompression could produce a body of unbounded size.
            headers={'accept-encoding': 'identity'},
            transport=ReconnectingTransport(
                lambda keep_alive: transport.Transport(
                    tls,
                    self._timers,
                    connections,
                    _KEEPALIVE_SECONDS if keep_alive else 0.0,
                )
            ),
        )

    @property
    def certificate_days_left(self) -> int | None:
        """Full days until the peer's certificate expires.

        The value is negative if it has expired, and None if the peer has not
        presented one yet.
        """
        if self.certificate is None:
            return -1 if self.certificate_expired else None
        return self.certificate.days_left(time.time_ns() // 1000)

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
            and time.monotonic() - self._failed_at < _UNRESPONSIVE_SECONDS
        )

    def close(self) -> None:
        """Close all connections to the peer."""
        self._http.close()
        self._data_http.close()

    @contextmanager
    def _request(self, path: str, message: Any) -> Iterator[httpx.Response]:
        started_at = time.monotonic()
        http = (
            self._data_http
            if PEER_ROUTES[path].pool is PeerPool.DATA
            else self._http
        )
        address = self.address
        try:
            with (
                self._timers.limit_request(self._pace, self._timeout),
                http.stream(
                    'POST', path, content=messages.encode(message)
                ) as response,
            ):
                self._timers.begin_body(self._pace)
                self._check(response)
                self.clock_ahead = offset_seconds(
                    response.headers.get(DATE_HEADER), time.time()
                )
                with self._lock:
                    self._rtt_samples.append(
                        time.monotonic() - self._timers.sent
                    )
                    self.rtt = min(self._rtt_samples)
                    self.last_error = None
                yield response
                self._log_request(
                    path, response, time.monotonic() - started_at
                )
        except (RuntimeError, ValueError, AttributeError) as error:
            # httpx raises RuntimeError after it is closed. ssl raises the
            # other two if another thread has closed the socket.
            if not http.is_closed:
                raise
            raise errors.Unreachable(
                f'site {self.site} ({self.address}) is no longer a peer: the '
                'connection was closed'
            ) from error
        except (httpx.TransportError, OSError) as error:
            text = str(error) or type(error).__name__
            self.last_error, self._failed_at = text, time.monotonic()
            self.certificate_expired = is_expiry_error(error)
            self._fail_over(address)
            raise errors.Unreachable(
                f'site {self.site} ({address}): {text}',
                None
                if is_certificate_error(error)
                else f'{self.label} is unreachable',
            ) from error

    def _fail_over(self, address: str) -> None:
        """Switch to the site's next node after a failure at ``address``."""
        others = [str(other) for other in self.others()]
        if not others:
            return
        # Keep the configured address, which may differ from the advertised
        # ones.
        addresses = list(dict.fromkeys([self._first, *others]))
        with self._lock:
            if self.address == address:
                index = (
                    addresses.index(address) if address in addresses else -1
                )
                self.address = addresses[(index + 1) % len(addresses)]
                for http in (self._http, self._data_http):
                    http.base_url = f'https://{self.address}'

    def _log_request(
        self, path: str, response: httpx.Response, seconds: float
    ) -> None:
        """Log the size and duration of a completed request at debug level."""
        frames = response.extensions.get('frames')
        LOG.debug(
            'Site %s, %s: received %d bytes in %.3f s%s',
            self.site,
            path,
            response.num_bytes_downloaded,
            seconds,
            '' if frames is None else f'; records or chunks: {frames}',
        )

    def _check(self, response: httpx.Response) -> None:
        network = response.extensions.get('network_stream')
        tls = network.get_extra_info('ssl_object') if network else None
        certificate = certificates.from_peer_cert(
            tls.getpeercert() if tls else None
        )
        if certificate.site != self.site:
            raise errors.PeerRefused(
                f'{self.address} is site {certificate.site}, not {self.site}: '
                f'check [glance_geo] peers, or advertise_address at site '
                f'{self.site}'
            )
        if self.node not in (
            None,
            node_name(certificate.site, certificate.node),
        ):
            raise errors.PeerRefused(
                f'{self.address} is node '
                f'{certificate.site}/{certificate.node}, not {self.node}: '
                'check advertise_address there, and "glance-geo site init '
                '--node"'
            )
        self.certificate, self.certificate_expired = certificate, False
        self._check_peer(certificate)
        if response.status_code >= 400:
            # Sanitize the text, because it is written to logs and terminals.
            text = shorten(
                self._body(response, TEXT_MAXIMUM).decode(errors='replace'),
                _TEXT_SHOWN,
            )
            if response.status_code >= 500:
                kind = (
                    errors.PeerBusy
                    if response.status_code == 503
                    else errors.Unreachable
                )
                raise kind(f'site {self.site}: {response.status_code} {text}')
            if not text.startswith(f'site {self.site} '):
                text = f'site {self.site}: {text}'
            raise _ERRORS_BY_STATUS.get(
                response.status_code, errors.PeerRefused
            )(text)

    @contextmanager
    def _frames(
        self,
        path: str,
        message: Any,
        maximum: int,
        skip_limit: int = 0,
        max_frames: int | None = None,
    ) -> Iterator[framing.FrameReader]:
        with self._request(path, message) as response:
            pieces = self._pieces(response)
            reader = framing.FrameReader(pieces, maximum, skip_limit)
            reader.max_frames = max_frames
            try:
                yield reader
            finally:
                # Store the count, not the reader: httpx responses are in
                # reference cycles, and would keep its buffers until garbage
                # collection.
                response.extensions['frames'] = reader.count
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

    def _pieces(self, response: httpx.Response) -> Iterator[bytes]:
        for piece in response.iter_raw():
            self.bytes_received += len(piece)
            yield piece

    def _body(
        self, response: httpx.Response, maximum: int = framing.RECORD_MAXIMUM
    ) -> bytes:
        """Read a raw response body, without decompressing it.

        :raises PeerMisbehaved: the body is longer than ``maximum`` bytes
        """
        body = bytearray()
        for piece in self._pieces(response):
            body += piece
            if len(body) > maximum:
                raise errors.PeerMisbehaved(
                    f'site {self.site}: the response is too long; the limit '
                    f'is {maximum} bytes'
                )
        return bytes(body)


DATE_HEADER = 'date'


def format_date(now: float) -> str:
    """Format a time as the value of an HTTP Date header.

    :param now: seconds since 1970
    """
    return utils.formatdate(now, usegmt=True)


def offset_seconds(date_header: str | None, now: float) -> int | None:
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
        return int(utils.parsedate_to_datetime(date_header).timestamp() - now)
    except (ValueError, OverflowError):
        return None
