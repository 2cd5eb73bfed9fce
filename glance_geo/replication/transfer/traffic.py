# SPDX-License-Identifier: Apache-2.0
"""Manage the bandwidth limits, pauses and statistics of a node's traffic.

Incoming and outgoing traffic have separate limiters, because links are full
duplex.
"""

from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core.interfaces.records import LocalState
from glance_geo.core.interfaces.sources import ChunkProvider
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.replication.transfer.limited_provider import LimitedProvider
from glance_geo.replication.transfer.measured_provider import MeasuredProvider
from glance_geo.replication.transfer.pauses import Pauses
from glance_geo.replication.transfer.rate_limiter import NODE, RateLimiter
from glance_geo.replication.transfer.stats import TransferTracker


class Traffic:
    """The bandwidth limits, paused transfers and traffic statistics of one
    node.

    :param site: this node's site; traffic within the site is not limited
    :param notify_nodes: asks the other nodes of the site to reload the pauses
    :ivar incoming: the rate limiter for received chunks
    :ivar outgoing: the rate limiter for sent chunks
    :ivar tracker: download statistics for each image
    :ivar on_resumed: called when paused transfers are resumed
    """

    def __init__(
        self,
        site: str,
        local_state: LocalState,
        notify_nodes: Callable[[], object],
    ):
        self._site = site
        self._notify_nodes = notify_nodes
        self.pauses = Pauses(local_state)
        self.incoming = RateLimiter(self.pauses)
        self.outgoing = RateLimiter(self.pauses)
        self.tracker = TransferTracker()
        self.on_resumed: Callable[[], object] = lambda: None

    def set_limits(
        self, node: RateSchedule, sites: Mapping[str, RateSchedule]
    ) -> None:
        """Replace the bandwidth limits, which apply separately to each
        direction.

        :param node: the limit for all other sites together
        :param sites: the limit for each site, by name
        """
        for limiter in (self.incoming, self.outgoing):
            limiter.set_limits({NODE: node, **sites})

    def stop(self) -> None:
        """Abort the downloads that are waiting for bandwidth, at shutdown."""
        self.incoming.stop()

    def measured(self, provider: ChunkProvider) -> ChunkProvider:
        """Wrap a chunk provider so that the bytes received from it are
        counted.
        """
        return MeasuredProvider(provider, self.tracker)

    def limited(self, provider: ChunkProvider, site: str) -> ChunkProvider:
        """Wrap a provider at ``site`` to count its traffic and enforce limits
        and pauses.

        A provider at this node's own site is only counted.
        """
        measured = self.measured(provider)
        if site == self._site:
            return measured
        return LimitedProvider(measured, site, self.incoming)

    def reload_pauses(self) -> None:
        """Reload the paused transfers, which another node of the site may have
        changed.

        Calls ``on_resumed`` if a pause was removed.
        """
        if self.pauses.reload():
            self.on_resumed()

    # -- handlers for operator commands -----------------------------------
    def pause(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Pause the transfers of an image or peer site on all local nodes.

        :param request: ``kind`` is ``site`` or ``image``, and ``name``
            identifies it (an empty site name means all sites). For an image,
            ``names`` lists the IDs by which chunk requests refer to it.
        :returns: the paused transfers, bandwidth limits and traffic counters
        """
        self.pauses.pause(request['kind'], request['name'], request['names'])
        self._notify_nodes()
        return self.state({})

    def resume(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Resume transfers on all nodes of the site, and return the new
        traffic state.

        :param request: the ``kind`` and ``name`` of one pause; empty to resume
            all
        """
        if request:
            self.pauses.resume(request['kind'], request['name'])
        else:
            self.pauses.resume_all()
        self.on_resumed()
        self._notify_nodes()
        return self.state({})

    def state(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Return the paused transfers, and the limits and counters of each
        direction.

        :param request: ignored; present because this is an RPC handler
        """
        return {
            'paused': self.pauses.state(),
            'received': self.incoming.state(),
            'sent': self.outgoing.state(),
        }
