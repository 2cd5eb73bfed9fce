# SPDX-License-Identifier: Apache-2.0
"""Change detection for metadata backends that do not number their writes."""

import time
from collections.abc import Iterator

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend
from glance_geo.db.records import index_terms
from glance_geo.db.records.local_state import wall_ms

_OVERLAP_MS = 60_000
PASS_SECONDS = 300.0
"""Minimum seconds between full scans of the change index."""
# Full scans of a large index are rarer, which bounds the mean rate of queries.
_PASS_SECONDS_PER_QUERY = 120.0
SPREAD_SECONDS = 10.0
"""Seconds between attempts to propagate changes to all backend replicas."""
_SPREAD_MS = 3_600_000
_BATCH = 200
_PAGE = 1000


class ChangeIndexPoller:
    """Finds changed records in a backend that does not number its writes.

    On such a backend (Riak), a single consumer polls an index of the records
    by time of change. The times come from the writers' clocks, so a write can
    appear late: after a network partition, or from a slow clock. Each poll
    therefore rescans the last minute, and the whole index is scanned
    periodically. A change is reported only once.

    The backend serves listings from one replica, which lacks the writes made
    during its downtime until hinted handoff completes. This class therefore
    also triggers read repair for the last hour's changes as soon as all
    replicas are reachable.
    """

    def __init__(self) -> None:
        self._reported: set[int] = set()
        self._next_pass = 0.0
        self._unpropagated: dict[str, None] = {}
        self._next_propagation = 0.0

    def pages(
        self, backend: MetadataBackend, since: int | None
    ) -> Iterator[list[str]]:
        """Yield the keys of changed records in batches.

        :param since: time of the previous poll in milliseconds since 1970, or
            None for the first poll
        """
        now = time.monotonic()
        full_scan = since is None or now >= self._next_pass
        if since is None:
            self._reported = set()
        start = b'%016x' % (
            0 if since is None or full_scan else max(0, since - _OVERLAP_MS)
        )
        recent = b'%016x' % (wall_ms() - _SPREAD_MS)
        present: set[int] = set()
        queries = 0
        while True:
            queries += 1
            page = backend.scan(index_terms.CHANGED, start, None, False, _PAGE)
            positions = {hash(position): position for position in page}
            present |= positions.keys()
            fresh = positions.keys() - self._reported
            if fresh:
                keys = sorted({positions[position][1] for position in fresh})
                for first in range(0, len(keys), _BATCH):
                    yield keys[first : first + _BATCH]
                self._unpropagated |= {
                    positions[position][1]: None
                    for position in fresh
                    if positions[position][0] >= recent
                    # Replica reports are numerous, and only advisory.
                    and not positions[position][1].startswith('holding/')
                }
                # The consumer has processed the batch by now.
                self._reported |= fresh
            if len(page) < _PAGE:
                break
            start = page[-1][0]
        if full_scan:
            self._reported = present
            self._next_pass = now + max(
                PASS_SECONDS, queries * _PASS_SECONDS_PER_QUERY
            )
        self._propagate(backend)

    def _propagate(self, backend: MetadataBackend) -> None:
        if time.monotonic() < self._next_propagation:
            return
        try:
            self._unpropagated = dict.fromkeys(
                backend.propagate(list(self._unpropagated))
            )
        except errors.BackendUnavailable:
            pass  # retried after SPREAD_SECONDS
        self._next_propagation = time.monotonic() + SPREAD_SECONDS
