# SPDX-License-Identifier: Apache-2.0
"""Assembles an agent's metrics, health check and status page."""

from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.sql_events import SQLEvent
from glance_geo.core.status import AgentStatus
from glance_geo.replication.monitoring import health, metrics
from glance_geo.replication.monitoring.catalogue import Catalogue
from glance_geo.replication.monitoring.page import Board, StatusPage
from glance_geo.replication.monitoring.page_model import (
    LocalReports,
    PageModel,
)
from glance_geo.replication.runtime.runtime import Runtime

_SQL_EVENTS = {event.encode(): event.name.lower() for event in SQLEvent}


class Monitor:
    """Provides an agent's metrics endpoint, status page and systemd watchdog.

    No task is started until one of them is used.

    :param catalogue: the index to which the record watcher passes every
        changed record
    :param status: returns the agent's status
    :ivar sql_events: the number of each kind of SQL problem, by name
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        records: SiteRecords,
        catalogue: Catalogue,
        status: Callable[[], AgentStatus],
        local_reports: LocalReports,
    ):
        self.catalogue = catalogue
        self._runtime = runtime
        self._site = site
        self._probe = health.StatusProbe(runtime, status)
        self._board = Board(
            runtime,
            PageModel(runtime, records, catalogue, self._probe, local_reports),
        )
        self._notifier: health.SystemdNotifier | None = None
        self.sql_events = dict.fromkeys(_SQL_EVENTS.values(), 0)

    def metrics(self) -> Any:
        """Return the WSGI application for Prometheus metrics and
        ``/healthz``.
        """
        status = self._probe.status
        return health.with_healthz(
            metrics.application(status, self._site), status
        )

    def page(self, host: str) -> Any:
        """Start the status page and return its WSGI application, with
        ``/healthz``.

        Call this once, before the first record is passed to ``catalogue``.

        :param host: the host name or address on which the server listens
        :raises ConfigurationInvalid: the XStatic-D3 package is missing
        """
        page = StatusPage(self._board, host)
        self.catalogue.include_images()
        self._board.start()
        return health.with_healthz(page, self._probe.status)

    def notify(self, environment: Mapping[str, str]) -> None:
        """Notify systemd that the agent is ready, and start watchdog
        keep-alives.

        Call this only once. It does nothing if the agent does not run under
        systemd.

        :param environment: the environment variables of the process
        """
        self._notifier = health.SystemdNotifier(
            self._runtime, environment, self._probe
        )
        self._notifier.start()

    def stop(self) -> None:
        """Stop the watchdog, status page and status collection tasks."""
        if self._notifier is not None:
            self._notifier.stop()
        self._board.stop()
        self._probe.stop()

    def count_sql_event(self, datagram: bytes) -> bool:
        """Count a reported database problem for the agent's metrics.

        Local processes report SQL problems, such as a retried transaction, by
        sending a datagram to the agent. Not thread-safe.

        :param datagram: a received datagram, which may be an ``SQLEvent``
            value
        :returns: False if the datagram does not report an SQL problem
        """
        if datagram not in _SQL_EVENTS:
            return False
        self.sql_events[_SQL_EVENTS[datagram]] += 1
        return True
