# SPDX-License-Identifier: Apache-2.0
"""Tracks the state of a node's unfinished image downloads.

The state appears in the agent status and in the replica reports that other
sites receive.
"""

import dataclasses
import threading
import time
from collections.abc import Callable

from glance_geo.core.replicas.model import PullStatus, ReplicaState
from glance_geo.core.user_messages import shorten

NextTry = Callable[[str], tuple[float, float] | None]
"""Returns (seconds until an image's next retry, backoff delay in seconds), or
None if no retry is scheduled.
"""


# Limits memory use: an error may name hundreds of sites and affect 100,000
# images.
_ERROR_MAXIMUM = 300


@dataclasses.dataclass(slots=True)
class PullAttempt:
    """The state of one unfinished image download.

    :ivar since: when the current state began, in microseconds since the Unix
        epoch
    :ivar error: the last error message, truncated to 300 characters
    :ivar brief: a short form of the error, for replica reports
    :ivar fill: for an optional download of the rest of a partially read image,
        the value of the ``geo_fill`` setting that triggered it; otherwise None
    """

    state: ReplicaState
    since: int
    error: str | None = None
    brief: str | None = None
    fill: str | None = None


def _now() -> int:
    return time.time_ns() // 1000


class PullAttempts:
    """Tracks the image downloads that have started but not finished.

    Thread-safe.

    :param next_try: looks up an image's next retry in the download queue
    """

    def __init__(self, next_try: NextTry):
        self._next_try = next_try
        self._lock = threading.Lock()
        self._open: dict[str, PullAttempt] = {}

    def begin(
        self,
        image: str,
        state: ReplicaState = ReplicaState.PULLING,
        fill: str | None = None,
    ) -> None:
        """Record that the download of an image has started or is queued.

        A download that failed before stays in its failed state until data
        arrives.

        :param state: initial state, if the image is not tracked yet
        :param fill: for an optional download of the rest of a partially read
            image, the value of the ``geo_fill`` setting that triggered it
        """
        with self._lock:
            attempt = self._open.setdefault(image, PullAttempt(state, _now()))
            attempt.fill = fill

    def record_progress(self, image: str) -> None:
        """Set a tracked image's state to pulling, because data for it
        arrived.
        """
        with self._lock:
            attempt = self._open.get(image)
            if (
                attempt is not None
                and attempt.state is not ReplicaState.PULLING
            ):
                attempt.state, attempt.since = ReplicaState.PULLING, _now()

    def fail(self, image: str, state: ReplicaState, error: Exception) -> None:
        """Record the error and new state of a download that will be
        retried.
        """
        with self._lock:
            attempt = self._open.setdefault(image, PullAttempt(state, _now()))
            if attempt.state is not state:
                attempt.state, attempt.since = state, _now()
            text = str(error) or type(error).__name__
            attempt.error = shorten(text, _ERROR_MAXIMUM)
            attempt.brief = shorten(getattr(error, 'plain', None) or text)

    def has_failed(self, image: str) -> bool:
        """Return True if the image's download is in the failed state."""
        with self._lock:
            attempt = self._open.get(image)
            return attempt is not None and attempt.state is ReplicaState.FAILED

    def is_retrying(self, image: str) -> bool:
        """Return True if a failed download is being retried at this moment.

        Its next retry time is unknown until the attempt ends.
        """
        return self.has_failed(image) and self._next_try(image) is None

    def end(self, image: str) -> None:
        """Stop tracking an image that is complete or no longer required."""
        with self._lock:
            self._open.pop(image, None)

    def states(self) -> dict[str, PullAttempt]:
        """Return a snapshot of image ID -> state of its unfinished
        download.
        """
        with self._lock:
            return {
                image: dataclasses.replace(attempt)
                for image, attempt in self._open.items()
            }

    def report_fields(self, image: str) -> PullStatus | None:
        """Describe an image's unfinished download for a replica report.

        :returns: None if the image has no unfinished download
        """
        with self._lock:
            attempt = self._open.get(image)
            if attempt is None:
                return None
            pull = PullStatus(
                attempt.state, attempt.since, attempt.brief, fill=attempt.fill
            )
        retry = self._next_try(image)
        if retry is None:
            return pull
        return dataclasses.replace(
            pull,
            next_attempt=_now() + int(retry[0] * 1_000_000),
            retry_seconds=max(1, round(retry[1])),
        )
