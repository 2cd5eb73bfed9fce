# SPDX-License-Identifier: Apache-2.0
"""Maintenance actions that commands request from the agent over its local
socket.
"""

import dataclasses
import logging
from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

import webob
import webob.dec

from glance_geo import logs
from glance_geo.core import errors, progress_context
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.interfaces.sources import ChunkSource, ReadPosition
from glance_geo.core.status import AgentStatus, to_document
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.cluster.liveness import LivenessMonitor
from glance_geo.replication.cluster.site_keys import SiteKeys
from glance_geo.replication.placement.drain import DrainController
from glance_geo.replication.replicas.chunk_backend import ChunkBackend
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.local_client import ERROR_HEADER
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.sync.index_check import PeriodicIndexCheck

INCIDENTS = logs.Incidents(logging.getLogger(__name__))


def _activity_name(path: str, image: str) -> str:
    """Return the name under which a request from glance-api is logged."""
    return f'{path.strip("/").capitalize()} for glance-api, image {image}'


class LocalServer:
    """The agent's WSGI application for requests from the local glance-api and
    commands.

    :param source: downloads the chunks that a read is missing
    :param claim: makes this site the home site of an image, given its ID
    :param status: returns the agent's status report
    :param act: handles every path that has no other handler
    :param handlers: additional request handlers, by path
    """

    def __init__(
        self,
        source: ChunkSource,
        claim: Callable[[str], None],
        status: Callable[[], AgentStatus],
        act: Callable[[str], dict[str, Any]],
        handlers: Mapping[
            str, Callable[[dict[str, Any]], dict[str, Any]]
        ] = MappingProxyType({}),
    ):
        self._source = source
        self._claim = claim
        self._status = status
        self._act = act
        self._handlers = handlers

    @webob.dec.wsgify
    def __call__(self, request: webob.Request) -> webob.Response:
        try:
            message = framing.unpack(request.body)
            result = self._dispatch(request.path_info, message)
            if image := message.get('image'):
                INCIDENTS.succeeded(_activity_name(request.path_info, image))
            return webob.Response(
                framing.pack(result),
                charset=None,
                content_type='application/octet-stream',
            )
        except errors.GeoError as error:
            # Log only image requests: commands show errors themselves.
            if image := message.get('image'):
                INCIDENTS.failed(
                    _activity_name(request.path_info, image), error
                )
            response = webob.Response(
                framing.pack([str(error), error.plain]),
                status=409,
                charset=None,
                content_type='application/octet-stream',
            )
            response.headers[ERROR_HEADER] = type(error).__name__
            return response

    def _dispatch(self, path: str, message: dict[str, Any]) -> Any:
        if path == '/fetch':
            reading = message.get('reading')
            return {
                'chunks': dict(
                    self._source.ensure(
                        message['image'],
                        message['manifest'],
                        message['names'],
                        message.get('kept', True),
                        Priority.from_wire(message.get('purpose')),
                        reading and ReadPosition(*reading),
                    )
                )
            }
        if path == '/claim':
            self._claim(message['image'])
            return {}
        if path == '/status':
            return to_document(self._status())
        if path in self._handlers:
            return self._handlers[path](message)
        return self._act(path)


class LocalActions:
    """Runs agent maintenance on demand, such as sync, garbage collection or
    drain.

    Each action is idempotent, and is selected by its request path.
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
        self._steps: dict[str, progress_context.Step] = {}
        self._actions = {
            '/command-progress': self._progress,
            '/sync': self._sync,
            '/audit': self._audit,
            '/collect': self._collect_garbage,
            '/pins': self._collect_pins,
            '/room': self._free_space,
            '/compact': self._compact,
            '/reach': self._probe_sites,
            '/drain': self._drain,
            '/drained': self._drain_status,
            '/stay': self._cancel_drain,
            '/leave': self._leave,
        }

    def act(self, path: str) -> dict[str, Any]:
        """Run the action for a request path, such as ``/audit``, and return
        its result.

        :raises PeerMisbehaved: no action has this path
        """
        if path not in self._actions:
            raise errors.PeerMisbehaved(f'unknown request path {path}')
        try:
            with progress_context.watch(
                lambda step: self._steps.update({path: step})
            ):
                return self._actions[path]()
        finally:
            self._steps.pop(path, None)

    def _progress(self) -> dict[str, Any]:
        return dict(self._steps)

    def _sync(self) -> dict[str, Any]:
        self._location_keys.announce()
        self._syncs.pull_soon()
        return {}

    def _audit(self) -> dict[str, Any]:
        return {self._site: self._audit_index(), **self._syncs.audit()}

    def _audit_index(self) -> dict[str, Any]:
        try:
            result = self._index.check()
        except errors.GeoError as error:
            return {'error': str(error)}
        return {
            'compared': result.entries,
            'merged': len(result.missing_entries),
            'dropped': len(result.orphans),
            'unreadable': len(self._records.unreadable),
        }

    def _collect_garbage(self) -> dict[str, Any]:
        return {
            **dataclasses.asdict(self._chunks.maintenance.collect()),
            'kept': dict(self._evictor.retained),
        }

    def _collect_pins(self) -> dict[str, Any]:
        self._ipfs.reconcile()
        return {}

    def _free_space(self) -> dict[str, Any]:
        return {'made': self._chunks.maintenance.free_space()}

    def _probe_sites(self) -> dict[str, Any]:
        return {
            site: result._asdict()
            for site, result in self._prober.refresh().items()
        }

    def _drain(self) -> dict[str, Any]:
        self._drain_controller.begin()
        return {}

    def _drain_status(self) -> dict[str, Any]:
        return {
            'drain': self._drain_controller.status(),
            'draining': self._drain_controller.is_draining,
        }

    def _cancel_drain(self) -> dict[str, Any]:
        self._drain_controller.cancel()
        return {}

    def _leave(self) -> dict[str, Any]:
        return {'released_by': self._drain_controller.leave()}

    def _compact(self) -> dict[str, Any]:
        return dataclasses.asdict(self._chunks.maintenance.compact(0.0))
