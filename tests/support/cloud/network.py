# SPDX-License-Identifier: Apache-2.0
"""A simulated network between agents, and a node's simulated Unix socket.

The real clients and the real WSGI applications exchange the real bytes. Only
TCP, TLS and the HTTP servers are replaced.
"""

import collections
import contextlib
import time
from typing import Any

import webob

from glance_geo.core.status import ServerStatus
from glance_geo.replication.pki import certificates
from glance_geo.replication.rpc import local_client, wsgi
from glance_geo.replication.rpc.messages import PeerPool
from glance_geo.replication.rpc.transport import RawResponse, TransportClosed

_LATENCY_SECONDS = 0.02
_BYTES_PER_SECOND = 100e6 / 8
# Concurrent responses share a link in turns of this many bytes, as with TCP.
_SLICE_BYTES = 64 * 1024


class Server:
    """A listening socket of an agent. It replaces ``RunningServer``."""

    def __init__(self, servers, address, program, application):
        self.program, self.application = program, application
        self.on_change = self.on_datagram = lambda *_: None
        self._servers, self._address = servers, address
        servers[address] = self

    def receive_notifications(self, path, on_change, on_datagram):
        self.on_change, self.on_datagram = on_change, on_datagram

    def state(self):
        return ServerStatus()

    def stop(self):
        self._servers.pop(self._address, None)


class Network:
    """Delivers the requests of agents and commands to other nodes.

    :ivar servers: the running servers, by address or socket path
    :ivar bytes: the bytes of all bodies, by (sending site, receiving site)
    :ivar bytes_per_second: the speed at which each link carries image data.
        Metadata takes no time, because the size of signatures is random, and
        a seed must determine the order of events.
    """

    def __init__(self, clock, cuts):
        self.clock, self.cuts = clock, cuts
        self.servers: dict[str, Server] = {}
        self.bytes = collections.Counter()
        self.bytes_per_second = _BYTES_PER_SECOND
        self._busy_until = collections.Counter()

    def transmit(self, sender, receiver, size, is_data):
        """Wait while a link carries a message, after earlier messages."""
        link, now = (sender, receiver), self.clock.now
        if sender == receiver:
            return
        self.bytes[link] += size
        if is_data:
            self._busy_until[link] = (
                max(now, self._busy_until[link]) + size / self.bytes_per_second
            )
            self.clock.wait(self._busy_until[link] - now)


def _peer_cert(certificate) -> dict[str, Any]:
    """Return a certificate in the form of ``SSLSocket.getpeercert``."""
    site, node, issued, expires_at, authority, role = certificate
    return {
        'subjectAltName': [
            ('URI', certificates.uri(site, node, issued, role))
        ],
        'issuer': [[('commonName', authority)]],
        'notAfter': time.strftime(
            '%b %d %H:%M:%S %Y GMT', time.gmtime(expires_at // 1_000_000)
        ),
    }


def _check_validity(certificate):
    """Reject a certificate by the running process's clock, as TLS would."""
    not_before = certificate.issued - certificates.BACKDATE_US
    if not not_before <= time.time_ns() // 1000 < certificate.expires_at:
        raise ConnectionError('the certificate is expired or not valid yet')


class SimulatedTransport:
    """The ``Transport`` of one RPC client."""

    def __init__(self, network, credentials, timeout):
        self._network, self._clock = network, network.clock
        self._credentials, self._timeout = credentials, timeout
        self._is_closed = False

    @contextlib.contextmanager
    def post(self, address, route, body):
        certificate, started = self._credentials.certificate, self._clock.now
        server = self._network.servers.get(address)
        if server is None:
            self._clock.wait(2 * _LATENCY_SECONDS)
            raise ConnectionRefusedError('Connection refused')
        link = certificate.site, server.program.node.site
        self._network.transmit(*link, len(body), False)
        self._travel(link, server, _LATENCY_SECONDS)
        _check_validity(server.program.credentials.certificate)

        def respond():
            _check_validity(certificate)
            request = webob.Request.blank(route.path, method='POST', body=body)
            request.environ[wsgi.PEER_ENVIRON] = _peer_cert(certificate)
            return wsgi.WSGIResponse(server.application, request.environ)

        response = self._call(server, respond)
        try:
            self._travel(link, server, _LATENCY_SECONDS)
            yield RawResponse(
                response.start.code,
                _peer_cert(server.program.credentials.certificate),
                response.headers.get('date'),
                self._clock.now - started,
                self._body(
                    link, server, response, route.pool is PeerPool.DATA
                ),
            )
        finally:
            self._clock.after(0, response.close, server.program.process)

    def _body(self, link, server, response, is_data):
        piece = response.first
        while True:
            for start in range(0, len(piece), _SLICE_BYTES):
                part = piece[start : start + _SLICE_BYTES]
                while is_data and (delay := response.wait(len(part))):
                    self._clock.wait(delay)
                self._network.transmit(*link[::-1], len(part), is_data)
                self._travel(link, server, 0)
                yield part
            if response.is_complete:
                return
            piece = self._call(server, response.more)

    def _call(self, server, work):
        return self._clock.call(work, server.program.process, self._timeout)

    def _travel(self, link, server, seconds):
        """Wait for a packet, and fail if its connection has broken."""
        if seconds and link[0] != link[1]:
            self._clock.wait(seconds)
        if self._is_closed:
            raise TransportClosed
        if link in self._network.cuts:
            self._clock.wait(self._timeout)
            raise TimeoutError('timed out')
        if server.program.process.has_ended:
            raise ConnectionResetError('Connection reset by peer')

    def close(self):
        self._is_closed = True


def local_agent_class(network):
    """Return a ``LocalAgent`` that calls the agent in simulated time."""
    clock = network.clock

    class SimulatedLocalAgent(local_client.LocalAgent):
        def runs(self):
            return self._path in network.servers

        def changed(self):
            if server := network.servers.get(self._path):
                clock.after(0, server.on_change, server.program.process)

        def _send(self, datagram):
            if server := network.servers.get(self._path):
                server.on_datagram(datagram)

        def _post(self, path, body):
            server = network.servers.get(self._path)
            if server is None:
                raise ConnectionRefusedError('Connection refused')
            request = webob.Request.blank(path, method='POST', body=body)
            response = clock.call(
                lambda: request.get_response(server.application),
                server.program.process,
                self._timeout,
            )
            error_name = response.headers.get(local_client.ERROR_HEADER)
            return response.status_int, error_name, response.body

    return SimulatedLocalAgent
