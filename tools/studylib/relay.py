# SPDX-License-Identifier: Apache-2.0
"""A TCP relay between local agents that adds latency and counts bytes.

The byte counts come from the kernel.
"""

import asyncio
import collections
import contextlib
import socket
import struct
import threading
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

# Header bytes per packet: IPv4, and TCP with timestamps.
_HEADERS = 52
# The segment size of Ethernet. One loopback packet would hold forty segments.
_SEGMENT = 1460
# Fields of Linux's struct tcp_info: bytes acknowledged, bytes received,
# packets sent and packets received.
_TCP_INFO = struct.Struct('@120xQQII')
_CLOSING_SECONDS = 10.0


class Crossed(NamedTuple):
    """Bytes that a link carried.

    :ivar there: from the client
    :ivar back: to the client
    """

    there: int
    back: int

    def plus(self, other: 'Crossed') -> 'Crossed':
        return Crossed(self.there + other.there, self.back + other.back)

    def less(self, other: 'Crossed') -> 'Crossed':
        return Crossed(self.there - other.there, self.back - other.back)


Address = tuple[str, int]
Pair = tuple[str, str]
"""The client site and the server site."""


class _End(asyncio.Protocol):
    """One end of a connection, which forwards data to the other end.

    :param begun: called when the connection is established
    :param ended: called on close, while the kernel's counters are still
        readable
    :ivar early: data received before ``other`` was set. Before 3.11.4, Python
        cannot pause reading on a new connection.
    :ivar one_way: delay to the other end, in seconds
    """

    other: '_End'
    early = b''
    one_way = 0.0
    transport: Any

    def __init__(
        self,
        begun: Callable[['_End'], Any] = lambda end: None,
        ended: Callable[['_End'], Any] = lambda end: None,
    ):
        self._begun, self._ended = begun, ended

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self._begun(self)

    def data_received(self, data: bytes) -> None:
        if hasattr(self, 'other'):
            self._then(self.other.transport.write, data)
        else:
            self.early += data

    def connection_lost(self, error: Exception | None) -> None:
        self._ended(self)
        if hasattr(self, 'other'):
            self._then(self.other.transport.close)

    def _then(self, call: Callable[..., Any], *arguments: Any) -> None:
        if self.one_way:
            asyncio.get_running_loop().call_later(
                self.one_way, call, *arguments
            )
        else:
            call(*arguments)

    def crossed(self) -> Crossed:
        sent, came, packets_out, packets_in = _TCP_INFO.unpack(
            self.transport.get_extra_info('socket').getsockopt(
                socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size
            )
        )
        return Crossed(
            sent + _HEADERS * packets_out, came + _HEADERS * packets_in
        )


class Relay:
    """Forwards connections between sites, in its own thread.

    :param whose: given both addresses of a connection, returns the site that
        opened it, or '' if it is closed
    :param latency: returns the one-way delay between two sites, in seconds
    :param hosts: site -> its local source address
    """

    def __init__(
        self,
        whose: Callable[[Address, Address], str],
        latency: Callable[[str, str], float] = lambda one, other: 0.0,
        hosts: Mapping[str, str] | None = None,
    ):
        self._whose, self._latency = whose, latency
        self._hosts = hosts or {}
        self._ended: dict[Pair, Crossed] = collections.defaultdict(
            lambda: Crossed(0, 0)
        )
        self._open: dict[_End, Pair] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(
            target=self._loop.run_forever, name='relay', daemon=True
        )
        self._thread.start()

    def _do(self, work: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def serve(self, site: str, server: Address) -> Address:
        """Listen on behalf of a site's agent; return the relay's address.

        :param server: the address of the agent
        """
        return self._do(self._serve(site, server))  # type: ignore[no-any-return]

    async def _serve(self, site: str, server: Address) -> Address:
        def begun(end: _End) -> None:
            task = self._loop.create_task(self._connect(end, site, server))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

        listening = await self._loop.create_server(
            lambda: _End(begun),
            self._hosts.get(site, '127.0.0.1'),
            0,
            backlog=1024,
        )
        host, port = listening.sockets[0].getsockname()
        return host, port

    async def _connect(self, near: _End, site: str, server: Address) -> None:
        """Connect an accepted connection to the destination agent."""
        caller = self._whose(
            near.transport.get_extra_info('peername'),
            near.transport.get_extra_info('sockname'),
        )
        if not caller:
            near.transport.abort()
            return
        one_way = self._latency(caller, site)
        await asyncio.sleep(2 * one_way)  # TCP's own handshake
        upstream = socket.socket()
        upstream.setblocking(False)
        upstream.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, _SEGMENT)
        try:
            upstream.bind((self._hosts.get(caller, '127.0.0.1'), 0))
            await self._loop.sock_connect(upstream, server)
        except OSError:
            upstream.close()
            near.transport.abort()
            return
        pair = caller, site
        _, far = await self._loop.create_connection(
            lambda: _End(
                lambda end: self._open.update({end: pair}), self._count
            ),
            sock=upstream,
        )
        far.other, near.other = near, far
        far.one_way = near.one_way = one_way
        if near.transport.is_closing():
            far.transport.close()  # the client has already disconnected
        elif near.early:
            near.data_received(near.early)

    def _count(self, end: _End) -> None:
        pair = self._open.pop(end)
        self._ended[pair] = self._ended[pair].plus(end.crossed())

    def crossed(self) -> dict[Pair, Crossed]:
        """Return the total bytes transferred between each pair of sites."""
        return self._do(self._crossed())  # type: ignore[no-any-return]

    async def _crossed(self) -> dict[Pair, Crossed]:
        totals = dict(self._ended)
        for end, pair in self._open.items():
            totals[pair] = totals.get(pair, Crossed(0, 0)).plus(end.crossed())
        return totals

    def close(self) -> None:
        """End all connections."""
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(_CLOSING_SECONDS)
        with contextlib.suppress(RuntimeError):
            self._loop.close()
