# SPDX-License-Identifier: Apache-2.0
"""Connections to Riak with STARTTLS and a login.

The ``riak`` client's own TLS code does not run on current Python versions, and
never verified host names. This module replaces the client's connection setup.
"""

import socket
import ssl
import struct
import time
from typing import Any

from glance_geo.db.backends.riak import client_import, security

riak = client_import.load()

# Riak hashes a password for about a second, longer under load, and then waits
# 5 seconds before it reports a failed login.
_EXTRA_LOGIN_SECONDS = 15.0
_HEADER = struct.Struct('!IB')  # the length includes the message code
_MAX_RESPONSE = 4096
_CODES = riak.pb.messages


def secure(client: Any, login: security.Login, timeout: float) -> None:
    """Make a new ``RiakClient`` use TLS and log in on all its connections.

    :param timeout: seconds to wait for each response
    """
    client._tcp_pool = _SecurePool(client, login=login, timeout=timeout)


def connect(
    host: str, port: int, login: security.Login, timeout: float
) -> ssl.SSLSocket:
    """Return a connection to a verified Riak node, on which the user is logged
    in.

    :param timeout: seconds to wait for each response
    :raises TLSRejected: either side rejected the other's certificate
    :raises BackendRefused: Riak offers no TLS, or rejected the login
    :raises OSError: the node is unreachable or violates the protocol
    """
    connection = socket.create_connection((host, port), timeout)
    try:
        _exchange(
            connection, _CODES.MSG_CODE_START_TLS, _CODES.MSG_CODE_START_TLS
        )
        connection = login.context.wrap_socket(
            connection, server_hostname=host
        )
        # A shorter timeout would report a wrong password as an outage.
        connection.settimeout(timeout + _EXTRA_LOGIN_SECONDS)
        _exchange(
            connection,
            _CODES.MSG_CODE_AUTH_REQ,
            _CODES.MSG_CODE_AUTH_RESP,
            riak.pb.riak_pb2.RpbAuthReq(
                user=login.username.encode(), password=login.password.encode()
            ).SerializeToString(),
        )
        connection.settimeout(timeout)
        return connection
    except BaseException as error:
        connection.close()
        if isinstance(error, ssl.SSLError) and (
            rejection := security.tls_rejected(f'{host}:{port}', error)
        ):
            raise rejection from error
        raise


def _exchange(
    connection: socket.socket, code: int, expected: int, body: bytes = b''
) -> None:
    """Send a message, and require a response with the expected code."""
    connection.sendall(_HEADER.pack(1 + len(body), code) + body)
    length, received = _HEADER.unpack(_receive(connection, _HEADER.size))
    if (length, received) == (1, expected):
        return
    if received == _CODES.MSG_CODE_ERROR_RESP and length <= _MAX_RESPONSE:
        # The response is never quoted, because it could repeat the password.
        response = _receive(connection, length - 1).decode(errors='replace')
        if 'Authentication failed' in response:
            raise security.login_failed()
        if refusal := security.refusal(response):
            raise refusal
    raise ConnectionError(
        'unexpected response during the login; check that the URL has '
        "Riak's Protocol Buffers port"
    )


def _receive(connection: socket.socket, length: int) -> bytes:
    data = b''
    while len(data) < length:
        part = connection.recv(length - len(data))
        if not part:
            raise ConnectionError('the connection was closed during the login')
        data += part
    return data


class _SecureTransport(riak.transports.tcp.TcpTransport):  # type: ignore[name-defined]
    """One connection of the client, which is opened on first use."""

    _socket: ssl.SSLSocket | None

    def __init__(self, login: security.Login, **options: Any):
        super().__init__(**options)
        self._login = login

    @property
    def is_open(self) -> bool:
        """True if the login is complete."""
        return self._socket is not None

    def _connect(self) -> None:
        if not self.is_open:
            host, port = self._address
            self._socket = connect(host, port, self._login, self._timeout)

    def _non_connect_send_msg(self, code: int, data: bytes | None) -> None:
        try:
            super()._non_connect_send_msg(code, data)
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError) as error:
            # The client reconnects only after errors that it recognizes.
            raise riak.transports.pool.ConnectionClosed(error) from error


class _SecurePool(riak.transports.tcp.TcpPool):  # type: ignore[name-defined]
    """The connections to one node, with one login in progress at a time.

    Simultaneous password logins keep a node so busy that its requests time
    out, which closes connections and causes more logins.
    """

    _last_response = 0.0  # monotonic time

    def acquire(self, *arguments: Any, **options: Any) -> Any:
        """Claim a free connection, or a new one if no login is in progress.

        :raises TimeoutError: the node stopped responding during the wait
        """
        start = time.monotonic()
        with self.releaser:
            while self._must_wait():
                silence = time.monotonic() - max(start, self._last_response)
                if silence >= self._options['timeout']:
                    raise TimeoutError('timed out waiting for a connection')
                self.releaser.wait(self._options['timeout'] - silence)
            return super().acquire(*arguments, **options)

    def _must_wait(self) -> bool:
        return all(each.claimed for each in self.resources) and not all(
            each.object.is_open for each in self.resources
        )

    def release(self, resource: Any) -> None:
        with self.releaser:
            # A connection that failed is no longer in the list.
            if resource in self.resources:
                self._last_response = time.monotonic()
            super().release(resource)

    def create_resource(self) -> _SecureTransport:
        return _SecureTransport(
            node=self._client._choose_node(),
            client=self._client,
            **self._options,
        )
