# SPDX-License-Identifier: Apache-2.0
"""Collects the live transfer progress of an image from all nodes.

Replica reports are replicated to every site, so they are updated only in
coarse steps. While a user is watching an image, this module polls the agents
that are downloading it instead.
"""

import dataclasses
import functools
import math
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.records import RecordReader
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
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.local_messages import (
    ImageQuery,
    LiveReportsRequest,
    ReplicaProgress,
)
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.runtime import Runtime

# Time to wait for responses. Later ones are shown in the next poll.
_WAIT_SECONDS = 1.0
_CONCURRENCY = 8
# Maximum number of sites polled per image, and the polling intervals for
# active, idle and unreachable sites.
_MAX_SITES = 64
_ACTIVE_SECONDS = 1.5
_IDLE_SECONDS = 10.0
_UNREACHABLE_SECONDS = 60.0
_MAX_CACHED_POLLS = 10_000
_CACHE_SECONDS = 60.0
# A finished transfer is still shown for this long.
_RECENT_SECONDS = 600
# Each store of a node can have several reports.
_MAX_REPORTS = 8 * NODES_MAXIMUM

Reports = Sequence[Replica]


@dataclasses.dataclass
class _Poll:
    """The cached progress of one image at one agent.

    :ivar due: monotonic time at which to poll the agent again; infinite while
        a request is in progress
    """

    reports: Reports = ()
    due: float = -math.inf


class ClusterProgress:
    """Polls other agents for the live download progress of an image.

    Thread-safe.

    :param local_progress: the progress at this node
    :param peers: the other sites, with their reachability
    :param nodes: clients for the other nodes of this site
    :param describe_missing: returns one line on an image's missing replicas
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        records: RecordReader,
        local_progress: LocalProgress,
        peers: Mapping[str, Peer],
        nodes: NodeClients,
        describe_missing: Callable[[str], str | None],
    ):
        self._site = site
        self._records = records
        self._local_progress = local_progress
        self._peers = peers
        self._nodes = nodes
        self._describe_missing = describe_missing
        self._runtime = runtime
        self._clock = runtime.clock
        self._limit = runtime.limit(_CONCURRENCY)
        # The key is (image ID, name of the site or node).
        self._polls = ExpiringCache[tuple[str, str], _Poll](
            runtime, _MAX_CACHED_POLLS, _CACHE_SECONDS
        )

    # -- request handlers -------------------------------------------------
    def collect_progress(self, request: ImageQuery) -> ReplicaProgress:
        """Return the live progress of an image across the cluster.

        Waits for at most one second for other agents.
        """
        image = request.image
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
        try:
            missing = self._describe_missing(image)
        except errors.BackendUnavailable:
            missing = 'unknown, because a replica report cannot be read'
        return ReplicaProgress(
            reports=_encode_reports(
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
            away=sorted(unreachable),
            missing=missing,
        )

    def ask_sites(self, request: LiveReportsRequest) -> ReplicaProgress:
        """Ask every node of some sites for its reports, without any cache."""
        reports: list[Replica] = []
        clients = [
            client
            for site in request.sites
            if (peer := self._peers.get(site))
            for client in self._nodes.for_site(peer.client).values()
        ]
        if self._site in request.sites:
            reports += self._local_progress.current_reports(request.image)
            clients += self._nodes.same_site().values()

        def ask(client: PeerClient) -> Reports | None:
            try:
                return request_reports(client, request.image)
            except errors.GeoError:
                return None

        away = {*request.sites} - {self._site}
        responses = self._runtime.map('reports', ask, clients, _CONCURRENCY)
        for client, response in zip(clients, responses, strict=True):
            if response is not None:
                reports += response
                away.discard(client.site)
        return ReplicaProgress(_encode_reports(*reports), sorted(away))

    def handle_request(
        self, caller: str, request: messages.ProgressRequest
    ) -> messages.LiveReports:
        """Answer another agent's request for the live progress of an image.

        :param caller: the requesting site. Another site also receives the
            cached reports of this site's other nodes.
        """
        reports = [*self._local_progress.current_reports(request.image)]
        if caller != self._site:
            # A handler never waits for other nodes. Their responses are cached
            # for the next request.
            reports += self._poll(request.image, self._same_site_nodes(), 0.0)
        return messages.LiveReports(_encode_reports(*reports))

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
        recent_cutoff = self._clock.time_us() - _RECENT_SECONDS * 1_000_000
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
        now = self._clock.monotonic()
        polls, responses = [], []
        for name, peer in peers.items():
            with self._polls.locked((image, name), _Poll) as poll:
                polls.append(poll)
                if now < poll.due:
                    continue
                poll.due = math.inf
            responded = threading.Event()
            responses.append(responded)
            self._limit.spawn(
                'progress',
                functools.partial(self._refresh, poll, image, peer, responded),
            )
        for responded in responses:
            remaining = now + wait - self._clock.monotonic()
            if remaining <= 0 or not self._clock.wait(responded, remaining):
                break
        return [report for poll in polls for report in poll.reports]

    def _refresh(
        self,
        poll: _Poll,
        image: str,
        peer: PeerClient,
        responded: threading.Event,
    ) -> None:
        reports: Reports = ()
        seconds = _UNREACHABLE_SECONDS
        try:
            reports = request_reports(peer, image)
            seconds = (
                _IDLE_SECONDS
                if reports and all(map(_is_idle, reports))
                else _ACTIVE_SECONDS
            )
        except errors.GeoError:
            pass  # live progress is optional, and the peer may be down
        finally:
            poll.reports = reports
            poll.due = self._clock.monotonic() + seconds
            responded.set()


def _encode_reports(*reports: Replica) -> list[dict[str, Any]]:
    return [report.to_document() for report in reports]


def _is_idle(report: Replica) -> bool:
    """Return True if a report shows no active or imminent transfer.

    Only nodes that require the image or have part of it are polled.
    """
    return not (report.stats and report.stats.sources) and (
        report.is_stuck
        or report.pull_state is ReplicaState.PAUSED
        or (report.pull is None and report.present_chunks > 0)
    )


def request_reports(peer: PeerClient, image: str) -> Reports:
    """Request an agent's live replica reports about an image.

    :raises PeerMisbehaved: they are malformed, or describe another site or
        image
    :raises GeoError: the request failed
    """
    site, request = peer.site, messages.ProgressRequest(image)
    received = peer.call(messages.PROGRESS, request).reports
    if len(received) <= _MAX_REPORTS:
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
