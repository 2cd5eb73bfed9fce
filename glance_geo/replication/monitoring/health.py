# SPDX-License-Identifier: Apache-2.0
"""Reports the agent's health to load balancers and to systemd.

The status is collected by a task of its own, so that a hung agent can still
report that it is failing.
"""

import dataclasses
import logging
import os
import socket
import threading
from collections.abc import Callable, Mapping
from typing import Any

import webob
import webob.dec

from glance_geo import logs
from glance_geo.core import errors, health
from glance_geo.core.health import Readiness
from glance_geo.core.status import AgentStatus
from glance_geo.core.user_messages import shorten
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)

_FRESH_SECONDS = 1.0
# Prometheus' default scrape timeout is ten seconds.
_TIMEOUT_SECONDS = 8.0
_WORK = 'Collecting the agent status for monitoring'
_REASONS = 20
_REASON_LENGTH = 300
_SEND_SECONDS = 5.0
_PINGS_PER_PERIOD = 4


@dataclasses.dataclass
class _Collection:
    """One attempt to collect the status, which all waiting requests share.

    :ivar deadline: monotonic time of the timeout; None until it is requested
    :ivar ended: monotonic time at which the attempt ended
    :ivar failure: the reason to report if there is no status
    """

    failure: str
    done: threading.Event = dataclasses.field(default_factory=threading.Event)
    deadline: float | None = None
    ended: float | None = None
    status: AgentStatus | None = None


class StatusProbe:
    """Collects the agent's status once for all concurrent requests.

    A result is reused for one second. Thread-safe.

    :param status: collects the status
    :param timeout: maximum wait for the status, in seconds
    :ivar collected_at: Unix time of the last successful collection
    """

    def __init__(
        self,
        runtime: Runtime,
        status: Callable[[], AgentStatus],
        timeout: float = _TIMEOUT_SECONDS,
    ):
        self.collected_at = 0.0
        self._clock = runtime.clock
        self._status = status
        self._timeout = timeout
        self._incidents = logs.Incidents(LOG, self._clock.monotonic)
        self._task = runtime.task('status probe', self._collect)
        self._latest = self._next = self._new_collection()

    def stop(self) -> None:
        """Stop collecting, and release the callers that wait for a status."""
        self._task.stop(0)
        self._next.done.set()

    def status(self) -> AgentStatus:
        """Return the agent's status.

        :raises GeoError: collecting the status failed or timed out; the
            message is safe to show to unauthenticated clients
        """
        collection = self._request()
        remaining = (collection.deadline or 0.0) - self._clock.monotonic()
        self._clock.wait(collection.done, max(0.0, remaining))
        if collection.status is None:
            raise errors.GeoError(
                f'{collection.failure}: see the log of glance-geo-agent'
            )
        return collection.status

    def responds(self) -> bool:
        """Check that the agent is not hung, by waiting for its status.

        There is no timeout, so the call blocks for as long as the agent hangs.

        :returns: True once the status collection ends, even with an error;
            False if the probe was stopped
        """
        collection = self._request()
        self._clock.wait(collection.done, None)
        return collection.ended is not None

    def _new_collection(self) -> _Collection:
        return _Collection(
            f'the agent gave no status within {self._timeout:g} s'
        )

    def _request(self) -> _Collection:
        """Return a fresh collection, or the one that will end next."""
        now, latest = self._clock.monotonic(), self._latest
        if latest.ended is not None and now < latest.ended + _FRESH_SECONDS:
            return latest
        collection = self._next
        if collection.deadline is None:
            collection.deadline = now + self._timeout
            self._task.wake()
            self._task.start()
        return collection

    def _collect(self) -> None:
        collection = self._next
        try:
            collection.status = self._status()
        except Exception as error:
            collection.failure = (
                'the metadata backend is not responding'
                if isinstance(error, errors.BackendUnavailable)
                else 'the agent cannot collect its status'
            )
            self._incidents.failed(_WORK, error)
        else:
            self.collected_at = self._clock.time()
            self._incidents.succeeded(_WORK)
        collection.ended = self._clock.monotonic()
        self._latest, self._next = collection, self._new_collection()
        collection.done.set()
        if self._task.stopping:
            self._next.done.set()


def with_healthz(application: Any, status: Callable[[], AgentStatus]) -> Any:
    """Wrap a WSGI application so that it also serves ``/healthz``.

    The endpoint returns HTTP 503 if the agent is failing, otherwise 200.

    :param status: returns the agent's status, or raises GeoError
    """

    @webob.dec.wsgify
    def both(request: webob.Request) -> Any:
        if request.environ['PATH_INFO'] != '/healthz':
            return application
        state, reasons = _evaluate(status)
        return webob.Response(
            status=503 if state is Readiness.FAILING else 200,
            json={'status': state, 'reasons': reasons},
            cache_control='no-store',
        )

    return both


def _evaluate(
    status: Callable[[], AgentStatus],
) -> tuple[Readiness, list[str]]:
    try:
        problems = health.find_problems(status())
    except errors.GeoError as error:
        return Readiness.FAILING, [str(error)]
    reasons = [
        shorten(problem.text, _REASON_LENGTH)
        for problem in problems[:_REASONS]
    ]
    if len(problems) > _REASONS:
        reasons.append(f'and {len(problems) - _REASONS} more')
    return health.readiness(problems), reasons


class SystemdNotifier:
    """Sends systemd watchdog keep-alives for as long as the agent responds.

    The protocol is described in sd_notify(3).

    An agent that responds but is unhealthy keeps running: a restart fixes
    neither a full disk nor a broken link, and it interrupts transfers.

    :param environment: the environment variables that systemd has set
    """

    def __init__(
        self,
        runtime: Runtime,
        environment: Mapping[str, str],
        probe: StatusProbe,
    ):
        address = environment.get('NOTIFY_SOCKET', '')
        self._address = f'\0{address[1:]}' if address[:1] == '@' else address
        self._period = _period(environment)
        self._probe = probe
        self._is_announced = False
        self._task = runtime.task('systemd notifier', self._notify)

    def start(self) -> None:
        """Report readiness and start the keep-alives. No effect without
        systemd.
        """
        if self._address:
            self._task.start()

    def stop(self) -> None:
        """Stop sending keep-alives, without waiting for a running one."""
        self._task.stop(0)

    def _notify(self) -> float | None:
        if not self._is_announced:
            self._send(b'READY=1')
            self._is_announced = True
        if not self._period:
            return None
        if self._probe.responds():
            self._send(b'WATCHDOG=1')
        return self._period / _PINGS_PER_PERIOD

    def _send(self, message: bytes) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.settimeout(_SEND_SECONDS)
            sender.sendto(message, self._address)


def _period(environment: Mapping[str, str]) -> float:
    """Return the watchdog timeout in seconds, or 0 if the watchdog is off."""
    pid, text = str(os.getpid()), environment.get('WATCHDOG_USEC', '')
    if environment.get('WATCHDOG_PID', pid) != pid or not text.isdecimal():
        return 0.0
    return int(text) / 1e6
