# SPDX-License-Identifier: Apache-2.0
"""The latest changes that this node has noticed."""

from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.replication.monitoring.events import Event


def latest(
    agent: AgentCalls, after: int, limit: int, image: str | None = None
) -> tuple[list[Event], bool]:
    """Return events, the oldest first, and whether the agent still has all
    that came after that time. May be repeated.

    :param after: in microseconds since 1970
    :param image: only those of the image with this id
    :raises AgentAbsent: no agent answers
    """
    said = agent.call('/events', {'after': after, 'limit': limit, 'of': image})
    return [Event(**each) for each in said['events']], said['complete']
