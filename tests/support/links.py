# SPDX-License-Identifier: Apache-2.0
"""Relays between agents that add delay, limit bandwidth, or fail."""

import asyncio
import contextlib
import socket
import threading

_PIECE = 16384
_QUEUE = 0.5
_PIECES = 64


class Way:
    """One direction of a link. Any thread may change it.

    :ivar delay: seconds
    :ivar is_cut: hold back all data while true
    :ivar passed: bytes delivered
    """

    def __init__(self, delay):
        self.delay = delay
        self.is_cut = False
        self.passed = 0


class Link:
    """A relay to one agent.

    :param turn: given a size, returns the time at which the agent has sent it
    :ivar port: the port on which the relay listens
    :ivar there: the direction to the agent; ``back``: from the agent
    """

    def __init__(self, loop, target, delay, turn):
        self.there, self.back = Way(delay), Way(delay)
        self._loop, self._target, self._turn = loop, target, turn
        self._writers = set()
        self._listen(0)
        self.port = self._server.sockets[0].getsockname()[1]

    def _listen(self, port):
        self._server = self._do(
            asyncio.start_server(
                self._connected, '127.0.0.1', port, limit=_PIECE
            )
        )

    @contextlib.contextmanager
    def refusing(self):
        """Abort all connections, and refuse new ones within the block."""
        self._loop.call_soon_threadsafe(self._server.close)
        self.break_connections()
        # Keep the port, which the kernel could otherwise give to a client.
        with socket.socket() as reserved:
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(('127.0.0.1', self.port))
            try:
                yield
            finally:
                self._listen(self.port)

    @contextlib.contextmanager
    def silent(self):
        """Hold back the data of both directions within the block."""
        self.there.is_cut = self.back.is_cut = True
        try:
            yield
        finally:
            self.there.is_cut = self.back.is_cut = False

    def _do(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(30)

    def break_connections(self):
        """Abort all open connections. New connections are still accepted."""

        async def abort():
            for writer in list(self._writers):
                writer.transport.abort()

        self._do(abort())

    async def _connected(self, reader, writer):
        try:
            there = await asyncio.open_connection('127.0.0.1', self._target)
        except OSError:
            writer.close()
            return
        ends = {writer, there[1]}
        self._writers |= ends
        await asyncio.gather(
            self._pump(reader, there[1], self.there),
            self._pump(there[0], writer, self.back),
        )
        self._writers -= ends

    async def _pump(self, reader, writer, way):
        """Forward data after the link's delay."""
        pieces = asyncio.Queue(_PIECES)
        taking = asyncio.ensure_future(self._take(reader, pieces, way))
        try:
            while True:
                at, data = await pieces.get()
                await asyncio.sleep(at - self._loop.time())
                while way.is_cut and not writer.is_closing():
                    await asyncio.sleep(0.01)
                if not data:
                    break
                writer.write(data)
                way.passed += len(data)
                await writer.drain()
        except OSError:
            pass
        finally:
            taking.cancel()
            writer.close()

    async def _take(self, reader, pieces, way):
        while True:
            try:
                data = await reader.read(_PIECE)
            except OSError:
                data = b''
            now = self._loop.time()
            if way is self.back and data:
                now = await self._turn(len(data))
            await pieces.put((now + way.delay, data))
            if not data:
                return


class Links:
    """Links to local agents. All links to one agent share its upload rate.

    :param delay: seconds in each direction
    :param rate: bytes per second that each agent sends; None for no limit
    """

    def __init__(self, delay=0.0, rate=None):
        self._delay, self._rate = delay, rate
        self._loop = asyncio.new_event_loop()
        self._turns = {}
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def to(self, port):
        """Return a new link to the agent that listens at a port."""
        if port not in self._turns:
            self._turns[port] = _Uplink(self._loop, self._rate)
        return Link(self._loop, port, self._delay, self._turns[port].take)

    def stop(self):
        self._loop.call_soon_threadsafe(self._loop.stop)


class _Uplink:
    """Limits the upload rate of one agent."""

    def __init__(self, loop, rate):
        self._loop, self._rate = loop, rate
        self._free = 0.0
        self._turn = asyncio.Lock()

    async def take(self, size):
        """Wait for space in the queue; return when ``size`` bytes will be
        sent.
        """
        if not self._rate:
            return self._loop.time()
        # Take turns, so that one busy connection cannot starve the others.
        async with self._turn:
            await asyncio.sleep(self._free - _QUEUE - self._loop.time())
            self._free = max(self._loop.time(), self._free) + size / self._rate
            return self._free
