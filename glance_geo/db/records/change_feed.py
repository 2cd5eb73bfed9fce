# SPDX-License-Identifier: Apache-2.0
"""Following changes on an engine that does not number its writes."""

import time
from collections.abc import Iterator

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend
from glance_geo.db.records import index_terms
from glance_geo.db.records.local_state import wall_ms

_OVERLAP_MS = 60_000
PASS_SECONDS = 300.0
"""Between looks at all that there is."""
SPREAD_SECONDS = 10.0
"""Between attempts to bring what changed to all copies."""
_SPREAD_MS = 3_600_000
_BATCH = 200


class Followed:
    """What the one follower of a store was shown.

    The index of changes goes by the writers' clocks. A write may come to it
    late: made while nodes were cut off and handed off after, or by a clock
    that is behind. So the last minute is looked at each time, and all of it
    now and then; what was shown is not shown again.

    Lists are answered from one copy, which lacks what was written while it was
    away until the product has handed that off. So what changed within the last
    hour is spread by us as well, as soon as all copies are in reach.
    """

    def __init__(self) -> None:
        self._shown: set[int] = set()
        self._next_pass = 0.0
        self._unspread: dict[str, None] = {}
        self._next_spread = 0.0

    def pages(
        self, engine: MetadataBackend, since: int | None
    ) -> Iterator[list[str]]:
        """Yield keys of changed records, some at a time.

        :param since: when the follower looked last, in ms since 1970; None:
            never
        """
        now = time.monotonic()
        whole = since is None or now >= self._next_pass
        if since is None:
            self._shown = set()
        start = b'%016x' % (
            0 if since is None or whole else max(0, since - _OVERLAP_MS)
        )
        recent = b'%016x' % (wall_ms() - _SPREAD_MS)
        present: set[int] = set()
        while True:
            page = engine.scan(index_terms.CHANGED, start, None, False, _BATCH)
            places = {hash(place): place for place in page}
            present |= places.keys()
            fresh = places.keys() - self._shown
            if fresh:
                yield sorted({places[place][1] for place in fresh})
                self._unspread |= {
                    places[place][1]: None
                    for place in fresh
                    if places[place][0] >= recent
                }
                # By now the follower has dealt with them.
                self._shown |= fresh
            if len(page) < _BATCH:
                break
            start = page[-1][0]
        if whole:
            self._shown = present
            self._next_pass = now + PASS_SECONDS
        self._spread(engine)

    def _spread(self, engine: MetadataBackend) -> None:
        if time.monotonic() < self._next_spread:
            return
        try:
            self._unspread = dict.fromkeys(
                engine.propagate(list(self._unspread))
            )
        except errors.BackendUnavailable:
            pass  # there is another attempt
        self._next_spread = time.monotonic() + SPREAD_SECONDS
