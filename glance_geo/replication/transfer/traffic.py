# SPDX-License-Identifier: Apache-2.0
"""All that moves between this node and other sites: what comes and what goes,
each with budgets of its own, as links carry both at once."""

from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core.interfaces.records import LocalState
from glance_geo.core.interfaces.sources import ChunkProvider
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.replication.transfer.limited_provider import LimitedProvider
from glance_geo.replication.transfer.measured_provider import MeasuredProvider
from glance_geo.replication.transfer.pauses import Pauses
from glance_geo.replication.transfer.rate_limiter import NODE, Flow
from glance_geo.replication.transfer.stats import Movements


class Traffic:
    """Budgets of a node, and what its operator has stopped.

    :param site: the node's own: nodes of one site are no link apart
    :param tell: tells the other nodes of the site to look what is stopped
    :ivar movements: what comes of each image now
    :ivar resumed: called when something goes on that was stopped
    """

    def __init__(
        self, site: str, notes: LocalState, tell: Callable[[], object]
    ):
        self._site = site
        self._tell = tell
        self.pauses = Pauses(notes)
        self.fetched = Flow(self.pauses)
        self.given = Flow(self.pauses)
        self.movements = Movements()
        self.resumed: Callable[[], object] = lambda: None

    def limit(
        self, node: RateSchedule, sites: Mapping[str, RateSchedule]
    ) -> None:
        """Go by other rates from now on.

        :param node: of all links together
        """
        for flow in (self.fetched, self.given):
            flow.limit({NODE: node, **sites})

    def stop(self) -> None:
        """Let nobody wait any longer: the agent stops."""
        self.fetched.stop()

    def measured(self, provider: ChunkProvider) -> ChunkProvider:
        """Return a provider of which is counted what it gives."""
        return MeasuredProvider(provider, self.movements)

    def limited(self, provider: ChunkProvider, site: str) -> ChunkProvider:
        """Return a provider as its link lets it be used, and measured."""
        measured = self.measured(provider)
        if site == self._site:
            return measured
        return LimitedProvider(measured, site, self.fetched)

    def look(self) -> None:
        """Another node of this site may have stopped something, or not stop
        it any more."""
        if self.pauses.look():
            self.resumed()

    # -- what commands ask ------------------------------------------------
    def pause(self, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Stop transfers; see ``Pauses.pause``."""
        self.pauses.pause(asked['kind'], asked['name'], asked['names'])
        self._tell()
        return self.state({})

    def resume(self, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Let transfers go on.

        :param asked: ``kind`` and ``name`` of what was stopped; empty: all
        """
        if asked:
            self.pauses.resume(asked['kind'], asked['name'])
        else:
            self.pauses.resume_all()
        self.resumed()
        self._tell()
        return self.state({})

    def state(self, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Return what is stopped, and what moves."""
        return {
            'paused': self.pauses.state(),
            'received': self.fetched.state(),
            'sent': self.given.state(),
        }
