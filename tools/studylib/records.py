# SPDX-License-Identifier: Apache-2.0
"""The real record store, with caching for the simulation.

Hundreds of sites repeat the same queries, so results are cached until the
site's data changes.
"""

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from glance_geo.core.records.record import Context, Record
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.records.vectors import Vector
from glance_geo.db.records.record_store import RecordStore
from studylib.layers import LayeredBackend

_T = TypeVar('_T')


class SimulatedRecords(RecordStore):
    """A record store that caches queries until its backend changes.

    :ivar came: number of records received from other sites
    """

    backend: LayeredBackend

    def __init__(self, engine: LayeredBackend, site: str):
        self._found: dict[str, tuple[int, Any, Any]] = {}
        self.came = 0
        super().__init__(engine, site)

    def _once(self, name: str, arguments: Any, find: Callable[[], _T]) -> _T:
        changes, before, result = self._found.get(name, (-1, None, None))
        if changes != self.backend.changes or before != arguments:
            result = find()
            # The query itself may have changed the backend.
            self._found[name] = self.backend.changes, arguments, result
        return result  # type: ignore[no-any-return]

    def merge(self, incoming: Record) -> bool:
        self.came += 1
        return super().merge(incoming)

    def vector(self) -> Context:
        return Vector(self._once('vector', None, super().vector))

    def _incarnations_newer_than(self, than: Mapping[str, int]) -> list[str]:
        find = super()._incarnations_newer_than
        return self._once('newer', than, lambda: find(than))

    def _gap_digests(self) -> dict[str, bytes]:
        return self._once('beyond', None, super()._gap_digests)

    def join_round(
        self, peer_round: Round | None, peer: str = '', begin: bool = False
    ) -> Round | None:
        meet = super().join_round
        return self._once(
            'round', (peer_round, begin), lambda: meet(peer_round, peer, begin)
        )

    def _members(self) -> list[str]:
        return self._once('members', None, super()._members)
