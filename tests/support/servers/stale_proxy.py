# SPDX-License-Identifier: Apache-2.0
"""A proxy that drops idle connections, as a firewall does."""

import contextlib
import socket
import struct
import threading


class StaleProxy:
    """Forwards plain or TLS connections to a server.

    :param server: (host, port), or the path of a Unix socket
    :param path: a Unix socket to listen on instead of a port
    :ivar connections: number of connections accepted so far
    :ivar broken: if true, every connection is reset on first use
    """

    def __init__(self, server, path=None):
        self._server = server
        self._lock = threading.Lock()
        self._live, self._stale = set(), set()
        self.connections = 0
        self.broken = False
        if path is None:
            self._listening = socket.create_server(('127.0.0.1', 0))
            self.port = self._listening.getsockname()[1]
        else:
            self._listening = socket.socket(socket.AF_UNIX)
            self._listening.bind(str(path))
            self._listening.listen()
        threading.Thread(target=self._accept, daemon=True).start()

    def forget(self):
        """Reset each existing connection when it is next used."""
        with self._lock:
            self._stale |= self._live

    def stop(self):
        with contextlib.suppress(OSError):
            self._listening.shutdown(socket.SHUT_RDWR)
        self._listening.close()

    def _connect(self):
        if isinstance(self._server, tuple):
            return socket.create_connection(self._server)
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(str(self._server))
        return connection

    def _accept(self):
        while True:
            try:
                client, _ = self._listening.accept()
            except OSError:
                return
            server = self._connect()
            with self._lock:
                self.connections += 1
                self._live.add(client)
            for source, target in ((client, server), (server, client)):
                threading.Thread(
                    target=self._carry,
                    daemon=True,
                    args=(client, source, target),
                ).start()

    def _carry(self, client, source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                with self._lock:
                    stale = self.broken or client in self._stale
                if stale and source is client:
                    # Reset the connection, and discard unread data.
                    client.setsockopt(
                        socket.SOL_SOCKET,
                        socket.SO_LINGER,
                        struct.pack('ii', 1, 0),
                    )
                    break
                target.sendall(data)
        with self._lock:
            self._live.discard(client)
        for each in (source, target):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)
            each.close()
