# SPDX-License-Identifier: Apache-2.0
"""Passes lease requests through core sites, for sites that cannot reach each
other. The nodes trust a core site to report the response truthfully.
"""

from collections.abc import Mapping
from typing import NamedTuple

from msgspec.structs import replace

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.roles import Role
from glance_geo.core.topology import NodeName
from glance_geo.replication.cluster.peers import Peer
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.replicas.leases import Grantor, LeaseManager
from glance_geo.replication.rpc.messages import (
    LEASES,
    MAX_RELAYS,
    LeaseRequest,
    LeaseResponse,
    PeerRoute,
)
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.rpc.peer_client import PeerClient


class _RelayedGrantor(NamedTuple):
    site: str
    target: str
    core: PeerClient

    @property
    def is_unresponsive(self) -> bool:
        return self.core.is_unresponsive

    def call(
        self,
        route: PeerRoute[LeaseRequest, LeaseResponse],
        request: LeaseRequest,
    ) -> LeaseResponse:
        return self.core.call(route, replace(request, target=self.target))


def route_to(node: PeerClient, peers: Mapping[str, Peer]) -> Grantor:
    """Return a node's client, or one that calls it through a core site."""
    peer = peers.get(node.site)
    if peer and (core := peers.get(peer.relay or '')):
        return _RelayedGrantor(node.site, node.node or node.site, core.client)
    return node


class LeaseHandler:
    """The handler of ``messages.LEASES``, which grants or forwards."""

    def __init__(
        self,
        records: SiteRecords,
        leases: LeaseManager,
        peers: Mapping[str, Peer],
        nodes: NodeClients,
    ):
        self._records = records
        self._leases = leases
        self._peers = peers
        self._nodes = nodes

    def __call__(
        self, caller: Certificate, request: LeaseRequest
    ) -> LeaseResponse:
        """Return the response of the node for which a request is meant.

        :raises PeerRefused: this site cannot forward the request
        """
        trusted = request.senders if caller.role is Role.CORE else []
        senders, target = [*trusted, caller.site], request.target
        if target is None:
            return self._leases.grant(request)
        peer = self._peers.get(target.partition('/')[0])
        if (
            self._records.role is not Role.CORE
            or len(senders) > MAX_RELAYS
            or peer is None
            or not (peer.reachable or peer.relay)
        ):
            raise errors.PeerRefused(f'cannot forward a request to {target}')
        nodes = self._nodes.for_site(peer.client)
        node = nodes.get(NodeName(target), peer.client)
        try:
            return route_to(node, self._peers).call(
                LEASES, replace(request, target=None, senders=senders)
            )
        except errors.GeoError as error:
            raise errors.PeerRefused(str(error)) from error
