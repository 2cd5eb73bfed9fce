# SPDX-License-Identifier: Apache-2.0
"""The simulated network, and a transport for the agents' real RPC client.

Bodies are encoded as on a real link. The bytes that HTTP, TLS and TCP/IP add
are estimated from measurements between two real agents (``overhead``).
"""

import contextlib
import dataclasses
import functools
import math
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import webob
from benchlib import inprocess

from glance_geo.core.topology import Address, NodeName, node_name
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.messages import BLOCK, FrameStream, PeerRoute
from glance_geo.replication.rpc.transport import RawResponse
from studylib import overhead
from studylib.clock import Clock

Server = Callable[[webob.Request], webob.Response]

# The one-way delay per unit of distance on the map.
_FAR_SECONDS = 0.060
# The minimum one-way delay.
_NEAR_SECONDS = 0.001
_BYTES_PER_SECOND = 100e6 / 8
# How long agents keep an idle connection open.
_IDLE_CONNECTION_SECONDS = 60.0
TIMEOUT_SECONDS = 10.0
_PORT = 9494


def nodes_of(site: str, count: int) -> dict[NodeName, Address]:
    """Return the names and addresses of a site's ``count`` nodes."""
    if count == 1:
        return {node_name(site): Address(site, _PORT)}
    return {
        node_name(site, f'n{number}'): Address(f'{site}.n{number}', _PORT)
        for number in range(count)
    }


def _node_at(host: str) -> tuple[str, str]:
    """Return the (site, node) of a host name."""
    site, _, node = host.partition('.')
    return site, node or site


@dataclasses.dataclass
class Traffic:
    """The total traffic between one site and all others.

    :ivar out: bytes sent
    :ivar into: bytes received
    """

    out: int = 0
    into: int = 0


class Network:
    """Delivers RPCs between simulated hosts.

    :param places: coordinates of each site
    :ivar cuts: (caller, callee) pairs of sites whose requests time out
    :ivar servers: the running servers, by host
    :ivar traffic: traffic by site
    :ivar calls: number of requests by path
    :ivar bytes: bytes in both directions by path
    :ivar questions: number of write verification requests that each site
        served
    """

    def __init__(self, clock: Clock, places: dict[str, tuple[float, float]]):
        self.clock = clock
        self.cuts: set[tuple[str, str]] = set()
        self.servers: dict[str, Server] = {}
        self.on_response: Callable[[str, str], None] = lambda site, source: (
            None
        )
        self._places = places
        self._used: dict[tuple[str, str], float] = {}
        self.forget()

    def forget(self) -> None:
        """Reset the counters."""
        self.traffic = {name: Traffic() for name in self._places}
        self.calls, self.bytes = Counter[str](), Counter[str]()
        self.questions = Counter[str]()

    def latency(self, one: str, other: str) -> float:
        """Return the seconds that a packet takes between two sites."""
        (x, y), (a, b) = self._places[one], self._places[other]
        return _NEAR_SECONDS + _FAR_SECONDS * math.hypot(x - a, y - b)

    def call(
        self, here: str, host: str, path: str, body: bytes
    ) -> RawResponse:
        """Deliver a request and return the response.

        :raises TimeoutError: the link is cut or a host is down
        """
        caller, callee = _node_at(here)[0], _node_at(host)[0]
        one_way = self.latency(caller, callee)
        started_at = self.clock.now
        last_used = self._used.get((here, host), -math.inf)
        if self.clock.now - last_used > _IDLE_CONNECTION_SECONDS:
            self._reach(here, host)
            self._count(caller, callee, '(handshakes)', overhead.HANDSHAKE)
            self.clock.wait(4 * one_way)  # TCP's, then TLS's
        self.clock.wait(one_way + len(body) / _BYTES_PER_SECOND)
        self._reach(here, host)
        response = inprocess.deliver(
            self.servers[host], _certificate(here), path, body
        )
        content = b''.join(response.app_iter)
        self._count(
            caller,
            callee,
            path,
            overhead.exchange(path, len(body), len(content)),
        )
        received = self.traffic[caller]
        self.clock.wait(one_way + len(content) / _BYTES_PER_SECOND)
        if (caller, callee) in self.cuts:  # The response never arrives.
            received.into -= len(content)
        self._reach(here, host)
        self._used[here, host] = self.clock.now
        return RawResponse(
            response.status_int,
            _certificate(host),
            None,
            self.clock.now - started_at,
            filter(None, [content]),
        )

    def _reach(self, here: str, host: str) -> None:
        if (_node_at(here)[0], _node_at(host)[0]) in self.cuts or (
            {here, host} - self.servers.keys()
        ):
            self._used.pop((here, host), None)
            self.clock.wait(TIMEOUT_SECONDS)
            raise TimeoutError('timed out')

    def _count(
        self, here: str, site: str, path: str, took: tuple[int, int]
    ) -> None:
        if here == site:
            return  # nodes of one site
        there, back = took
        self.traffic[here].out += there
        self.traffic[site].into += there
        self.traffic[site].out += back
        self.traffic[here].into += back
        self.calls[path] += 1
        self.questions[site] += path == '/v1/digest'
        self.bytes[path] += there + back


@functools.lru_cache(4096)
def _certificate(host: str) -> dict[str, Any]:
    return inprocess.certificate(*_node_at(host))


class SimulatedTransport:
    """A ``Transport`` that sends one host's requests over a ``Network``.

    :param here: the calling host
    """

    def __init__(self, network: Network, here: str):
        self._network, self._here = network, here

    @contextlib.contextmanager
    def post(
        self, address: str, route: PeerRoute[Any, Any], body: bytes
    ) -> Iterator[RawResponse]:
        host = address.partition(':')[0]
        response = self._network.call(self._here, host, route.path, body)
        if route.response is not FrameStream or response.status != 200:
            yield response
            return
        pieces = list(response.pieces)
        yield response._replace(pieces=iter(pieces))
        reader = framing.FrameReader(pieces, framing.RECORD_MAXIMUM)
        if route is BLOCK or next(iter(reader), None) is not None:
            self._network.on_response(
                _node_at(self._here)[0], _node_at(host)[0]
            )

    def close(self) -> None:
        pass
