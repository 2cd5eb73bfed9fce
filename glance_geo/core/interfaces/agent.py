# SPDX-License-Identifier: Apache-2.0
"""Interfaces through which glance-api and commands use the node's agent.

The agent is the process on each node that communicates with other nodes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol


class NodeAgent(Protocol):
    """The calls that Glance's database API makes to the node's agent."""

    def changed(self) -> None:
        """Notify the agent that metadata records have changed.

        The notification is best effort: this method never blocks or raises.
        """

    def check_member(self) -> None:
        """Check that this site is still a member of the cluster, according to
        local knowledge.

        :raises SiteRetired: the site was permanently removed; the message
            explains how to rejoin
        """

    def catch_up(self, has_arrived: Callable[[], bool]) -> None:
        """Wait briefly for the writes that reachable sites have made so far.

        Returns without an error after a timeout, or if the agent is down.

        :param has_arrived: polled during the wait, which ends when it is True
        """

    def claim_home(self, image_id: str) -> None:
        """Make this site the home site of a queued image, so that it can
        accept the image's upload.

        :raises HomeUnreachable: the current home site, which must agree,
            cannot be reached
        """

    def widen_placement(self, image_id: str, changes: dict[str, Any]) -> None:
        """Have an image's home site write placement fields, and merge them.

        :raises HomeUnreachable: the home site cannot be reached
        :raises PeerRefused: this site may not request the change
        """


class AgentCalls(Protocol):
    """The calls that operator commands make to the node's agent."""

    def call(self, path: str, document: dict[str, Any]) -> Any:
        """Send a request to the agent and return its decoded response.

        Every request is safe to retry. Errors that occur in the agent are
        raised again in the caller. The routes in ``rpc.local_messages`` call
        this method with typed messages.

        :param path: name of the operation, such as ``/status``
        :param document: arguments of the operation
        :raises AgentUnavailable: no agent responds on this node
        """
