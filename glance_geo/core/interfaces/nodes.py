# SPDX-License-Identifier: Apache-2.0
"""Interface of the node registry and leader election within one site."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, Protocol

from glance_geo.core.topology import Address, NodeName


class Node(NamedTuple):
    """The state of one node of the local site.

    :ivar address: address of the node's agent, or None if it advertises none
    :ivar runs: whether the agent is running, or None if that is unknown
    :ivar is_leader: whether the node performs the tasks that run once per site
    """

    address: Address | None = None
    runs: bool | None = True
    is_leader: bool = False


class SiteNodes(Protocol):
    """Tracks the nodes of the local site and elects one of them as leader.

    The leader performs the tasks that run once per site.

    :ivar is_leader: whether this node is currently the leader. Leadership can
        change at any moment, so a leader's tasks must tolerate running on two
        nodes at once.
    """

    @property
    def is_leader(self) -> bool: ...

    def join(self, address: Address | None) -> None:
        """Register this node, after checking that no other agent runs under
        its name.

        The check can take several seconds.

        :param address: address at which other nodes can reach this agent
        :raises ConfigurationInvalid: another agent uses the name; the message
            gives that agent's address
        """

    def send_heartbeat(self, address: Address | None) -> float | None:
        """Report to the site's other nodes that this node is running, and
        become leader if there is none.

        The call is safe to retry.

        :returns: seconds until the next heartbeat is due, or None if none is
            needed
        :raises BackendUnavailable: the heartbeat may not have been stored
        """

    def list_nodes(self) -> Mapping[NodeName, Node]:
        """Return all nodes of the site, including this one, as of this node's
        last heartbeat.
        """

    def leave(self) -> None:
        """Announce that this node is stopping, so that another node can become
        leader immediately.
        """
