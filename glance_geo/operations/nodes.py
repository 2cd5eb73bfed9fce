# SPDX-License-Identifier: Apache-2.0
"""Lists the nodes of this site, and removes nodes that are permanently
gone.
"""

import dataclasses
import time
from collections.abc import Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.site_info import SiteInfo
from glance_geo.db.records import node_registry
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import agents, store_identity
from glance_geo.replication.cluster import retirement
from glance_geo.replication.cluster.retirement import SoleReplica

# The agent notices a removal at its next heartbeat, within 10 seconds. This
# many polls wait three times as long.
_POLLS = 60
# The delay between two polls.
_POLL_SECONDS = 0.5


@dataclasses.dataclass(frozen=True)
class NodeStatus:
    """The status of one node of this site.

    :ivar state: ``leader``, ``running``, ``down`` or ``unknown``
    :ivar address: the node's advertised address; None if it has none
    """

    node: str
    state: str
    address: str | None


def list_nodes(agent: AgentCalls) -> list[NodeStatus]:
    """Return the status of each node of this site, as known to the local
    agent.
    """
    return [
        NodeStatus(name, node.state, node.address)
        for name, node in agents.get_status(agent).nodes.items()
    ]


def remove(
    records: RecordStore,
    agent: AgentCalls,
    node: str,
    force: bool,
    reachable: frozenset[str],
) -> Sequence[SoleReplica]:
    """Permanently remove a stopped node from this site.

    The metadata then no longer lists the node's replicas. Safe to run again.

    :param force: proceed even if the node may have the only replica of an
        image
    :param reachable: the nodes that have responded to a probe
    :returns: the images whose only replica may have been on the node
    :raises PeerRefused: the node is unknown or running, or it may have the
        only replica of an image and ``force`` is false
    """
    lost: Sequence[SoleReplica] = []
    if not node_registry.is_removed(records.local_state, node):
        lost = _check_removal(records, agent, node, force, reachable)
    node_registry.remove_node(records.local_state, node)
    store_identity.forget(records.local_state, node)
    records.update(
        'site',
        records.site,
        lambda present: _remove_from_record(present, node),
    )
    retirement.remove_replica_reports(records, 'node', node)
    for _ in range(_POLLS):
        if node not in agents.get_status(agent).nodes:
            break
        time.sleep(_POLL_SECONDS)
    return lost


def _check_removal(
    records: RecordStore,
    agent: AgentCalls,
    node: str,
    force: bool,
    reachable: frozenset[str],
) -> Sequence[SoleReplica]:
    """Check that a node may be removed, and return the images at risk."""
    nodes = {status.node: status for status in list_nodes(agent)}
    if node not in nodes:
        raise errors.PeerRefused(
            f'this site has no node {node}; its nodes are: {", ".join(nodes)}'
        )
    if nodes[node].state in ('leader', 'running'):
        raise errors.PeerRefused(
            f'cannot remove node {node} while it is running: stop its agent '
            'first'
        )
    lost = retirement.find_sole_replicas(records, node, reachable, force)
    if lost and not force:
        raise errors.PeerRefused(
            f'node {node} may have the only replica of some '
            f'images{retirement.describe_sole_replicas(lost)}. Start the '
            'node until other nodes have replicas, or use --force to accept '
            'the loss of these images'
        )
    return lost


def _remove_from_record(present: Any, node: str) -> dict[str, Any] | None:
    # The zone that a core site has assigned must not enter the description.
    site_info = SiteInfo.as_published(present)
    if node not in site_info.nodes:
        return None
    remaining = {
        name: address
        for name, address in site_info.nodes.items()
        if name != node
    }
    updated = dataclasses.replace(site_info, nodes=remaining)
    return {'site': updated.to_document()}
