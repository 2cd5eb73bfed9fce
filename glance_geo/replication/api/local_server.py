# SPDX-License-Identifier: Apache-2.0
"""The server for glance-api and commands on this node, and its handlers for
maintenance calls.
"""

import contextlib
import dataclasses
import logging
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec
import webob
import webob.dec

from glance_geo import logs
from glance_geo.core import errors, progress_context
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.interfaces.sources import ChunkSource
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.cluster.liveness import LivenessMonitor
from glance_geo.replication.cluster.site_record import SiteKeys
from glance_geo.replication.placement.drain import DrainController
from glance_geo.replication.replicas.chunk_backend import ChunkBackend
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend
from glance_geo.replication.rpc import framing, local_messages, messages
from glance_geo.replication.rpc.local_client import ERROR_HEADER
from glance_geo.replication.rpc.local_messages import (
    AuditOutcome,
    DrainState,
    FetchRequest,
    FetchResponse,
    FreedSpace,
    LeaveResponse,
    LocalEndpoint,
    NamedValues,
    SiteProbe,
)
from glance_geo.replication.rpc.messages import Empty
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.sync.index_check import PeriodicIndexCheck

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

_ACTIVITIES = {
    local_messages.FETCH.path: 'Downloading the data',
    local_messages.STALL.path: 'Checking the sources',
    local_messages.WIDEN_PLACEMENT.path: 'Changing the placement',
    local_messages.CLAIM_HOME.path: 'Becoming the home site',
    local_messages.SEEDED.path: 'Registering the replica',
}


def _activity_name(path: str, image: str) -> str:
    """Return the name under which a request from glance-api is logged."""
    return f'{_ACTIVITIES.get(path, "Reading the status")} of image {image}'


class LocalServer:
    """The agent's WSGI application for requests from the local glance-api and
    commands.

    :param endpoints: the route table. The server adds the route that reports
        the progress of maintenance calls.
    """

    def __init__(self, endpoints: Iterable[LocalEndpoint]):
        self._steps: dict[str, progress_context.Step] = {}
        progress = local_messages.COMMAND_PROGRESS.bind(
            lambda request: dict(self._steps)
        )
        self._endpoints = {
            endpoint.route.path: endpoint
            for endpoint in (*endpoints, progress)
        }

    @webob.dec.wsgify
    def __call__(self, request: webob.Request) -> webob.Response:
        try:
            document = framing.unpack(request.body)
            return webob.Response(
                framing.pack(self._dispatch(request.path_info, document)),
                charset=None,
                content_type='application/octet-stream',
            )
        except errors.GeoError as error:
            response = webob.Response(
                framing.pack([str(error), error.plain]),
                status=409,
                charset=None,
                content_type='application/octet-stream',
            )
            response.headers[ERROR_HEADER] = type(error).__name__
            return response

    def _dispatch(self, path: str, document: object) -> Any:
        """Check a request, run its handler, and return the encodable result.

        :raises PeerMisbehaved: the path is unknown, or the request malformed
        """
        if path not in self._endpoints:
            raise errors.PeerMisbehaved(f'unknown request path {path}')
        route, handler = self._endpoints[path]
        request = messages.convert(document, route.request, 'the request')
        # Log only image requests: commands show errors themselves.
        if image := getattr(request, 'image', None):
            context = _logged(_activity_name(path, image))
        else:
            context = self._reporting_progress(path)
        with context:
            return local_messages.to_wire(handler(request))

    @contextlib.contextmanager
    def _reporting_progress(self, path: str) -> Iterator[None]:
        try:
            with progress_context.watch(
                lambda step: self._steps.update({path: step})
            ):
                yield
        finally:
            self._steps.pop(path, None)


@contextlib.contextmanager
def _logged(activity: str) -> Iterator[None]:
    try:
        yield
    except errors.GeoError as error:
        INCIDENTS.failed(activity, error)
        raise
    INCIDENTS.succeeded(activity)


def fetch(source: ChunkSource, request: FetchRequest) -> FetchResponse:
    """Handle glance-api's request for the chunks that a read lacks."""
    chunks = source.ensure(
        request.image,
        request.manifest,
        request.names,
        request.kept,
        Priority.from_wire(request.purpose),
        request.reading,
    )
    return FetchResponse(dict(chunks))


class LocalActions:
    """Runs agent maintenance on demand, such as sync, garbage collection or
    drain.
    """

    def __init__(
        self,
        site: str,
        records: SiteRecords,
        syncs: PeerSyncs,
        index: PeriodicIndexCheck,
        location_keys: SiteKeys,
        chunks: ChunkBackend,
        evictor: Evictor,
        ipfs: IPFSBackend,
        drain: DrainController,
        prober: LivenessMonitor,
    ):
        self._site = site
        self._records = records
        self._syncs = syncs
        self._index = index
        self._location_keys = location_keys
        self._chunks = chunks
        self._evictor = evictor
        self._ipfs = ipfs
        self._drain_controller = drain
        self._prober = prober

    def endpoints(self) -> list[LocalEndpoint]:
        """Return the rows for the server's route table."""
        return [
            local_messages.SYNC.bind(self._sync),
            local_messages.AUDIT.bind(self._audit),
            local_messages.COLLECT.bind(self._collect_garbage),
            local_messages.COLLECT_PINS.bind(self._collect_pins),
            local_messages.FREE_SPACE.bind(self._free_space),
            local_messages.COMPACT.bind(self._compact),
            local_messages.PROBE.bind(self._probe_sites),
            local_messages.DRAIN.bind(self._drain),
            local_messages.DRAIN_STATE.bind(self._drain_status),
            local_messages.CANCEL_DRAIN.bind(self._cancel_drain),
            local_messages.LEAVE.bind(self._leave),
        ]

    def _sync(self, request: Empty) -> Empty:
        self._location_keys.announce()
        self._syncs.pull_soon()
        return Empty()

    def _audit(self, request: Empty) -> dict[str, AuditOutcome]:
        local = self._audit_index()
        peers = msgspec.convert(self._syncs.audit(), dict[str, AuditOutcome])
        return {self._site: local, **peers}

    def _audit_index(self) -> AuditOutcome:
        try:
            result = self._index.check()
        except errors.GeoError as error:
            return AuditOutcome(error=str(error))
        return AuditOutcome(
            compared=result.entries,
            merged=len(result.missing_entries),
            dropped=len(result.orphans),
            unreadable=len(self._records.unreadable),
        )

    def _collect_garbage(self, request: Empty) -> NamedValues:
        return {
            **dataclasses.asdict(self._chunks.maintenance.collect()),
            'kept': dict(self._evictor.retained),
        }

    def _collect_pins(self, request: Empty) -> Empty:
        self._ipfs.reconcile()
        return Empty()

    def _free_space(self, request: local_messages.SpaceRequest) -> FreedSpace:
        return FreedSpace(
            self._chunks.maintenance.free_space(request.is_replica)
        )

    def _probe_sites(self, request: Empty) -> dict[str, SiteProbe]:
        return {
            site: SiteProbe(result.state.value, result.reached_by)
            for site, result in self._prober.refresh().items()
        }

    def _drain(self, request: Empty) -> Empty:
        self._drain_controller.begin()
        return Empty()

    def _drain_status(self, request: Empty) -> DrainState:
        progress = self._drain_controller.status()
        return DrainState(self._drain_controller.is_draining, progress)

    def _cancel_drain(self, request: Empty) -> Empty:
        self._drain_controller.cancel()
        return Empty()

    def _leave(self, request: Empty) -> LeaveResponse:
        return LeaveResponse(self._drain_controller.leave())

    def _compact(self, request: Empty) -> NamedValues:
        return dataclasses.asdict(self._chunks.maintenance.compact(0.0))
