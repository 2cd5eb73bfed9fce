# SPDX-License-Identifier: Apache-2.0
"""Requests single leases, over RPC or directly from an agent."""

from glance_geo.replication.replicas import leases
from glance_geo.replication.rpc.messages import LeaseRequest


def request_lease(peer, image, manifest):
    """Ask a peer for a lease; return True, False or the reason to refuse."""
    request = LeaseRequest([(image, manifest)])
    (result,) = leases._send(peer, request).results
    return result


def grant_lease(agent, image, manifest):
    """Let an agent answer a lease request, as ``request_lease`` returns it."""
    request = LeaseRequest([(image, manifest)])
    (result,) = agent.storage.leases.grant(request).results
    return result
