# SPDX-License-Identifier: Apache-2.0
"""Maintenance actions that commands request from the agent over its local
socket.
"""

import dataclasses
from typing import Any

from glance_geo.core import errors, progress_context
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.replication.cluster.liveness import LivenessMonitor
from glance_geo.replication.cluster.site_keys import SiteKeys
from glance_geo.replication.placement.drain import DrainController
from glance_geo.replication.replicas.chunk_backend import ChunkBackend
from glance_geo.replication.replicas.eviction import Evictor
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.sync.index_check import PeriodicIndexCheck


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
