# SPDX-License-Identifier: Apache-2.0
"""Exchanges with another node's agent, over connections that are kept."""

import collections
import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import httpx

from glance_geo.core import errors
from glance_geo.core.images.replica_reports import shorten
from glance_geo.core.topology import Address, NodeName, node_name
from glance_geo.replication.pki import certificates, tls_errors
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.credentials import TLS
from glance_geo.replication.rpc import clock_skew, framing, transport
from glance_geo.replication.rpc.connection_pool import KeptConnections
from glance_geo.replication.rpc.deadlines import Pace

LOG = logging.getLogger(__name__)

# Some answers take the other node long: the fastest of so many tells how far
# it is.
_TIMED = 8
# A handshake costs round trips and kilobytes: keep connections between
# exchanges. Less than the server waits (serving.IDLE_SECONDS).
_KEEPALIVE_SECONDS = 60.0
# What may follow the last frame: the end of the transfer coding.
_TRAILER_MAXIMUM = 4096
_METADATA_CONNECTIONS = 4
_BITS_CONNECTIONS = 48
PACE = Pace()
# A node that did not answer counts as silent for so long: then it has to be
# asked again, or nothing would tell that it answers.
_SILENT_SECONDS = 60.0
TEXT_MAXIMUM = 64 * 1024
"""Of an error, or of nothing."""
_TEXT_SHOWN = 500

_REFUSALS: dict[int, type[errors.PeerRefused]] = {
    404: errors.UnknownToPeer,
    409: errors.VectorNotCached,
    410: errors.SiteRetired,
}


class Exchanges:
    """With one other node, over mutual TLS. Safe for several threads.

    What is asked raises ``Unreachable`` when the node does not answer,
    ``PeerRefused`` when it declines, ``PeerMisbehaved`` when the answer breaks
    the protocol.

    :param check: called with the certificate of whoever answers; raises
        PeerRefused where it does not count any more
    :ivar node: which one has to answer; None: any of the site
    :ivar others: returns where the site's nodes are, if it has several: the
        next one is asked when one does not answer
    :ivar certificate: the one that the node showed last
    :ivar has_ended: whether it was refused because it had ended
    :ivar rtt: seconds of a round trip, and of what a node does for the least
        request; None before the first
    :ivar clock_ahead: by how many seconds its clock is; None: not known
    """

    def __init__(
        self,
        site: str,
        host: str,
        port: int,
        tls: TLS,
        timeout: float,
        pace: Pace = PACE,
        check: Callable[[Certificate], object] = lambda its: None,
    ):
        self.site = site
        self.host = host
        self.node: NodeName | None = None
        self.others: Callable[[], Iterable[Address]] = tuple
        self.certificate: Certificate | None = None
        self.has_ended = False
        self._check_peer = check
        self.rtt: float | None = None
        self._took = collections.deque[float](maxlen=_TIMED)
        self.clock_ahead: int | None = None
        self.last_error: str | None = None
        self._failed = 0.0
        self.bytes_received = 0
        self._lock = threading.Lock()
        self.address = self._first = str(Address(host, port))
        self.label = f'site {site}'
        self._timeout = timeout
        self._pace = pace
        self._turn = transport.Turn()
        # Bits never take the connections that metadata needs.
        self._http = self._client(tls, _METADATA_CONNECTIONS)
        self._bits = self._client(tls, _BITS_CONNECTIONS)

    def _client(self, tls: TLS, connections: int) -> httpx.Client:
        return httpx.Client(
            base_url=f'https://{self.address}',
            trust_env=False,
            timeout=httpx.Timeout(self._timeout, pool=60.0),
            # What would be unpacked unasked could be of any size.
            headers={'accept-encoding': 'identity'},
            transport=KeptConnections(
                lambda keeps: transport.Transport(
                    tls,
                    self._turn,
                    connections,
                    _KEEPALIVE_SECONDS if keeps else 0.0,
                )
            ),
        )

    @property
    def certificate_days_left(self) -> int | None:
        """Whole days for which the node's certificate counts still; less than
        0: it has ended; None: it has shown none yet."""
        if self.certificate is None:
            return -1 if self.has_ended else None
        return self.certificate.days_left(time.time_ns() // 1000)

    @property
    def certificate_expiry_timestamp(self) -> int | None:
        """Unix time in seconds at which the node's certificate expires.

        The value is 0 if the handshake rejected the certificate as expired,
        and None if the node has not presented a certificate yet.
        """
        if self.certificate is None:
            return 0 if self.has_ended else None
        return self.certificate.ends // 1_000_000

    @property
    def is_silent(self) -> bool:
        """Whether the node did not answer when it was asked just now."""
        return (
            self.last_error is not None
            and time.monotonic() - self._failed < _SILENT_SECONDS
        )

    def close(self) -> None:
        self._http.close()
        self._bits.close()

    @contextmanager
    def _request(self, path: str, document: Any) -> Iterator[httpx.Response]:
        began = time.monotonic()
        http = self._bits if path in framing.OF_BITS else self._http
        address = self.address
        try:
            with (
                self._turn.of(self._pace, self._timeout),
                http.stream(
                    'POST', path, content=framing.pack(document)
                ) as answer,
            ):
                self._turn.answered(self._pace)
                self._check(answer)
                self.clock_ahead = clock_skew.ahead(
                    answer.headers.get(clock_skew.HEADER), time.time()
                )
                with self._lock:
                    self._took.append(time.monotonic() - self._turn.sent)
                    self.rtt = min(self._took)
                    self.last_error = None
                yield answer
                self._tell(path, answer, time.monotonic() - began)
        except (RuntimeError, ValueError, AttributeError) as error:
            # httpx raises the first once it is closed; ssl the others, where
            # another thread has closed the socket that this one uses.
            if not http.is_closed:
                raise
            raise errors.Unreachable(
                f'site {self.site} ({self.address}) is no peer any more'
            ) from error
        except (httpx.TransportError, OSError) as error:
            text = str(error) or type(error).__name__
            self.last_error, self._failed = text, time.monotonic()
            self.has_ended = tls_errors.is_expiry_error(error)
            self._ask_another(address)
            raise errors.Unreachable(
                f'site {self.site} ({address}): {text}',
                None
                if tls_errors.is_certificate_error(error)
                else f'{self.label} is cut off',
            ) from error

    def _ask_another(self, address: str) -> None:
        """Ask the site's next node from now on."""
        others = [str(each) for each in self.others()]
        if not others:
            return
        # As ``peers`` has it, it may be reached otherwise than it says.
        known = list(dict.fromkeys([self._first, *others]))
        with self._lock:
            if self.address == address:
                at = known.index(address) if address in known else -1
                self.address = known[(at + 1) % len(known)]
                for http in (self._http, self._bits):
                    http.base_url = f'https://{self.address}'

    def _tell(self, path: str, answer: httpx.Response, seconds: float) -> None:
        """Tell of an exchange whoever looks closely."""
        frames = answer.extensions.get('frames')
        LOG.debug(
            'Site %s, %s: %d bytes came in %.3f s%s',
            self.site,
            path,
            answer.num_bytes_downloaded,
            seconds,
            '' if frames is None else f'; records or chunks: {frames}',
        )

    def _check(self, answer: httpx.Response) -> None:
        network = answer.extensions.get('network_stream')
        tls = network.get_extra_info('ssl_object') if network else None
        shown = certificates.from_peer_cert(tls.getpeercert() if tls else None)
        if shown.site != self.site:
            raise errors.PeerRefused(
                f'{self.address} is site {shown.site}, not {self.site}: '
                f'check [glance_geo] peers, or advertise_address at site '
                f'{self.site}'
            )
        if self.node not in (None, node_name(shown.site, shown.node)):
            raise errors.PeerRefused(
                f'{self.address} is node {shown.site}/{shown.node}, not '
                f'{self.node}: check advertise_address there, and '
                f'"glance-geo site init --node"'
            )
        self.certificate, self.has_ended = shown, False
        self._check_peer(shown)
        if answer.status_code >= 400:
            # It goes into logs and onto terminals.
            text = shorten(
                self._body(answer, TEXT_MAXIMUM).decode(errors='replace'),
                _TEXT_SHOWN,
            )
            if answer.status_code >= 500:
                kind = (
                    errors.PeerBusy
                    if answer.status_code == 503
                    else errors.Unreachable
                )
                raise kind(f'site {self.site}: {answer.status_code} {text}')
            if not text.startswith(f'site {self.site} '):
                text = f'site {self.site}: {text}'
            raise _REFUSALS.get(answer.status_code, errors.PeerRefused)(text)

    @contextmanager
    def _frames(
        self,
        path: str,
        document: Any,
        maximum: int,
        passes: int = 0,
        most: int | None = None,
    ) -> Iterator[framing.FrameReader]:
        with self._request(path, document) as answer:
            pieces = self._pieces(answer)
            reader = framing.FrameReader(pieces, maximum, passes)
            reader.most = most
            try:
                yield reader
            finally:
                # Not the reader: httpx's answers and their streams refer to
                # each other, and would keep its megabytes until garbage is
                # looked for.
                answer.extensions['frames'] = reader.count
            if reader.last is not None:
                # Read to the end, or the connection can't be used again.
                extra = 0
                for piece in pieces:
                    extra += len(piece)
                    if extra > _TRAILER_MAXIMUM:
                        raise errors.PeerMisbehaved('bytes after the end')

    def _pieces(self, answer: httpx.Response) -> Iterator[bytes]:
        for piece in answer.iter_raw():
            self.bytes_received += len(piece)
            yield piece

    def _body(
        self, answer: httpx.Response, maximum: int = framing.RECORD_MAXIMUM
    ) -> bytes:
        """Return a body as it came: nothing is unpacked.

        :raises PeerMisbehaved: it is longer than allowed
        """
        body = bytearray()
        for piece in self._pieces(answer):
            body += piece
            if len(body) > maximum:
                raise errors.PeerMisbehaved(
                    f'site {self.site}: an answer that is too long'
                )
        return bytes(body)
