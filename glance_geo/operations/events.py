# SPDX-License-Identifier: Apache-2.0
"""Reads the log of recent changes that this node's agent has observed."""

from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.replication.monitoring.events import Event
from glance_geo.replication.rpc import local_messages


def latest(
    agent: AgentCalls, after: int, limit: int, image: str | None = None
) -> tuple[list[Event], bool]:
    """Return recent changes to images, replicas and site reachability.

    The events come from the log of this node's agent, oldest first.

    :param after: only return later events, in microseconds since 1970
    :param limit: maximum number of events
    :param image: only return events of the image with this ID
    :returns: the events, and whether the agent's log still reaches back to
        ``after``
    :raises AgentUnavailable: the agent is not running
    """
    page = local_messages.EVENTS.call(
        agent, local_messages.EventsRequest(after, limit, image)
    )
    events = [
        Event(row.at, row.type, row.image, row.site) for row in page.events
    ]
    return events, page.complete
