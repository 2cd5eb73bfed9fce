# SPDX-License-Identifier: Apache-2.0
"""TCP relays to local servers, which can refuse connections or go silent."""

import asyncio
import contextlib
import socket
import threading

_PIECE = 16384


class Link:
    """A relay to one server.

    :ivar port: the port on which the relay listens
    """

    def __init__(self, loop, target):
        self._loop, self._target = loop, target
        self._is_cut = self._is_refusing = False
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
        self._is_refusing = True
        self._loop.call_soon_threadsafe(self._server.close)
        self.break_connections()
        # Keep the port, which the kernel could otherwise give to a client.
        with socket.socket() as reserved:
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(('127.0.0.1', self.port))
            try:
                yield
            finally:
                self._is_refusing = False
                self._listen(self.port)

    @contextlib.contextmanager
    def silent(self):
        """Hold back the data of both directions within the block."""
        self._is_cut = True
        try:
            yield
        finally:
            self._is_cut = False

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
        if self._is_refusing:  # The connection was accepted just before.
            for end in ends:
                end.transport.abort()
            return
        self._writers |= ends
        await asyncio.gather(
            self._pump(reader, there[1]), self._pump(there[0], writer)
        )
        self._writers -= ends

    async def _pump(self, reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while True:
                try:
                    data = await reader.read(_PIECE)
                except OSError:
                    data = b''
                while self._is_cut and not writer.is_closing():
                    await asyncio.sleep(0.01)
                if not data:
                    return
                writer.write(data)
                await writer.drain()


class Links:
    """The links of one test, and the thread that runs them."""

    def __init__(self):
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def to(self, port):
        """Return a new link to the server that listens at a port."""
        return Link(self._loop, port)

    def stop(self):
        self._loop.call_soon_threadsafe(self._loop.stop)
