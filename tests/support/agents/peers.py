# SPDX-License-Identifier: Apache-2.0
"""Peer tables and clients for tests of single components."""

from unittest import mock

from glance_geo.core.failure_detector import GRACE_SECONDS
from glance_geo.core.topology import Address
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.peer_client import PeerClient, SiteDirectory
from glance_geo.replication.rpc.transport import HTTPSTransport
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync.attestation import Attestations
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.peer_sync import Intervals, SyncContext


class EmptyDirectory(SiteDirectory):
    """Knows no sites, and accepts every certificate from a trusted CA."""

    def check_peer(self, certificate):
        pass

    def failover_addresses(self, site):
        return ()

    def local_address(self):
        return None


def direct_client(site, host, port, tls, timeout, pace=None):
    """Return an HTTPS client that needs no site records."""
    return PeerClient(
        site,
        Address(host, port),
        HTTPSTransport(tls, timeout, pace or MinimumRatePolicy()),
        SystemClock(),
        EmptyDirectory(),
    )


def peer_table(site, records, others=(), clock=None):
    """Return the peer table of a site.

    :param others: clients, or the names of sites, which get mock clients
    """
    clients = [
        mock.Mock(site=other, rtt=None, rate=None, is_unresponsive=False)
        if isinstance(other, str)
        else other
        for other in others
    ]
    return PeerTable(
        clock or SystemClock(),
        site,
        records,
        clients,
        GRACE_SECONDS,
        10.0,
        86_400.0,
    )


def sync_context(runtime, records, peers, intervals=None):
    """Return the context for the exchanges of a site's leader."""
    return SyncContext(
        runtime,
        records,
        peers,
        intervals or Intervals(),
        DigestCache(records),
        Attestations(peers.site, records, None),
        lambda: True,
    )
