# SPDX-License-Identifier: Apache-2.0
"""What a command may have the agent of its node do, by the local socket."""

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
from glance_geo.replication.sync.index_check import IndexWatch


class Actions:
    """Does at once what the agent otherwise does now and then. Each may be
    repeated, and answers when it is done."""

    def __init__(
        self,
        site: str,
        log: SiteRecords,
        syncs: PeerSyncs,
        index: IndexWatch,
        location_keys: SiteKeys,
        chunks: ChunkBackend,
        evictor: Evictor,
        swarm: IPFSBackend,
        departure: DrainController,
        reach: LivenessMonitor,
    ):
        self._site = site
        self._log = log
        self._syncs = syncs
        self._index = index
        self._location_keys = location_keys
        self._chunks = chunks
        self._evictor = evictor
        self._swarm = swarm
        self._departure = departure
        self._reach = reach
        self._steps: dict[str, progress_context.Step] = {}
        self._actions = {
            '/headway': self._headway,
            '/sync': self._sync,
            '/audit': self._audit,
            '/collect': self._collect,
            '/pins': self._tidy_pins,
            '/room': self._make_room,
            '/compact': self._compact,
            '/reach': self._look,
            '/drain': self._drain,
            '/drained': self._drained,
            '/stay': self._stay,
            '/leave': self._leave,
        }

    def act(self, path: str) -> dict[str, Any]:
        """Do what a path names; return what came of it.

        :raises PeerMisbehaved: there is no such call
        """
        if path not in self._actions:
            raise errors.PeerMisbehaved(f'no call {path}')
        try:
            with progress_context.watch(
                lambda at: self._steps.update({path: at})
            ):
                return self._actions[path]()
        finally:
            self._steps.pop(path, None)

    def _headway(self) -> dict[str, Any]:
        return dict(self._steps)

    def _sync(self) -> dict[str, Any]:
        self._location_keys.announce()
        self._syncs.pull_soon()
        return {}

    def _audit(self) -> dict[str, Any]:
        return {self._site: self._audit_index(), **self._syncs.audit()}

    def _audit_index(self) -> dict[str, Any]:
        try:
            done = self._index.check()
        except errors.GeoError as error:
            return {'error': str(error)}
        return {
            'compared': done.entries,
            'merged': len(done.missing_entries),
            'dropped': len(done.orphans),
            'unreadable': len(self._log.unreadable),
        }

    def _collect(self) -> dict[str, Any]:
        return {
            **dataclasses.asdict(self._chunks.maintenance.collect()),
            'kept': dict(self._evictor.retained),
        }

    def _tidy_pins(self) -> dict[str, Any]:
        self._swarm.reconcile()
        return {}

    def _make_room(self) -> dict[str, Any]:
        return {'made': self._chunks.maintenance.make_room()}

    def _look(self) -> dict[str, Any]:
        return {
            site: found._asdict() for site, found in self._reach.look().items()
        }

    def _drain(self) -> dict[str, Any]:
        self._departure.begin()
        return {}

    def _drained(self) -> dict[str, Any]:
        return {
            'drain': self._departure.status(),
            'draining': self._departure.is_draining,
        }

    def _stay(self) -> dict[str, Any]:
        self._departure.cancel()
        return {}

    def _leave(self) -> dict[str, Any]:
        return {'released_by': self._departure.leave()}

    def _compact(self) -> dict[str, Any]:
        return dataclasses.asdict(self._chunks.maintenance.compact(0.0))
