# SPDX-License-Identifier: Apache-2.0
"""The agent: syncs records, fetches and serves chunks, follows placement."""

import functools
import logging
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from glance_geo.core import health
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.nodes import SiteNodes
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Context
from glance_geo.core.topology import Address
from glance_geo.replication import status
from glance_geo.replication.cluster import liveness, site_keys
from glance_geo.replication.cluster.peer_directory import Contacts
from glance_geo.replication.monitoring.monitor import Monitor
from glance_geo.replication.pki.credentials import Credentials
from glance_geo.replication.pki.expiry import Expiry
from glance_geo.replication.placement import drain
from glance_geo.replication.replicas import (
    leases,
    remote_progress,
    shards,
    site_local_stores,
)
from glance_geo.replication.replicas.chunk_backend import (
    ARRIVED,
    ReplicaSettings,
)
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend
from glance_geo.replication.replicas.service import Storage
from glance_geo.replication.rpc.limits import Limits
from glance_geo.replication.rpc.listeners import (
    LIMITS,
    HintListener,
    Serving,
    serve_local,
    serve_metrics,
    serve_page,
    serve_peers,
)
from glance_geo.replication.rpc.local import (
    LocalServer,
    hint_path,
    retired_path,
)
from glance_geo.replication.rpc.local_actions import Actions
from glance_geo.replication.rpc.node_clients import Connect
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.rpc.peer_server import PeerServer
from glance_geo.replication.rpc.throttled_response import Giving
from glance_geo.replication.runtime.worker import Worker
from glance_geo.replication.sync import claim_verification, home
from glance_geo.replication.sync.gossip import Intervals
from glance_geo.replication.sync.service import SiteExchange
from glance_geo.replication.transfer.service import TransferService

LOG = logging.getLogger(__name__)


class Agent:
    """One node's agent. ``start`` returns; ``stop`` ends it."""

    def __init__(
        self,
        site: str,
        node: str,
        log: SiteRecords,
        store: LocalChunks,
        peers: Sequence[PeerClient],
        intervals: Intervals,
        rules: ReplicaSettings,
        swarm: IPFSBackend | None = None,
        free: site_local_stores.Free = site_local_stores.no_stores,
        location_keys: site_keys.Keys = site_keys.no_keys,
        address: Callable[[], Address | None] = lambda: None,
        connect: Connect | None = None,
        nodes: SiteNodes | None = None,
    ):
        self.site = site
        self.node = node
        self._log = log
        self._store = store
        self._intervals = intervals
        self._began = time.monotonic()
        swarm = swarm or IPFSBackend()
        self.contacts = Contacts(
            site,
            node,
            log,
            peers,
            address,
            connect,
            nodes,
            self._nodes_changed,
        )
        self.exchange = SiteExchange(
            self.contacts,
            log,
            peers,
            intervals,
            rules.trash_days,
            location_keys,
            self._changed,
            self._reached,
        )
        self.syncs = self.exchange.syncs
        self.transfers = TransferService(
            self.contacts, self.syncs, log, store, swarm, rules.site_wide
        )
        self.storage = Storage(
            self.contacts,
            self.exchange,
            self.transfers,
            log,
            store,
            rules,
            swarm,
            free,
        )
        self.chunks = self.storage.chunks
        self.monitor = Monitor(
            site, log, self.status, self.storage.underway.holdings
        )
        self.storage.follower.noted = self.monitor.catalogue.note
        self._forgetting = Worker(
            'tombstones', self._forget, initial_delay=intervals.tombstones
        )
        self.peer_server = self._peer_server()
        self.actions = self._actions()
        self.local_server = self._local_server()
        self._serving: dict[str, Serving] = {}
        self._hints: HintListener | None = None
        self._credentials: Credentials | None = None
        self._expiry: Expiry | None = None

    def _peer_server(self) -> PeerServer:
        """Return what answers other agents."""
        exchange, storage = self.exchange, self.storage
        return PeerServer(
            self.site,
            self._log,
            self._store,
            self._hinted,
            storage.evictor.grant_lease,
            self.contacts.admission,
            exchange.asked,
            exchange.joins,
            {
                liveness.CALL: lambda caller, asked: exchange.reach.answer(
                    asked
                ),
                drain.CALL: exchange.leaves,
                leases.CALL: functools.partial(
                    leases.handle_request, storage.evictor.grant_leases
                ),
                shards.CALL: storage.evictor.grant_shard_lease,
                remote_progress.CALL: storage.watching.answer,
            },
            exchange.digests,
            exchange.attested,
            Giving(self.site, self.transfers.traffic.outgoing),
            self.transfers.fetcher.seeding_logs,
        )

    def _actions(self) -> Actions:
        """Return what commands may have this agent do."""
        exchange, storage = self.exchange, self.storage
        return Actions(
            self.site,
            self._log,
            self.syncs,
            exchange.index,
            exchange.location_keys,
            self.chunks,
            storage.evictor,
            storage.swarm,
            storage.departure,
            exchange.reach,
        )

    def _local_server(self) -> LocalServer:
        """Return what answers glance-api and commands."""
        storage, traffic = self.storage, self.transfers.traffic
        return LocalServer(
            storage,
            self.claim_home,
            self.status,
            self.actions.act,
            {
                '/invite': self.exchange.invitations.offer,
                '/holdings': storage.watching.everywhere,
                ARRIVED: self.chunks.handle_imported,
                claim_verification.CALL: functools.partial(
                    claim_verification.answer, self.syncs.ask
                ),
                '/transfers': traffic.state,
                '/links': self.exchange.links,
                '/events': storage.events.answer,
                '/pulls': storage.underway.pulls,
                '/retry': storage.underway.retry,
                '/evict': self.chunks.evict,
                '/pause': traffic.pause,
                '/resume': traffic.resume,
            },
        )

    @property
    def peers(self) -> dict[str, PeerClient]:
        """The agents of other sites that are known now, by site."""
        return {site: sync.peer for site, sync in self.syncs.items()}

    def claim_home(self, image_id: str) -> None:
        """Make this site the home of a queued image; see ``home.claim``."""
        home.claim(self._log, self.peers, self.site, image_id)

    # -- life -------------------------------------------------------------
    def start(
        self,
        listen: tuple[str, int],
        credentials: Credentials,
        agent_socket: str,
        timeout: float,
        limits: Limits = LIMITS,
        metrics_listen: tuple[str, int] | None = None,
        status_listen: tuple[str, int] | None = None,
    ) -> None:
        """Begin to serve and to work.

        :raises ConfigurationInvalid: an address is taken or unusable
        """
        # First: there can't be another agent at this socket.
        self._serving['local'] = serve_local(
            self.local_server, agent_socket, limits
        )
        self.contacts.join(credentials.certificate)
        self.exchange.attested.signer = lambda: credentials.signer
        self.exchange.site_work.announce()
        self.transfers.traffic.reload_pauses()
        self.storage.departure.start()
        self._serving['peers'] = serve_peers(
            self.peer_server,
            listen,
            credentials.server,
            timeout,
            limits,
            self.contacts.admission,
        )
        if metrics_listen is not None:
            self._serving['metrics'] = serve_metrics(
                self.monitor.metrics(), metrics_listen, limits
            )
        if status_listen is not None:
            self._serving['page'] = serve_page(
                self.monitor.page(status_listen[0]), status_listen, limits
            )
        self._hints = HintListener(
            hint_path(agent_socket),
            self.exchange.written,
            lambda told: (
                self.storage.reads.record_report(told)
                or self.monitor.take(told)
            ),
        )
        self.contacts.standing.marker = Path(retired_path(agent_socket))
        self.contacts.standing.mark()
        self._credentials = credentials
        self._expiry = Expiry(credentials, lambda: self.peers.values())
        self._expiry.start()
        self.contacts.start()
        self.storage.start()
        self._estimate()  # or partners would be chosen without
        self.exchange.start()
        self._forgetting.start()
        LOG.info(
            'Agent of %s serves %s:%d; peers: %s',
            self.node,
            *listen,
            ', '.join(self.peers) or 'none',
        )

    def renew_certificates(self) -> None:
        """Take the certificates that are in the files now."""
        if self._expiry is not None:
            self._expiry.renew_now()

    def stop(self) -> None:
        # First: calls that wait for these would keep servers from ending.
        self.transfers.traffic.stop()
        self.storage.watching.stop()
        self._forgetting.stop(0)
        if self._expiry is not None:
            self._expiry.stop()
        for serving in self._serving.values():
            serving.stop()
        if self._hints is not None:
            self._hints.stop()
        self.monitor.stop()
        self.exchange.stop()
        self.storage.stop()
        self.transfers.close()
        for peer in self.peers.values():
            peer.close()
        self.contacts.stop()

    # -- now and then -----------------------------------------------------
    def _estimate(self) -> None:
        self._forgetting.attempt(
            'Estimating distances', self.exchange.distances.estimate
        )

    def _forget(self) -> float:
        self._estimate()
        self._forgetting.attempt(
            'Forgetting deleted records', self._forget_once
        )
        return self._intervals.tombstones

    def _forget_once(self) -> None:
        self.contacts.standing.mark()
        self.transfers.traffic.reload_pauses()
        self.peer_server.refusals.log_ended()
        self.monitor.catalogue.review()
        self.storage.own_stores.tidy()
        self.exchange.site_work.once()
        if self.storage.departure.progress is None:
            # It may be begun at another node.
            self.storage.departure.worker.wake()

    # -- news -------------------------------------------------------------
    def _changed(self) -> None:
        """Records changed here: images may have."""
        self.storage.follower.changed()

    def _reached(self) -> None:
        """A site answers that did not: it may have what others have not."""
        self.chunks.retry_now()
        self.storage.swarm.retry_now()

    def _nodes_changed(self) -> None:
        """Another node of this site leads, came or went."""
        self.exchange.nodes_changed()
        # What one that stopped was to fetch first.
        self.chunks.retry_now()

    def _hinted(self, site: str, news: Context | None) -> None:
        """A site has something new; or another node of this one has brought
        it, and each tells those who pull from it."""
        if site == self.site:
            self.transfers.traffic.reload_pauses()
            self.exchange.written()
        else:
            self.syncs.hinted(site, news)

    # -- telling ----------------------------------------------------------
    @property
    def workers(self) -> list[Worker]:
        """What this agent does again and again."""
        return [
            *self.exchange.workers,
            *self.storage.workers,
            *self.contacts.workers,
            self._forgetting,
            *([self._expiry.worker] if self._expiry is not None else []),
        ]

    def status(self) -> dict[str, Any]:
        """Return what ``glance-geo status`` shows."""
        shown = self._credentials
        found = {
            'site': self.site,
            'node': self.node,
            'uptime_seconds': int(time.monotonic() - self._began),
            'certificate': None if shown is None else shown.status(),
            **status.of_records(self._log),
            **self.contacts.status(),
            **self.exchange.status(),
            **self.transfers.status(),
            **self.storage.status(),
            **self.monitor.status(),
            'rejected_requests': self.peer_server.refusals.state(),
            'chunks_sent': self.peer_server.chunks_sent,
            'servers': {
                name: serving.state()
                for name, serving in list(self._serving.items())
            },
            'workers': [worker.status() for worker in self.workers],
        }
        state = health.readiness(health.find_problems(found))
        return {**found, 'health': state.value}
