# SPDX-License-Identifier: Apache-2.0
"""Links between agents on this machine: as slow as on a map, and counted as
the kernel does."""

import asyncio
import collections
import contextlib
import socket
import struct
import threading
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

# Of IPv4 and TCP with time stamps, per packet.
_HEADERS = 52
# As on Ethernet. Loopback would carry in one packet what takes forty.
_SEGMENT = 1460
# In Linux's struct tcp_info: bytes that were acknowledged, and that came;
# packets that went out, and that came in.
_TCP_INFO = struct.Struct('@120xQQII')
_CLOSING_SECONDS = 10.0


class Crossed(NamedTuple):
    """Bytes that a link carried.

    :ivar there: from who asks
    :ivar back: to who asks
    """

    there: int
    back: int

    def plus(self, other: 'Crossed') -> 'Crossed':
        return Crossed(self.there + other.there, self.back + other.back)

    def less(self, other: 'Crossed') -> 'Crossed':
        return Crossed(self.there - other.there, self.back - other.back)


Address = tuple[str, int]
Pair = tuple[str, str]
"""The site that asks, and the one that is asked."""


class _End(asyncio.Protocol):
    """One end of a connection; hands what comes to the other end.

    :param begun: called once it is there
    :param ended: called while the kernel still knows what it carried
    :ivar early: what came before there was an ``other``. Before 3.11.4,
        Python can't keep a new connection from being read.
    :ivar one_way: seconds that it takes to there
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
    """Carries connections between sites, in a thread of its own.

    :param whose: returns the site that made a connection, given both of its
        ends; '' if it is gone
    :param latency: returns the seconds that a packet takes between two sites
    :param hosts: site -> the address of this machine that it calls from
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
        """Return the address at which others reach a site's agent.

        :param server: where the agent is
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
        """Bring a connection that somebody made to where it leads."""
        caller = self._whose(
            near.transport.get_extra_info('peername'),
            near.transport.get_extra_info('sockname'),
        )
        if not caller:
            near.transport.abort()
            return
        one_way = self._latency(caller, site)
        await asyncio.sleep(2 * one_way)  # TCP's own handshake
        made = socket.socket()
        made.setblocking(False)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, _SEGMENT)
        try:
            made.bind((self._hosts.get(caller, '127.0.0.1'), 0))
            await self._loop.sock_connect(made, server)
        except OSError:
            made.close()
            near.transport.abort()
            return
        pair = caller, site
        _, far = await self._loop.create_connection(
            lambda: _End(
                lambda end: self._open.update({end: pair}), self._count
            ),
            sock=made,
        )
        far.other, near.other = near, far
        far.one_way = near.one_way = one_way
        if near.transport.is_closing():
            far.transport.close()  # its caller did not wait for it
        elif near.early:
            near.data_received(near.early)

    def _count(self, end: _End) -> None:
        pair = self._open.pop(end)
        self._ended[pair] = self._ended[pair].plus(end.crossed())

    def crossed(self) -> dict[Pair, Crossed]:
        """Return what each two sites have told each other so far."""
        return self._do(self._crossed())  # type: ignore[no-any-return]

    async def _crossed(self) -> dict[Pair, Crossed]:
        found = dict(self._ended)
        for end, pair in self._open.items():
            found[pair] = found.get(pair, Crossed(0, 0)).plus(end.crossed())
        return found

    def close(self) -> None:
        """End all connections."""
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(_CLOSING_SECONDS)
        with contextlib.suppress(RuntimeError):
            self._loop.close()
