# SPDX-License-Identifier: Apache-2.0
"""The real record store, with caching for the simulation.

Hundreds of sites repeat the same queries, so results are cached until the
site's data changes.
"""

from collections.abc import Callable
from typing import Any, TypeVar

from glance_geo.core.records.record import Context, Record
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.records.vectors import Vector
from glance_geo.db.records.record_store import RecordStore
from glance_geo.db.records.replication_log import ReplicationLog
from glance_geo.db.records.stability_rounds import StabilityTracker
from studylib.layers import LayeredBackend

_T = TypeVar('_T')


class SimulatedRecords(RecordStore):
    """A record store that caches queries until its backend changes.

    :ivar received: number of records received from other sites
    """

    backend: LayeredBackend

    def __init__(self, backend: LayeredBackend, site: str):
        self._results: dict[str, tuple[int, Any, Any]] = {}
        self.received = 0
        super().__init__(backend, site)

    def cached(self, name: str, arguments: Any, query: Callable[[], _T]) -> _T:
        """Return the result of a query, which runs only after a change."""
        changes, before, result = self._results.get(name, (-1, None, None))
        if changes != self.backend.changes or before != arguments:
            result = query()
            # The query itself may have changed the backend.
            self._results[name] = self.backend.changes, arguments, result
        return result  # type: ignore[no-any-return]

    def merge(self, incoming: Record) -> bool:
        self.received += 1
        return super().merge(incoming)

    def _create_log(self, fence_dir: str | None) -> ReplicationLog:
        return _CachedLog(self, fence_dir)

    def _create_rounds(self) -> StabilityTracker:
        return _CachedRounds(self, self.replication, self.rollbacks)


class _CachedLog(ReplicationLog):
    _records: SimulatedRecords

    def vector(self) -> Context:
        return Vector(self._records.cached('vector', None, super().vector))

    def writes_after(self, than, limit=1):
        query = super().writes_after
        if limit > 1:
            return query(than, limit)
        return self._records.cached('newer', than, lambda: query(than))


class _CachedRounds(StabilityTracker):
    _records: SimulatedRecords

    def _gap_digests(self) -> dict[str, bytes]:
        return self._records.cached('beyond', None, super()._gap_digests)

    def join_round(
        self, peer_round: Round | None, peer: str = '', begin: bool = False
    ) -> Round | None:
        join = super().join_round
        return self._records.cached(
            'round', (peer_round, begin), lambda: join(peer_round, peer, begin)
        )

    def _members(self) -> list[str]:
        return self._records.cached('members', None, super()._members)
