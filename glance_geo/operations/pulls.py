# SPDX-License-Identifier: Apache-2.0
"""Lists and retries this node's image downloads (pulls), and evicts replicas.

Each function is safe to call again, and raises ``AgentUnavailable`` if the
agent is not running.
"""

import dataclasses
from collections.abc import Iterator
from typing import Any

from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.replication.rpc import local_messages

_PAGE = 200


@dataclasses.dataclass(frozen=True)
class Pull:
    """An unfinished download of an image from other sites to this node.

    :ivar since: when the current state began, in ISO 8601 format
    :ivar next_attempt: time of the next retry, in ISO 8601 format
    :ivar error: reason for the latest failure; shown only to operators
    """

    image: str
    state: str
    percent: float | None
    present_bytes: int | None
    total_bytes: int | None
    seconds_left: int | None
    since: str | None
    next_attempt: str | None
    error: str | None


def list_pulls(agent: AgentCalls, failed: bool = False) -> Iterator[Pull]:
    """Yield this node's unfinished image downloads, ordered by image ID.

    :param failed: only downloads that failed or do not fit on the disk
    """
    names = [field.name for field in dataclasses.fields(Pull)]
    after = ''
    while True:
        page = local_messages.PULLS.call(
            agent, local_messages.PullsRequest(_PAGE, after, failed)
        ).pulls
        for pull in page:
            values: list[Any] = [pull.get(name) for name in names]
            yield Pull(*values)
        if len(page) < _PAGE:
            return
        after = page[-1]['image']


def retry(agent: AgentCalls, image: str | None = None) -> int:
    """Retry this node's failed image downloads now, and return their number.

    :param image: only retry the image with this ID
    """
    return local_messages.RETRY.call(
        agent, local_messages.RetryRequest(image)
    ).retried


def evict(agent: AgentCalls, image: str) -> int:
    """Evict this node's replica of an image.

    The agent first obtains leases, by which other nodes commit to keeping
    their replicas, so that the last replica is never evicted.

    :returns: stored size of the replica in bytes; 0 if there was no replica
    :raises ReplicaRequired: the replica must stay; the message gives the
        reason
    """
    return local_messages.EVICT.call(
        agent, local_messages.EvictRequest(image)
    ).stored
