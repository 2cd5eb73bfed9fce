# SPDX-License-Identifier: Apache-2.0
"""One connection of the agent's HTTP server, and the exchanges on it."""

import asyncio
import contextlib
import logging
import socket
import ssl
import struct
from collections.abc import Callable
from typing import Any

from tornado import http1connection, httputil, iostream

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.replication.pki import certificates, identity, tls_errors
from glance_geo.replication.rpc import framing, wsgi_call
from glance_geo.replication.rpc.deadlines import Pace, Patience
from glance_geo.replication.rpc.fair_pool import Lane
from glance_geo.replication.rpc.peer_server import PEER_ENVIRON
from glance_geo.replication.rpc.send_buffer import Unsent

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

HANDSHAKE = 'no TLS handshake in time'
SLOW_REQUEST = 'a request that came too slowly'
SLOW_READER = 'an answer that was taken too slowly'
EXCHANGES = 'too many exchanges at once'

# What may come unasked: the next requests, while one is answered.
AHEAD_MAXIMUM = 256 * 1024
_DROPPED_MAXIMUM = 2 * framing.REQUEST_MAXIMUM
# Steps in which a peer's pace is seen: at the least rate one has to pass
# within the grace.
SLICE = 16 * 1024
_LIVE_SECONDS = 0.25
_DISCARD = struct.pack('ii', 1, 0)


def _length(headers: httputil.HTTPHeaders) -> int:
    """Return how long a body is said to be; what is no length is refused
    where it is read."""
    text = headers.get('Content-Length', '0')
    return int(text) if text.isdecimal() else 0


class Connection(httputil.HTTPServerConnectionDelegate):
    """One connection, from its handshake to its end.

    :param server: the ``HTTPServer`` that it is of
    :ivar who: its site, or its address before that is known
    :ivar busy: whether an exchange goes on
    :ivar ended: done once nothing more comes or goes
    """

    def __init__(self, server: Any, stream: iostream.IOStream, address: str):
        self.server = server
        self.stream = stream
        self.address = self.who = address
        self.busy = False
        self.certificate: Any = None
        self.ended: asyncio.Future[Any] = server.loop.create_future()
        self.watch = _Watch(self)
        # Only the agent's own socket is none of TCP.
        self.unsent = Unsent(stream.socket) if address else None

    async def begin(self) -> None:
        if self.server.service.tls is None and not self.address:
            # Who may enter the socket's folder needs no bounds of its own.
            if not self.server.door.recognise(self):
                return
        else:
            self.server.door.enter(self)
        if isinstance(self.stream, iostream.SSLIOStream):
            if not await self._shake_hands(self.stream):
                self.close()
                return
        http1connection.HTTP1ServerConnection(
            self.stream, self.server.parameters, self
        ).start_serving(self)

    async def _shake_hands(self, stream: iostream.SSLIOStream) -> bool:
        limit = self.server.service.limits.handshake_timeout
        self.watch.begin(Pace().without_credit(limit), HANDSHAKE)
        try:
            await stream.wait_for_handshake()
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError):
            return False  # it went: a monitor, or a scan
        except ssl.SSLError as error:
            self.server.refusals.note(self.who, self._trouble(error))
            return False
        except (iostream.StreamClosedError, OSError):
            return False
        finally:
            self.watch.end()
        if stream.closed():
            return False  # it was over as soon as it had begun
        self.certificate = stream.socket.getpeercert()
        with contextlib.suppress(errors.PeerRefused):  # said to its requests
            self.who = self._account()
        return bool(self.server.door.recognise(self))

    def _account(self) -> str:
        """Return on whose account it goes."""
        shown = certificates.from_peer_cert(self.certificate)
        admission = self.server.service.admission
        return admission.account(shown) if admission else shown.site

    def _trouble(self, error: ssl.SSLError) -> str:
        """Say what was wrong with a handshake, and whose fault it is: no
        certificate is known before it has been accepted."""
        admission = self.server.service.admission
        site = admission and admission.hosts.get(self.address)
        return f'TLS: {tls_errors.explain(error)}' + (
            f' (by its address it is site {site})' if site else ''
        )

    @property
    def superseded(self) -> bool:
        """Whether it was made by certificates that are not in use now, at
        either end."""
        if not isinstance(self.stream, iostream.SSLIOStream):
            return False
        if self.stream.closed():
            return True  # it ended while its next request came
        if identity.is_superseded(self.stream.socket):
            return True
        with contextlib.suppress(errors.PeerRefused):
            return self._account() != self.who
        return False

    def cut(self, why: str) -> None:
        """End the connection, and say so of whoever is at its other end."""
        self.server.refusals.note(self.who, why)
        if self.busy and not self.stream.closed():
            # Or the kernel keeps what was not taken, and offers it to the
            # other end for a quarter of an hour.
            self.stream.socket.setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, _DISCARD
            )
        self.close()

    def close(self) -> None:
        self.watch.end()
        self.server.left(self)
        self.stream.close()
        if not self.ended.done():
            self.ended.set_result(None)

    def start_request(
        self, server_conn: object, request_conn: httputil.HTTPConnection
    ) -> httputil.HTTPMessageDelegate:
        # The answer before has been taken.
        self.watch.end()
        self.busy = False
        return _Exchange(self, request_conn)

    def on_close(self, server_conn: object) -> None:
        self.close()


class _Watch:
    """Cuts a connection that has used up somebody's patience."""

    def __init__(self, connection: Connection):
        self._connection = connection
        self._timer: asyncio.TimerHandle | None = None
        self._why = ''

    def begin(self, pace: Pace, why: str) -> None:
        """Begin to wait for the other end."""
        self._patience = Patience(pace)
        self._why = why
        self.resume()

    def resume(self) -> None:
        self.end()
        if self._connection.ended.done():
            return  # it went by itself, and nobody is to blame
        loop = self._connection.server.loop
        self._since = loop.time()
        self._queued = self._queue()
        self._timer = loop.call_later(self._patience.left, self._expired)

    def _queue(self) -> int:
        unsent = self._connection.unsent
        return 0 if unsent is None else unsent.queued

    def _expired(self) -> None:
        # The kernel takes nothing more before it is rid of what it took while
        # the link was fast. That may last, and the other end is not to blame.
        # These bytes count twice, so half of the least rate is enough.
        taken = self._queued - self._queue()
        if taken > 0:
            self.passed(taken)
        else:
            self._connection.cut(self._why)

    def passed(self, length: int) -> None:
        """So many bytes came or went."""
        self._patience.waited(
            self._connection.server.loop.time() - self._since, length
        )
        self.resume()

    def end(self) -> None:
        """Wait no more, for now."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class _Exchange(httputil.HTTPMessageDelegate):
    """One request and its answer."""

    def __init__(self, connection: Connection, http: Any):
        self._connection = connection
        self._server = connection.server
        self._http = http
        self._body = bytearray()
        self._lane: Lane | None = None
        self._refused = 400, 'Bad Request'
        self._taking = self._server.service.limits.pace.in_steps(SLICE)

    # -- the request ------------------------------------------------------
    def headers_received(
        self, start_line: Any, headers: httputil.HTTPHeaders
    ) -> None:
        if self._connection.superseded:
            # By a new connection it shows whether it is trusted still.
            self._connection.close()
            return
        self._connection.busy = True
        self._start, self._headers = start_line, headers
        limits = self._server.service.limits
        pace = limits.pace
        self._connection.watch.begin(
            Pace(limits.request_timeout, pace.least_rate, pace.limit),
            SLOW_REQUEST,
        )
        route = self._server.service.route(start_line.path.partition('?')[0])
        who = self._connection.who
        # What is refused is read to its end, and dropped: whoever is still
        # sending would not see the answer.
        self._http.set_max_body_size(_DROPPED_MAXIMUM)
        if route is None:
            self._refused = 404, 'Not Found'
        elif _length(headers) > route.body_maximum:
            self._refused = 413, 'Request Entity Too Large'
        elif not self._server.begins(who, route.lane.name):
            self._server.refusals.note(who, EXCHANGES)
            self._refused = 503, 'Service Unavailable'
        else:
            self._lane = route.lane
            self._http.set_max_body_size(route.body_maximum)

    def data_received(self, chunk: bytes) -> None:
        if self._lane is not None:
            self._body += chunk
        self._connection.watch.passed(len(chunk))

    def finish(self) -> None:
        self._connection.watch.end()
        if self._connection.ended.done():
            return
        if self._lane is None:
            self._refuse(*self._refused)
        else:
            self._server.spawn(self._answer())

    def on_connection_close(self) -> None:
        self._done()  # in the middle of its request

    def _done(self) -> None:
        lane, self._lane = self._lane, None
        if lane is not None:
            self._server.ends(self._connection.who, lane.name)

    # -- the answer -------------------------------------------------------
    def _refuse(self, code: int, reason: str) -> None:
        """Answer without asking the application."""
        text = f'{code} {reason}\n'.encode()
        self._http.write_headers(
            httputil.ResponseStartLine('HTTP/1.1', code, reason),
            httputil.HTTPHeaders(
                {
                    'Content-Length': str(len(text)),
                    'Content-Type': 'text/plain',
                }
            ),
            text,
        )
        self._finish()

    def _finish(self) -> None:
        """Wait no longer than patience has it until the end is taken."""
        self._connection.watch.begin(self._taking, SLOW_READER)
        self._http.finish()

    async def _answer(self) -> None:
        answer = None
        try:
            answer = await self._work(self._call)
            await self._send(answer)
        except iostream.StreamClosedError:
            pass  # noted, if it was our doing
        except Exception as error:
            INCIDENTS.failed('Answering a call', error)
            if answer is None:
                self._refuse(500, 'Internal Server Error')
            else:
                # Half an answer must not pass for a whole one.
                self._connection.close()
        finally:
            lane = self._lane
            # Before the next request can come: it is one exchange.
            self._done()
            if answer is not None and lane is not None:
                lane.submit(self._connection.who, answer.close)

    def _call(self) -> wsgi_call.Answer:
        if self._connection.ended.done():
            # Nobody waits any more, and others do.
            raise iostream.StreamClosedError
        called_with = wsgi_call.environ(
            self._start,
            self._headers,
            bytes(self._body),
            self._connection.address,
            'https' if self._connection.certificate else 'http',
        )
        called_with[PEER_ENVIRON] = self._connection.certificate
        return wsgi_call.Answer(self._server.service.application, called_with)

    async def _work(self, work: Callable[[], Any]) -> Any:
        assert self._lane is not None
        return await asyncio.wrap_future(
            self._lane.submit(self._connection.who, work)
        )

    async def _send(self, answer: wsgi_call.Answer) -> None:
        watch = self._connection.watch
        watch.begin(self._taking, SLOW_READER)
        if self._connection.unsent is not None:
            self._connection.unsent.begin()
        # With the headers: most answers are one packet.
        part = answer.first[:SLICE]
        is_late = answer.wait(len(part)) > 0
        await self._taken(
            self._http.write_headers(
                answer.start, answer.headers, b'' if is_late else part
            ),
            0 if is_late else len(part),
        )
        if is_late:
            await self._write(answer, part)
        piece = answer.first[SLICE:]
        while True:
            for at in range(0, len(piece), SLICE):
                await self._write(answer, piece[at : at + SLICE])
            if answer.is_whole:
                break
            # While the next is made, nobody is waited for.
            watch.end()
            if answer.is_live:
                await self._pause(_LIVE_SECONDS)
            piece = await self._work(answer.more)
            watch.resume()
        watch.end()
        self._finish()

    async def _write(self, answer: wsgi_call.Answer, part: bytes) -> None:
        """Send a part of an answer when its turn comes."""
        while seconds := answer.wait(len(part)):
            # Whoever takes the answer is not to blame for that.
            self._connection.watch.end()
            await self._pause(seconds)
            self._connection.watch.resume()
        await self._taken(self._http.write(part), len(part))

    async def _pause(self, seconds: float) -> None:
        await asyncio.wait({self._connection.ended}, timeout=seconds)
        if self._connection.ended.done():
            raise iostream.StreamClosedError

    async def _taken(self, written: asyncio.Future[Any], length: int) -> None:
        """Wait until something was taken.

        :raises StreamClosedError: it was not
        """
        await asyncio.wait(
            {written, self._connection.ended},
            return_when=asyncio.FIRST_COMPLETED,
        )
        if self._connection.stream.closed():
            raise iostream.StreamClosedError
        self._connection.watch.passed(length)
        if self._connection.unsent is not None:
            self._connection.unsent.went(length)
