# SPDX-License-Identifier: Apache-2.0
"""Requests leases from other nodes for many replicas at once.

A lease is a node's durable commitment to keep its replica. A draining site
needs one for every replica that it stores.
"""

import collections
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from glance_geo.core import errors
from glance_geo.core.topology import NodeName
from glance_geo.replication.rpc.peer_client import PeerClient

CALL = '/v1/promises'
"""RPC path for requesting a batch of leases."""
MAX_BATCH_SIZE = 128
"""Maximum number of replicas in one request."""
# Number of nodes that are contacted concurrently.
_CONCURRENCY = 8
_TEXT_MAXIMUM = 1024
_ID_MAXIMUM, _NAME_BYTES = 64, 32

_ReplicaKey = tuple[str, bytes]
"""(image ID, manifest)"""
_Answers = Sequence[bool | str]
"""Per replica: True if granted, False to retry after verification, or the
reason for a refusal.
"""


class LeaseRequest(NamedTuple):
    """A request that another node commit to keeping an image's replica.

    The commitment (a lease) makes it safe to give up the local replica. A
    lease from one node is enough.

    :ivar nodes: the nodes that have a complete replica and can grant the lease
    """

    image: str
    manifest: bytes
    nodes: frozenset[str]


def handle_request(
    grant: Callable[[str, Sequence[_ReplicaKey]], _Answers],
    caller: str,
    request: Mapping[str, Any],
) -> dict[str, Any]:
    """Validate and answer another site's request to keep a batch of replicas.

    :param grant: grants the leases; called with the caller's site and a list
        of (image ID, manifest)
    :param caller: name of the requesting site
    :returns: ``{'answers': [...]}`` with the results of ``grant``
    :raises PeerMisbehaved: the request is malformed
    """
    replicas = request.get('copies')
    if (
        not isinstance(replicas, list)
        or len(replicas) > MAX_BATCH_SIZE
        or not all(map(_is_replica_key, replicas))
    ):
        raise errors.PeerMisbehaved(
            'invalid lease request: the field "copies" is missing or malformed'
        )
    return {
        'answers': grant(
            caller, [(image, manifest) for image, manifest in replicas]
        )
    }


def _is_replica_key(value: object) -> bool:
    return (
        isinstance(value, list)
        and len(value) == 2
        and isinstance(value[0], str)
        and 0 < len(value[0]) <= _ID_MAXIMUM
        and isinstance(value[1], bytes)
        and len(value[1]) == _NAME_BYTES
    )


def _request_batch(
    peer: PeerClient, replicas: Sequence[LeaseRequest]
) -> _Answers:
    """Send one lease request to a node. Errors of the peer client
    propagate.
    """
    answers = peer.ask(
        CALL,
        {
            'copies': [
                [replica.image, replica.manifest] for replica in replicas
            ]
        },
    ).get('answers')
    if (
        not isinstance(answers, list)
        or len(answers) != len(replicas)
        or not all(isinstance(result, bool | str) for result in answers)
    ):
        raise errors.PeerMisbehaved(
            f'{peer.label} sent a malformed response to the lease request '
            f'{CALL}'
        )
    return [
        result[:_TEXT_MAXIMUM] if isinstance(result, str) else result
        for result in answers
    ]


def _request_all(
    peer: PeerClient, replicas: Sequence[LeaseRequest]
) -> _Answers:
    """Request leases from a node in batches, and return one result for each.

    Stops once the node is busy verifying; the remaining results are False.
    """
    answers: list[bool | str] = []
    for start in range(0, len(replicas), MAX_BATCH_SIZE):
        batch = replicas[start : start + MAX_BATCH_SIZE]
        try:
            answers += _request_batch(peer, batch)
        except errors.GeoError as error:
            return [*answers, *[str(error)] * (len(replicas) - len(answers))]
        if False in answers:
            break
    return [*answers, *[False] * (len(replicas) - len(answers))]


class LeaseRequester:
    """Obtains and caches other nodes' commitments (leases) to keep
    replicas.
    """

    def __init__(self) -> None:
        self._grantors: dict[_ReplicaKey, str] = {}

    def clear(self) -> None:
        """Discard the cached leases, so that all of them are requested
        again.
        """
        self._grantors.clear()

    def _has_lease(self, replica: LeaseRequest) -> bool:
        """Return True if a node that still has the replica granted a lease on
        it.
        """
        return (
            self._grantors.get((replica.image, replica.manifest))
            in replica.nodes
        )

    def acquire(
        self,
        replicas: Iterable[LeaseRequest],
        peers: Mapping[NodeName, PeerClient],
    ) -> dict[str, str]:
        """Obtain a lease on each replica from one of the nodes that store it.

        A lease is the node's commitment to keep the replica. Cached leases are
        not requested again.

        :param peers: the reachable nodes, best first
        :returns: image ID -> reason, for images that have no lease yet
        """
        causes: dict[LeaseRequest, list[str]] = {
            replica: [] for replica in replicas if not self._has_lease(replica)
        }
        # The nodes that remain to be tried for each replica.
        untried = {
            replica: [node for node in peers if node in replica.nodes]
            for replica in causes
        }
        with ThreadPoolExecutor(_CONCURRENCY, 'leases') as pool:
            while batches := _next_batches(untried):
                answers = pool.map(
                    _request_all,
                    map(peers.__getitem__, batches),
                    batches.values(),
                )
                for (node, batch), results in zip(
                    batches.items(), answers, strict=True
                ):
                    for replica, outcome in zip(batch, results, strict=True):
                        if outcome is True:
                            self._grantors[replica.image, replica.manifest] = (
                                node
                            )
                            del causes[replica]
                        else:
                            causes[replica].append(
                                outcome
                                or f'node {node} is still verifying its '
                                'replica'
                            )
                        if isinstance(outcome, bool):
                            untried[replica] = []
        return {
            replica.image: '; '.join(outcome)
            or f'node {", ".join(sorted(replica.nodes))} has a replica, but '
            'cannot be reached'
            for replica, outcome in causes.items()
        }


def _next_batches(
    untried: Mapping[LeaseRequest, list[NodeName]],
) -> dict[NodeName, list[LeaseRequest]]:
    """Pop the next node for each replica; return node -> replicas to
    request.
    """
    batches = collections.defaultdict(list)
    for replica, nodes in untried.items():
        if nodes:
            batches[nodes.pop(0)].append(replica)
    return dict(batches)
