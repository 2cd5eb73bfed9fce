# SPDX-License-Identifier: Apache-2.0
"""A server for metadata, and a transport that calls it without sockets."""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NoReturn

import webob

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Context
from glance_geo.core.topology import Address
from glance_geo.replication.api.peer_server import PeerServer
from glance_geo.replication.api.record_handlers import RecordHandlers
from glance_geo.replication.cluster.trust import Admission
from glance_geo.replication.pki import certificates
from glance_geo.replication.rpc.messages import PeerRoute
from glance_geo.replication.rpc.transport import RawResponse
from glance_geo.replication.rpc.wsgi import PEER_ENVIRON
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync.attestation import Attestations
from glance_geo.replication.sync.digest_cache import DigestCache


class _NoSync:
    """A ``SyncListener`` for a site that pulls only on request."""

    def on_notification(self, site: str, news: Context | None) -> None:
        pass

    def on_pull(
        self, site: str, vector: Context, address: Address | None
    ) -> None:
        pass


def record_server(
    site: str,
    records: SiteRecords,
    members: Iterable[str],
    digests: DigestCache | None = None,
) -> PeerServer:
    """Return a WSGI application that serves a site's records to members."""
    handlers = RecordHandlers(
        SystemClock(),
        site,
        records,
        DigestCache(records) if digests is None else digests,
        Attestations(site, records, None),
        _NoSync(),
    )
    return PeerServer(
        SystemClock(),
        Admission(SystemClock(), records, site, members),
        handlers.endpoints(),
    )


def certificate(site: str, node: str, issued: int = 1) -> dict[str, Any]:
    """Return a node's certificate as ``getpeercert`` would.

    :param issued: issue time in microseconds since 1970
    """
    return {
        'subjectAltName': (('URI', certificates.uri(site, node, issued)),),
        'notBefore': 'Jan  1 00:00:00 2020 GMT',
        'notAfter': 'Jan  1 00:00:00 2120 GMT',
    }


def deliver(
    server: Any, caller: dict[str, Any], path: str, body: bytes
) -> webob.Response:
    """Call a peer server as the holder of a certificate."""
    request = webob.Request.blank(path, method='POST', body=body)
    request.environ[PEER_ENVIRON] = caller
    return request.get_response(server)


class InProcessTransport:
    """A ``Transport`` that calls a function instead of using the network.

    :param exchange: takes a request's path and body; returns the server's
        certificate and response
    """

    def __init__(
        self, exchange: Callable[[str, bytes], tuple[dict[str, Any], Any]]
    ):
        self._exchange = exchange

    @contextlib.contextmanager
    def post(
        self, address: str, route: PeerRoute[Any, Any], body: bytes
    ) -> Iterator[RawResponse]:
        server, response = self._exchange(route.path, body)
        pieces = filter(None, response.app_iter)
        yield RawResponse(response.status_int, server, None, 0.0, pieces)

    def close(self) -> None:
        pass


def no_transport() -> NoReturn:
    """The transport factory of an agent that has no peers."""
    raise AssertionError('the agent has no peers')
