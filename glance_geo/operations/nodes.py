# SPDX-License-Identifier: Apache-2.0
"""The nodes of a site."""

import dataclasses
from collections.abc import Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas import is_complete, read_reports
from glance_geo.db.records import node_registry
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.cluster.retirement import SoleReplica


@dataclasses.dataclass(frozen=True)
class NodeStanding:
    """A node of this site.

    :ivar state: ``leader``, ``running``, ``down`` or ``unknown``
    :ivar address: where it is reached; None: it does not say
    """

    node: str
    state: str
    address: str | None


def standings(agent: AgentCalls) -> list[NodeStanding]:
    """Return the nodes that an agent knows of its site."""
    return [
        NodeStanding(name, **its)
        for name, its in agent.call('/status', {})['nodes'].items()
    ]


def remove(
    records: RecordStore, agent: AgentCalls, node: str, force: bool
) -> Sequence[SoleReplica]:
    """Strike out a node that will not return: nothing is there any more.

    May be repeated.

    :param force: also if it alone has the bits of images
    :returns: those images
    :raises PeerRefused: there is no such node, it runs, or it has such images
    """
    known = {its.node: its for its in standings(agent)}
    if node not in known:
        raise errors.PeerRefused(
            f'this site has no node {node}: it has {", ".join(known)}'
        )
    if known[node].state in ('leader', 'running'):
        raise errors.PeerRefused(f'node {node} runs: stop its agent first')
    lost = _only_there(records, node, force)
    if lost and not force:
        raise errors.PeerRefused(
            f'node {node} may have the only replica of some images'
            f'{retirement.describe_sole_replicas(lost)}. Start it until other nodes have '
            f'them, or give them up with --force'
        )
    node_registry.remove_node(records.local_state, node)
    records.update(
        'site', records.site, lambda present: _without(present, node)
    )
    retirement.remove_replica_reports(records, 'node', node)
    return lost


def _without(present: Any, node: str) -> dict[str, Any] | None:
    said = (resolved_values(present).get('site') if present else None) or {}
    if node not in said.get('nodes', {}):
        return None
    left = {
        name: address
        for name, address in said['nodes'].items()
        if name != node
    }
    return {'site': {**said, 'nodes': left}}


def _only_there(
    records: RecordStore, node: str, skip_unreadable: bool
) -> list[SoleReplica]:
    """Return the images whose only replica may be on a node.

    A missing report proves nothing: glance-api accepts uploads while the
    node's agent is down. Therefore any image of this home site may be on the
    node, unless another node reports a complete replica.

    :raises RecordCorrupt, RecordTooNew: an image's record can't be read
    """
    read = records.list if skip_unreadable else records.list_strict
    nodes = membership.nodes_at(
        site for site in read('site') if not membership.retired(site)
    )
    at_risk = []
    for bits in map(read_image_info, read('image')):
        if not bits.ready or not (bits.locations or bits.files):
            continue
        reports = [told.report for told in read_reports(records, bits, nodes)]
        others = [report for report in reports if report['node'] != node]
        may_be_there = bits.home == records.site or any(
            report['node'] == node and report['total'] for report in reports
        )
        if may_be_there and not is_complete(records, bits, others):
            at_risk.append(SoleReplica(bits.image, bits.name, bits.size))
    return sorted(at_risk, key=lambda copy: copy.image)
