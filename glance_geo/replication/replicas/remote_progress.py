# SPDX-License-Identifier: Apache-2.0
"""Collects the live transfer progress of an image from all nodes.

Replica reports are replicated to every site, so they are updated only in
coarse steps. While a user is watching an image, this module polls the agents
that are downloading it instead.
"""

import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent import futures
from typing import Any, NamedTuple, Protocol

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records import fields
from glance_geo.core.replicas.model import (
    PULL_STATES,
    Replica,
    ReplicaState,
    decode_reports,
)
from glance_geo.replication.cluster.membership import NODES_MAXIMUM
from glance_geo.replication.cluster.peers import Peer
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.replicas.progress import LocalProgress
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.rpc.peer_client import PeerClient

CALL = '/v1/progress'
# Time to wait for responses. Later ones are shown in the next poll.
_WAIT_SECONDS = 1.0
_CONCURRENCY = 8
# Maximum number of sites polled per image, and the polling intervals for
# active, idle and unreachable sites.
_MAX_SITES = 64
_ACTIVE_SECONDS = 1.5
_IDLE_SECONDS = 10.0
_UNREACHABLE_SECONDS = 60.0
# A finished transfer is still shown for this long.
_RECENT_SECONDS = 600
# Each store of a node can have several reports.
_MAX_REPORTS = 8 * NODES_MAXIMUM

Reports = Sequence[Replica]


class _CachedResponse(NamedTuple):
    """The cached progress response of one agent.

    :ivar until: monotonic time at which to poll the agent again
    """

    reports: Reports
    until: float


class ReplicaHealth(Protocol):
    """Compares an image's healthy replicas with its placement policy."""

    def describe_missing(self, image: str) -> str | None:
        """Return one line on an image's missing replicas, or None."""


class ClusterProgress:
    """Polls other agents for the live download progress of an image.

    Thread-safe.

    :param local_progress: the progress at this node
    :param peers: the other sites, with their reachability
    :param nodes: clients for the other nodes of this site
    """

    def __init__(
        self,
        site: str,
        records: RecordReader,
        local_progress: LocalProgress,
        peers: Mapping[str, Peer],
        nodes: NodeClients,
        health: ReplicaHealth,
    ):
        self._site = site
        self._records = records
        self._local_progress = local_progress
        self._peers = peers
        self._nodes = nodes
        self._health = health
        self._lock = threading.Lock()
        self._cache: dict[tuple[str, str], _CachedResponse] = {}
        self._in_flight: set[tuple[str, str]] = set()
        self._pool = futures.ThreadPoolExecutor(
            _CONCURRENCY, thread_name_prefix='progress'
        )

    def stop(self) -> None:
        """Cancel the queued progress requests, without waiting for running
        ones.
        """
        self._pool.shutdown(wait=False, cancel_futures=True)

    # -- request handlers -------------------------------------------------
    def collect_progress(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Return the live progress of an image across the cluster.

        Waits for at most one second for other agents.

        :param request: its ``image`` key is the image ID
        :returns: the replica reports under ``reports``, the unreachable sites
            under ``away``, and a description of missing replicas under
            ``missing``
        """
        image = request['image']
        unreachable = {
            site
            for site, peer in list(self._peers.items())
            if peer.reachable is False
        }
        peers = {
            site: self._peers[site].client
            for site in self._fetching(image)
            if site in self._peers and site not in unreachable
        }
        return {
            'reports': _encode_reports(
                *self._local_progress.current_reports(image),
                *self._poll(
                    image,
                    {
                        **self._same_site_nodes(),
                        **dict(list(peers.items())[:_MAX_SITES]),
                    },
                    _WAIT_SECONDS,
                ),
            ),
            'away': sorted(unreachable),
            'missing': self._health.describe_missing(image),
        }

    def handle_request(
        self, caller: str, request: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Answer another agent's request for the live progress of an image.

        :param caller: the requesting site. Another site also receives the
            cached reports of this site's other nodes.
        :returns: the replica reports under the key ``reports``
        :raises PeerMisbehaved: the request has no valid image ID
        """
        image = request.get('image')
        if not fields.is_name(image):
            raise errors.PeerMisbehaved(
                'invalid progress request: the field "image" is missing or '
                'malformed'
            )
        assert isinstance(image, str)
        return {
            'reports': _encode_reports(
                *self._local_progress.current_reports(image),
                # A handler never waits for other nodes. Their responses are
                # cached for the next request.
                *(
                    ()
                    if caller == self._site
                    else self._poll(image, self._same_site_nodes(), 0.0)
                ),
            )
        }

    def _same_site_nodes(self) -> dict[str, PeerClient]:
        return {
            str(node): client
            for node, client in self._nodes.same_site().items()
        }

    def _fetching(self, image: str) -> Iterator[str]:
        """Yield the other sites that report a current or recent download of an
        image.
        """
        record = self._records.get('image', image)
        if record is None:
            return
        recent_cutoff = time.time_ns() // 1000 - _RECENT_SECONDS * 1_000_000
        for replica in replica_status.list_replicas(
            self._records,
            read_image_info(record),
            replica_status.members(self._records, self._peers),
        ):
            progress = replica.progress
            if replica.site != self._site and (
                progress.state in (*PULL_STATES, ReplicaState.PARTIAL)
                or progress.state is ReplicaState.COMPLETE
                and progress.source
                and (progress.since or 0) > recent_cutoff
            ):
                yield replica.site

    # -- polling ----------------------------------------------------------
    def _poll(
        self, image: str, peers: Mapping[str, PeerClient], wait: float
    ) -> Reports:
        """Return the peers' replica reports for an image, from the cache if
        fresh.

        :param wait: maximum wait for responses, in seconds
        """
        keys = {(image, name): peer for name, peer in peers.items()}
        now = time.monotonic()
        with self._lock:
            self._cache = {
                key: cached
                for key, cached in self._cache.items()
                if now < cached.until + _UNREACHABLE_SECONDS
            }
            due = [
                key
                for key in keys.keys() - self._in_flight
                if key not in self._cache or now >= self._cache[key].until
            ]
            self._in_flight.update(due)
        futures.wait(
            [self._pool.submit(self._poll_one, key, keys[key]) for key in due],
            wait,
        )
        with self._lock:
            return [
                report
                for key in keys
                if key in self._cache
                for report in self._cache[key].reports
            ]

    def _poll_one(self, key: tuple[str, str], peer: PeerClient) -> None:
        reports: Reports = ()
        seconds = _UNREACHABLE_SECONDS
        try:
            received = peer.ask(CALL, {'image': key[0]}).get('reports')
            reports = _validate_reports(received, key[0], peer.site)
            seconds = (
                _IDLE_SECONDS
                if reports and all(map(_is_idle, reports))
                else _ACTIVE_SECONDS
            )
        except errors.GeoError:
            pass  # live progress is optional, and the peer may be down
        finally:
            with self._lock:
                self._cache[key] = _CachedResponse(
                    reports, time.monotonic() + seconds
                )
                self._in_flight.discard(key)


def _encode_reports(*reports: Replica) -> list[dict[str, Any]]:
    return [report.to_document() for report in reports]


def _is_idle(report: Replica) -> bool:
    """Return True if a report shows no active or imminent transfer.

    Only nodes that require the image or have part of it are polled.
    """
    return not (report.stats and report.stats.sources) and (
        report.is_stuck or (report.pull is None and report.present_chunks > 0)
    )


def _validate_reports(received: object, image: str, site: str) -> Reports:
    """Validate and decode the replica reports in a site's response.

    :raises PeerMisbehaved: they are malformed, or describe another site or
        image
    """
    if isinstance(received, list) and len(received) <= _MAX_REPORTS:
        reports = decode_reports(received)
        if len(reports) == len(received) and all(
            (report.image, report.site) == (image, site)
            and report.node.startswith(f'{site}/')
            for report in reports
        ):
            return reports
    raise errors.PeerMisbehaved(
        'invalid progress response: the replica reports are missing or '
        'malformed'
    )
