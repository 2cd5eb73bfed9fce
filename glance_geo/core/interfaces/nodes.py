# SPDX-License-Identifier: Apache-2.0
"""The nodes of one site, as the agent of one of them knows them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple, Protocol

from glance_geo.core.topology import Address, NodeName


class Node(NamedTuple):
    """A node of this site.

    :ivar address: where its agent is reached; None: it does not say
    :ivar runs: whether its agent does; None: that is not known
    :ivar is_leader: whether it does what a site does once
    """

    address: Address | None = None
    runs: bool | None = True
    is_leader: bool = False


class SiteNodes(Protocol):
    """Which nodes a site has, and which of them does what a site does once.

    :ivar is_leader: whether this one does, now. It may be another one a moment
        later: whatever rests on this must bear to be done by two at once.
    """

    @property
    def is_leader(self) -> bool: ...

    def join(self, address: Address | None) -> None:
        """Begin to take part, as the only agent of this node's name.

        Waits, for some seconds, to see whether another one runs.

        :raises ConfigurationInvalid: it does; the text says where
        """

    def send_heartbeat(self, address: Address | None) -> float | None:
        """Tell the others that this node runs, and lead if nobody does.

        May be repeated.

        :returns: seconds until it is due again; None: never
        :raises EngineUnavailable: nobody may have heard
        """

    def list_nodes(self) -> Mapping[NodeName, Node]:
        """Return the nodes, this one too, as they were when it told last."""

    def leave(self) -> None:
        """Say that this node stops: another one leads at once."""
