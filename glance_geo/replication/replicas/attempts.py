# SPDX-License-Identifier: Apache-2.0
"""How a node fares with the images that placement wants there: what its status
shows, and its holdings tell other sites."""

import dataclasses
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core.images.progress import State
from glance_geo.core.images.replica_reports import shorten

NextTry = Callable[[str], tuple[float, float] | None]
"""Returns in how many seconds an image is tried again, and the pause between
its tries; None: it does not wait for that."""


# A cause may name hundreds of sites, and be that of 100,000 images.
_ERROR_MAXIMUM = 300


@dataclasses.dataclass(slots=True)
class Attempt:
    """How it goes with one image.

    :ivar since: when its state began, in microseconds since 1970
    :ivar error: why it failed last, as the log has it, if that is not long
    :ivar brief: the same in few words
    :ivar fill: see ``core.images.replica_reports``
    """

    state: State
    since: int
    error: str | None = None
    brief: str | None = None
    fill: str | None = None


def _now() -> int:
    return time.time_ns() // 1000


class Attempts:
    """What was begun, and is not done. Safe for several threads.

    :param next_try: of the queue that tries
    """

    def __init__(self, next_try: NextTry):
        self._next_try = next_try
        self._lock = threading.Lock()
        self._open: dict[str, Attempt] = {}

    def begin(
        self, image: str, state: State = State.PULLING, fill: str | None = None
    ) -> None:
        """An image is tried, or its turn is to come. What failed before counts
        as failing until something comes of it."""
        with self._lock:
            found = self._open.setdefault(image, Attempt(state, _now()))
            found.fill = fill

    def came(self, image: str) -> None:
        """Something came of an image."""
        with self._lock:
            found = self._open.get(image)
            if found is not None and found.state is not State.PULLING:
                found.state, found.since = State.PULLING, _now()

    def fail(self, image: str, state: State, error: Exception) -> None:
        """An image did not come, and will be tried again."""
        with self._lock:
            found = self._open.setdefault(image, Attempt(state, _now()))
            if found.state is not state:
                found.state, found.since = state, _now()
            text = str(error) or type(error).__name__
            found.error = shorten(text, _ERROR_MAXIMUM)
            found.brief = shorten(getattr(error, 'plain', None) or text)

    def has_failed(self, image: str) -> bool:
        with self._lock:
            found = self._open.get(image)
            return found is not None and found.state is State.FAILED

    def is_being_tried(self, image: str) -> bool:
        """Say whether it is not known yet when an image that failed is tried
        again: it is being tried."""
        return self.has_failed(image) and self._next_try(image) is None

    def end(self, image: str) -> None:
        """An image is whole, or not wanted any more."""
        with self._lock:
            self._open.pop(image, None)

    def states(self) -> dict[str, Attempt]:
        """Return image -> how it goes."""
        with self._lock:
            return {
                image: dataclasses.replace(found)
                for image, found in self._open.items()
            }

    def pull(self, image: str) -> Mapping[str, Any] | None:
        """Return what a holding says of it; None if nothing was begun."""
        with self._lock:
            found = self._open.get(image)
            if found is None:
                return None
            told: dict[str, Any] = {
                'state': str(found.state),
                'since': found.since,
            }
            if found.brief is not None:
                told['error'] = found.brief
            if found.fill is not None:
                told['fill'] = found.fill
        again = self._next_try(image)
        if again is not None:
            told['next'] = _now() + int(again[0] * 1_000_000)
            told['pause'] = max(1, round(again[1]))
        return told
