# SPDX-License-Identifier: Apache-2.0
"""Collects the agent's status once for all concurrent monitoring requests."""

import logging
import threading
import time
from collections.abc import Callable
from concurrent import futures

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.status import AgentStatus
from glance_geo.replication.rpc.fair_pool import FairThreadPool

_FRESH_SECONDS = 1.0
# Prometheus' default scrape timeout is ten seconds.
_TIMEOUT_SECONDS = 8.0
_WORK = 'Collecting the agent status for monitoring'


class Probe:
    """Collects and caches the agent's status in a separate thread.

    A hung agent can therefore still report that it is failing. Thread-safe.

    :param status: collects the status
    :param timeout: maximum wait for the status, in seconds
    :param max_age: seconds for which a result is reused
    :ivar collected_at: Unix time of the last successful collection
    """

    def __init__(
        self,
        status: Callable[[], AgentStatus],
        timeout: float = _TIMEOUT_SECONDS,
        max_age: float = _FRESH_SECONDS,
    ):
        self._status = status
        self._timeout = timeout
        self._max_age = max_age
        self._pool = FairThreadPool('probe', 1)
        self._lock = threading.Lock()
        self._incidents = logs.Incidents(logging.getLogger(__name__))
        self._latest: futures.Future[AgentStatus] | None = None
        self._started = self._ended = self.collected_at = 0.0

    def stop(self) -> None:
        """Stop the thread that collects the status."""
        self._pool.stop()

    def status(self) -> AgentStatus:
        """Return the agent's status. The result is shared: do not modify it.

        :raises GeoError: collecting the status failed or timed out; the
            message is safe to show to unauthenticated clients
        """
        latest, timeout = self._current()
        try:
            return latest.result(timeout)
        except (TimeoutError, futures.CancelledError):
            reason = f'the agent gave no status within {self._timeout:g} s'
        except errors.BackendUnavailable:
            reason = 'the metadata backend is not responding'
        except Exception:
            reason = 'the agent cannot collect its status'
        raise errors.GeoError(f'{reason}: see the log of glance-geo-agent')

    def responds(self) -> bool:
        """Check that the agent is not hung, by waiting for its status.

        There is no timeout, so the call blocks for as long as the agent hangs.

        :returns: True once the status collection ends, even with an error;
            False if it was cancelled
        """
        try:
            self._current()[0].exception()
        except futures.CancelledError:
            return False
        return True

    def _current(self) -> tuple[futures.Future[AgentStatus], float]:
        """Return the current collection and the seconds left until its
        timeout.
        """
        with self._lock:
            now = time.monotonic()
            if self._latest is None or (
                self._latest.done() and now >= self._ended + self._max_age
            ):
                self._started = now
                self._latest = self._pool.submit('', self._collect)
            return self._latest, max(0, self._started + self._timeout - now)

    def _collect(self) -> AgentStatus:
        try:
            status = self._status()
        except Exception as error:
            self._incidents.failed(_WORK, error)
            raise
        finally:
            self._ended = time.monotonic()
        self.collected_at = time.time()
        self._incidents.succeeded(_WORK)
        return status
