# SPDX-License-Identifier: Apache-2.0
"""Stores the count of observed time; see ``core.records.observed_time``."""

import contextlib
import math
import time
from collections.abc import Sequence

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend, Trait
from glance_geo.core.interfaces.records import ObservedClock
from glance_geo.core.records.observed_time import START_US, ObservedTime
from glance_geo.db.records.local_state import (
    ALL_SITES,
    Document,
    LocalStateStore,
)

_NAME = 'observed'


def _parse(document: Document) -> ObservedTime:
    return ObservedTime(
        document.get('count_us', START_US), tuple(document.get('offsets', ()))
    )


def _latest(documents: Sequence[Document]) -> Document:
    return max(documents, key=_parse)


class StoredObservedClock(ObservedClock):
    """Keeps the count in the metadata backend.

    Sites that share a backend share their deletion receipts, and therefore
    also the count.
    """

    def __init__(self, backend: MetadataBackend, site: str):
        is_shared = Trait.REPLICATES in backend.traits
        self._state = LocalStateStore(
            backend, ALL_SITES if is_shared else site
        )
        self._last, self._read_at = ObservedTime(), -math.inf

    def read(self) -> ObservedTime:
        return self._remember(self._state.get(_NAME, _latest))

    def recent(self, seconds: float) -> ObservedTime:
        """Return the count, from a cache that is at most ``seconds`` old.

        An outdated count only delays an expiry, so it is also returned while
        the backend is unavailable.
        """
        if time.monotonic() - self._read_at >= seconds:
            self._read_at = time.monotonic()
            with contextlib.suppress(errors.BackendUnavailable):
                self.read()
        return self._last

    def advance(
        self, from_us: int, elapsed_us: int, wall_us: int
    ) -> ObservedTime:
        def change(document: Document) -> Document:
            present = _parse(document)
            if present.count_us != from_us:
                return document
            return present.advanced(elapsed_us, wall_us)._asdict()

        return self._remember(self._state.change(_NAME, change, unite=_latest))

    def _remember(self, document: Document) -> ObservedTime:
        self._last, self._read_at = _parse(document), time.monotonic()
        return self._last
