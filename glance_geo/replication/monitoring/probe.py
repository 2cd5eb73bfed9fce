# SPDX-License-Identifier: Apache-2.0
"""The agent's status, taken once for all who ask at about the same time."""

import logging
import threading
import time
from collections.abc import Callable
from concurrent import futures
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.replication.rpc.fair_pool import FairThreadPool

_FRESH_SECONDS = 1.0
# Prometheus gives a scrape ten seconds.
_PATIENCE_SECONDS = 8.0
_WORK = 'Taking the status for monitoring'


class Probe:
    """Takes the status in a thread of its own, so that an agent which hangs
    can still say so. Safe for several threads.

    :param patience: seconds that taking it may last
    :param fresh: seconds for which it is not taken again
    :ivar taken: when it was taken last, in seconds since 1970
    """

    def __init__(
        self,
        status: Callable[[], dict[str, Any]],
        patience: float = _PATIENCE_SECONDS,
        fresh: float = _FRESH_SECONDS,
    ):
        self._status = status
        self._patience = patience
        self._fresh = fresh
        self._lane = FairThreadPool('probe', 1)
        self._lock = threading.Lock()
        self._incidents = logs.Incidents(logging.getLogger(__name__))
        self._latest: futures.Future[dict[str, Any]] | None = None
        self._began = self._ended = self.taken = 0.0

    def stop(self) -> None:
        self._lane.stop()

    def status(self) -> dict[str, Any]:
        """Return the status, which others have too: do not change it.

        :raises GeoError: there is none, or not in time; anybody may read why
        """
        latest, patience = self._current()
        try:
            return latest.result(patience)
        except (TimeoutError, futures.CancelledError):
            why = f'the agent gave no status within {self._patience:g} s'
        except errors.BackendUnavailable:
            why = 'the metadata engine does not answer'
        except Exception:
            why = 'the agent can not take its status'
        raise errors.GeoError(f'{why}: see the log of glance-geo-agent')

    def responds(self) -> bool:
        """Say whether the agent answers at all, even if with an error. Waits
        for as long as that takes."""
        try:
            self._current()[0].exception()
        except futures.CancelledError:
            return False
        return True

    def _current(self) -> tuple[futures.Future[dict[str, Any]], float]:
        """Return the attempt that counts now, and the seconds left to it."""
        with self._lock:
            now = time.monotonic()
            if self._latest is None or (
                self._latest.done() and now >= self._ended + self._fresh
            ):
                self._began = now
                self._latest = self._lane.submit('', self._take)
            return self._latest, max(0, self._began + self._patience - now)

    def _take(self) -> dict[str, Any]:
        try:
            found = self._status()
        except Exception as error:
            self._incidents.failed(_WORK, error)
            raise
        finally:
            self._ended = time.monotonic()
        self.taken = time.time()
        self._incidents.succeeded(_WORK)
        return found
