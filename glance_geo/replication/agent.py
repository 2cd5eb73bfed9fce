# SPDX-License-Identifier: Apache-2.0
"""The composition root, which builds and connects the components of an agent.

The agent synchronizes metadata records with other sites, downloads and serves
chunks, and maintains the replicas that the placement policies require.
``glance-geo-agent``, the tests and the simulations all build it here.
"""

import contextlib
import dataclasses
import functools
import logging
from collections.abc import Callable, Mapping

from glance_geo.core import errors, health
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.nodes import SiteNodes
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.status import (
    CHUNK_STORE,
    METADATA_BACKEND,
    AgentStatus,
    EvictionStatus,
    TombstoneStatus,
)
from glance_geo.core.topology import Address
from glance_geo.replication import status
from glance_geo.replication.api.block_server import BlockServer
from glance_geo.replication.api.listeners import (
    LIMITS,
    RunningServer,
    serve_local,
    serve_metrics,
    serve_page,
    serve_peers,
)
from glance_geo.replication.api.local_server import (
    LocalActions,
    LocalServer,
    fetch,
)
from glance_geo.replication.api.peer_server import PeerServer
from glance_geo.replication.api.record_handlers import RecordHandlers
from glance_geo.replication.cluster import site_record
from glance_geo.replication.cluster.certificate_expiry import (
    CertificateMonitor,
)
from glance_geo.replication.monitoring.catalogue import Catalogue
from glance_geo.replication.monitoring.monitor import Monitor
from glance_geo.replication.monitoring.write_probe import WriteProbe
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.placement import home
from glance_geo.replication.replica_service import ReplicaService
from glance_geo.replication.replicas.glance_backend import (
    NO_STORES,
    SiteLocalStores,
)
from glance_geo.replication.replicas.ipfs_backend import IPFSStore
from glance_geo.replication.replicas.stalls import StallDetector
from glance_geo.replication.rpc import local_messages, messages
from glance_geo.replication.rpc.limits import Limits
from glance_geo.replication.rpc.local_client import notification_path
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.rpc.transport import Transport
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.runtime.tasks import PeriodicTask
from glance_geo.replication.settings import AgentSettings
from glance_geo.replication.sync.attestation import SigningKeys
from glance_geo.replication.sync_service import MetadataSyncService
from glance_geo.replication.transfer import encoder
from glance_geo.replication.transfer_service import TransferService

LOG = logging.getLogger(__name__)


class Agent:
    """The replication service of one node, with its servers and workers.

    ``start`` launches the background threads and returns. ``stop`` shuts them
    down.

    :param runtime: the clock and threads; the agent stops them in ``stop``
    :param peers: the addresses of the sites in the ``peers`` option
    :param new_transport: creates the connections of one RPC client
    :param discovers: also connect to the sites and nodes in the site records
    :param ipfs: the ``ipfs`` store of this node, if any
    :param local_stores: Glance's other stores at this site
    :param location_keys: returns the state of the keys that sign locations
    :param address: returns the address that this node advertises, if any
    :param nodes: the site's node registry; None for a single-node site
    :param keys: signs this site's attestations; None disables them
    :param run_encoder: runs an encoding job; by default in a thread
    :param stop_encoder: aborts that job at shutdown
    """

    def __init__(
        self,
        runtime: Runtime,
        settings: AgentSettings,
        records: SiteRecords,
        store: LocalChunks,
        peers: Mapping[str, Address],
        new_transport: Callable[[], Transport],
        ipfs: IPFSStore | None = None,
        local_stores: SiteLocalStores = NO_STORES,
        location_keys: site_record.Keys = site_record.no_keys,
        address: Callable[[], Address | None] = lambda: None,
        discovers: bool = False,
        nodes: SiteNodes | None = None,
        keys: SigningKeys | None = None,
        run_encoder: encoder.Runner | None = None,
        stop_encoder: Callable[[], None] = lambda: None,
    ):
        self.runtime = runtime
        self.site = site = settings.site
        self.node = settings.node
        intervals = settings.intervals
        self._store = store
        self._stop_encoder = stop_encoder
        self._intervals = intervals
        self._started_at = runtime.clock.monotonic()
        self.sync_service = MetadataSyncService(
            runtime,
            settings,
            records,
            peers,
            new_transport,
            discovers,
            nodes,
            address,
            # A store that is full of cached replicas can still take others.
            lambda: (
                store.capacity().free_for_replicas
                + store.statistics().get('evictable_bytes', 0)
            ),
            keys,
            location_keys,
        )
        self._records = records = self.sync_service.record_cache.records
        self.clients = self.sync_service.clients
        self.contacts = self.sync_service.contacts
        self.peer_table = self.contacts.peers
        self.syncs = self.sync_service.syncs
        self.transfers = TransferService(
            runtime,
            settings,
            self.contacts,
            records,
            store,
            run_encoder or functools.partial(encoder.run, store),
        )
        catalogue = Catalogue(records)
        self.storage = ReplicaService(
            runtime,
            settings,
            self.contacts,
            self.sync_service,
            self.transfers,
            store,
            ipfs,
            local_stores,
            catalogue,
        )
        self.chunks = self.storage.chunks
        self.monitor = Monitor(
            runtime,
            site,
            records,
            catalogue,
            self.status,
            self.storage.local_progress,
        )
        self._maintenance_task = runtime.task(
            'maintenance', self._run_maintenance, intervals.tombstones
        )
        self._pauses_task = runtime.task(
            'pauses', self.transfers.traffic.pauses.reload
        )
        writes: dict[str, Callable[[], None]] = {CHUNK_STORE: store.probe}
        # In a shared backend, the node's heartbeats are the test writes.
        if nodes is None:
            writes[METADATA_BACKEND] = lambda: records.probe(self.node)
        self._write_probe = WriteProbe(writes, runtime.clock.monotonic)
        self._probe_task = runtime.task('write-probe', self._probe_writes)
        self._connect_signals()
        self.record_handlers = RecordHandlers(
            runtime.clock,
            site,
            records,
            self.sync_service.digests,
            self.sync_service.attested,
            self.sync_service,
        )
        self.block_server = BlockServer(
            runtime,
            site,
            records,
            store,
            self.transfers.fetcher,
            self.transfers.encodings,
            self.transfers.traffic.outgoing,
        )
        self.peer_server = self._peer_server()
        self.local_server = self._local_server()
        self._servers: dict[str, RunningServer] = {}
        self._credentials: Credentials | None = None
        self._expiry: CertificateMonitor | None = None

    def _connect_signals(self) -> None:
        retry_downloads = self.chunks.controller.retry_now
        self.sync_service.changed.subscribe(self.storage.watcher.changed)
        self.sync_service.notified.subscribe(self._pauses_task.wake)
        self.peer_table.recovered.subscribe(retry_downloads)
        self.peer_table.recovered.subscribe(self.storage.ipfs.retry_now)
        # Take over the downloads that were assigned to a stopped node.
        self.contacts.heartbeat.changed.subscribe(retry_downloads)

    def _peer_server(self) -> PeerServer:
        """Create the WSGI application that handles requests from other
        agents.
        """
        sync, storage = self.sync_service, self.storage

        return PeerServer(
            self.runtime.clock,
            self.contacts.admission,
            [
                *self.record_handlers.endpoints(),
                messages.BLOCK.bind(self.block_server),
                messages.PROBE.bind(
                    lambda caller, request: sync.liveness.handle_probe(
                        caller.site, request
                    )
                ),
                messages.LEAVE.bind(
                    functools.partial(
                        sync.leaves, storage.monitor.reachable_nodes
                    )
                ),
                messages.PROGRESS.bind(
                    lambda caller, request: (
                        storage.cluster_progress.handle_request(
                            caller.site, request
                        )
                    )
                ),
                messages.LEASES.bind(storage.lease_handler),
            ],
        )

    def _actions(self) -> LocalActions:
        """Create the handler of maintenance requests from glance-geo
        commands.
        """
        sync, storage = self.sync_service, self.storage
        return LocalActions(
            self.site,
            sync.record_cache.uncached,
            self.syncs,
            sync.index,
            sync.location_keys,
            self.chunks,
            self.chunks.evictor,
            storage.ipfs,
            storage.drain,
            sync.liveness,
        )

    def _local_server(self) -> LocalServer:
        """Create the WSGI application that serves glance-api and
        glance-geo.
        """
        storage, traffic = self.storage, self.transfers.traffic
        routes = local_messages
        stalls = StallDetector(
            self.runtime.clock,
            self.transfers.sources,
            self.peer_table,
            traffic.pauses.check,
        )

        def claim_home(request: local_messages.ImageQuery) -> messages.Empty:
            self.claim_home(request.image)
            return messages.Empty()

        def widen(request: messages.PlacementRequest) -> messages.Empty:
            home.forward(self._records, self.peers, request)
            return messages.Empty()

        return LocalServer(
            [
                *self._actions().endpoints(),
                routes.FETCH.bind(functools.partial(fetch, storage)),
                routes.STALL.bind(stalls.check),
                routes.CATCH_UP.bind(self.sync_service.catch_up.poll),
                routes.CLAIM_HOME.bind(claim_home),
                routes.WIDEN_PLACEMENT.bind(widen),
                routes.STATUS.bind(lambda request: self.status()),
                routes.UNAVAILABLE.bind(
                    lambda request: storage.monitor.unavailable()
                ),
                routes.REACHABLE.bind(
                    lambda request: [*storage.monitor.reachable_nodes()]
                ),
                routes.SITE_VIEWS.bind(storage.monitor.site_views),
                routes.LINKS.bind(self.sync_service.links),
                routes.REPLICA_PROGRESS.bind(
                    storage.cluster_progress.collect_progress
                ),
                routes.LIVE_REPORTS.bind(storage.cluster_progress.ask_sites),
                routes.PULLS.bind(storage.local_progress.pulls),
                routes.RETRY.bind(storage.local_progress.retry),
                routes.EVICT.bind(self.chunks.evict),
                routes.SEEDED.bind(self.chunks.handle_seeded),
                routes.TRANSFERS.bind(lambda request: traffic.state()),
                routes.PAUSE.bind(traffic.pause),
                routes.RESUME.bind(traffic.resume),
            ]
        )

    @property
    def peers(self) -> dict[str, PeerClient]:
        """The RPC clients for all currently known peer sites, by site name."""
        return {site: peer.client for site, peer in self.peer_table.items()}

    def claim_home(self, image_id: str) -> None:
        """Make this site the home site of an image that has no data yet.

        Only the home site accepts the image's upload, so the current home site
        is asked to hand over that role. Idempotent.

        :raises HomeUnreachable: the home site is unreachable or is not a peer
        :raises PeerRefused: the home site has already started an upload or
            import
        """
        home.claim(
            self.runtime.clock, self._records, self.peers, self.site, image_id
        )

    # -- start and stop ---------------------------------------------------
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
        """Start the servers and the background workers, then return.

        :param listen: host and port on which other nodes connect
        :param agent_socket: path of the Unix socket for local processes
        :param timeout: network timeout in seconds; idle peer connections stay
            open at least this long
        :param metrics_listen: host and port for Prometheus metrics, if enabled
        :param status_listen: host and port for the status page, if enabled
        :raises ConfigurationInvalid: an address is in use or cannot be bound
        """
        # Bind the local socket first: this fails if another agent is running.
        self._servers['local'] = serve_local(
            self.local_server, agent_socket, limits
        )
        self.join_site(credentials.certificate)
        self._servers['peers'] = serve_peers(
            self.peer_server,
            listen,
            credentials.server,
            timeout,
            limits,
            self.contacts.admission,
        )
        if metrics_listen is not None:
            self._servers['metrics'] = serve_metrics(
                self.monitor.metrics(), metrics_listen, limits
            )
        if status_listen is not None:
            self._servers['page'] = serve_page(
                self.monitor.page(status_listen[0]), status_listen, limits
            )
        self._servers['local'].receive_notifications(
            notification_path(agent_socket),
            self.sync_service.written,
            lambda datagram: (
                self.transfers.traffic.tracker.record_read_report(datagram)
                or self.monitor.count_sql_event(datagram)
            ),
        )
        self._credentials = credentials
        self._expiry = CertificateMonitor(
            self.runtime, credentials, self.peer_table
        )
        self._expiry.task.start()
        self.start_tasks()
        LOG.info(
            'Agent of node %s is listening on %s:%d; peers: %s',
            self.node,
            *listen,
            ', '.join(self.peers) or 'none',
        )

    def join_site(self, certificate: Certificate) -> None:
        """Register this node with its site, and load the stored state that
        must apply before the first request from a peer.

        :raises ConfigurationInvalid: the certificate belongs to another node,
            or another agent runs under the same name
        """
        self.contacts.join(certificate)
        # A node whose disk fails must still start. A task repeats this write.
        with contextlib.suppress(
            errors.BackendUnavailable, errors.StoreUnusable
        ):
            self.sync_service.leader_tasks.announce()
        self.transfers.traffic.pauses.reload()
        self.storage.drain.start()

    def start_tasks(self) -> None:
        """Start all background tasks.

        A simulation calls ``join_site`` and this method instead of ``start``,
        and delivers requests to ``peer_server`` without sockets.
        """
        self.contacts.publisher.mark()
        self.contacts.start()
        self.storage.start()
        self._estimate()  # gossip peers are chosen by distance
        self.sync_service.start()
        self._maintenance_task.start()
        self._pauses_task.start()
        self._probe_task.start()

    def renew_certificates(self) -> None:
        """Reload the TLS certificate, key and CA files without a restart."""
        if self._expiry is not None:
            self._expiry.renew_now()

    def stop(self) -> None:
        """Stop all servers and workers, and close the peer connections."""
        # Stop these first: requests blocked on them would delay server
        # shutdown.
        self.transfers.traffic.stop()
        self._maintenance_task.stop(0)
        self._probe_task.stop(0)
        if self._expiry is not None:
            self._expiry.task.stop(0)
        for serving in self._servers.values():
            serving.stop()
        self.monitor.stop()
        self.sync_service.stop()
        self.storage.stop()
        self.transfers.close()
        self._stop_encoder()
        self.peer_table.close()
        self.contacts.stop()
        self.runtime.stop(0)

    # -- periodic maintenance ---------------------------------------------
    def _estimate(self) -> None:
        self._maintenance_task.attempt(
            'Estimating distances between sites',
            self.sync_service.distances.estimate,
        )

    def _probe_writes(self) -> float:
        had_failed = CHUNK_STORE in self._write_probe.failures()
        delay = self._write_probe.run()
        if had_failed and CHUNK_STORE not in self._write_probe.failures():
            # Their errors would otherwise last until their next attempts.
            self.chunks.maintenance.task.wake()
            self.chunks.controller.retry_now()
        return delay

    def _run_maintenance(self) -> float:
        self._estimate()
        self._maintenance_task.attempt(
            'Periodic maintenance', self._run_maintenance_tasks
        )
        return self._intervals.tombstones

    def _run_maintenance_tasks(self) -> None:
        self.transfers.traffic.pauses.prune()
        self.peer_server.rejections.log_ended()
        self.monitor.catalogue.prune()

    # -- status -----------------------------------------------------------
    @property
    def workers(self) -> list[PeriodicTask]:
        """All background workers of this agent."""
        return [
            *self.sync_service.workers,
            *self.storage.workers,
            *self.contacts.workers,
            self._maintenance_task,
            self._pauses_task,
            self._probe_task,
            *([self._expiry.task] if self._expiry is not None else []),
        ]

    def status(self) -> AgentStatus:
        """Return the agent's status report, as shown by ``glance-geo
        status``.
        """
        credentials, contacts = self._credentials, self.contacts
        sync, storage = self.sync_service, self.storage
        writer, chunks = self.transfers.writer, self.chunks
        catalogue = self.monitor.catalogue
        pulls = storage.local_progress.status()
        store = status.chunk_store_status(self._store)
        agent_status = dataclasses.replace(
            status.metadata_status(self.site, self._records),
            node=self.node,
            release=contacts.publisher.release,
            uptime_seconds=int(
                self.runtime.clock.monotonic() - self._started_at
            ),
            certificate=None if credentials is None else credentials.status(),
            nodes=contacts.node_statuses(),
            workers=[worker.status() for worker in self.workers],
            servers={
                name: serving.state()
                for name, serving in list(self._servers.items())
            },
            rejected_requests=self.peer_server.rejections.state(),
            sites=contacts.peers.sites(),
            trusted_sites=dict(contacts.admission.sites()),
            untrusted_sites=contacts.admission.untrusted,
            peers=[peer.status() for _, peer in sorted(self.syncs.items())],
            stalled_writes=sync.backlog.status(),
            write_errors=self._write_probe.failures(),
            conflicts=len(catalogue.conflicts()),
            invalid_records=catalogue.invalid(),
            tombstones=TombstoneStatus(**dataclasses.asdict(sync.tombstones)),
            index=sync.index.status(),
            location_keys=sync.location_keys.status(),
            sql=dict(self.monitor.sql_events),
            pulls=pulls.counts,
            pulls_failing=pulls.failing,
            prefetches_late=pulls.late_prefetches,
            pulling=pulls.oldest,
            under_replicated=dataclasses.replace(
                storage.monitor.under_replicated.status(),
                unavailable=len(storage.monitor.unavailable()),
            ),
            drain=storage.drain.status(),
            transfers=self.transfers.traffic.state(),
            reads=self.transfers.traffic.tracker.read_state(),
            chunks_sent=self.block_server.sent,
            chunks_received=writer.chunks_received,
            chunks_passed_through=writer.chunks_passed_through,
            store=dataclasses.replace(
                store,
                error=store.error or chunks.collector.error,
                damaged=dict(chunks.inventory.damaged),
                scrub=chunks.scrubber.status(),
            ),
            evicted=EvictionStatus(**dataclasses.asdict(chunks.evictor.stats)),
            trash=storage.trash.status(),
            not_freed=storage.glance.failed_deletions(),
            not_materialized=storage.glance.failed_copies(),
            ipfs=storage.ipfs.status(),
        )
        state = health.readiness(health.find_problems(agent_status))
        return dataclasses.replace(agent_status, health=state.value)
