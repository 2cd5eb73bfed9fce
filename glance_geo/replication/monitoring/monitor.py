# SPDX-License-Identifier: Apache-2.0
"""Assembles an agent's metrics, health check and status page."""

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.replicas.model import Replica
from glance_geo.core.sql_events import SQLEvent
from glance_geo.core.status import AgentStatus
from glance_geo.replication.monitoring import healthz, metrics, overview
from glance_geo.replication.monitoring.board import Board
from glance_geo.replication.monitoring.catalogue import PAGE, Catalogue, View
from glance_geo.replication.monitoring.page import StatusPage
from glance_geo.replication.monitoring.probe import Probe
from glance_geo.replication.monitoring.rows import Rows
from glance_geo.replication.monitoring.systemd import Notifier
from glance_geo.replication.replicas import replica_status

_SQL_EVENTS = {event.encode(): event.name.lower() for event in SQLEvent}


class Monitor:
    """Provides an agent's metrics endpoint, status page and systemd watchdog.

    No thread is started until one of them is used.

    :param status: returns the agent's status
    :param live: given an image ID, returns the current state and download
        progress of this node's replicas of the image
    :ivar catalogue: in-memory index of images and conflicts for monitoring;
        the caller must pass it every changed metadata record
    """

    def __init__(
        self,
        site: str,
        records: SiteRecords,
        catalogue: Catalogue,
        status: Callable[[], AgentStatus],
        live: Callable[[str], Iterable[Replica]],
    ):
        self._site = site
        self._records = records
        self._probe = Probe(status)
        self.catalogue = catalogue
        self._rows = Rows(records, self.catalogue, live)
        self._board = Board(
            {
                'overview': self._overview,
                'list': self._list,
                'row': self._rows.image,
            }
        )
        self._notifier: Notifier | None = None
        self._sql = dict.fromkeys(_SQL_EVENTS.values(), 0)

    def metrics(self) -> Any:
        """Return the WSGI application for Prometheus metrics and
        ``/healthz``.
        """
        status = self._probe.status
        return healthz.with_healthz(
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
        self.catalogue.lists_images = True
        self._board.worker.start()
        return healthz.with_healthz(page, self._probe.status)

    def notify(self, environment: Mapping[str, str]) -> None:
        """Notify systemd that the agent is ready, and start watchdog
        keep-alives.

        Call this only once. It does nothing if the agent does not run under
        systemd.

        :param environment: the environment variables of the process
        """
        self._notifier = Notifier(environment, self._probe.responds)
        self._notifier.start()

    def stop(self) -> None:
        """Stop the watchdog, status page and status collection threads."""
        if self._notifier is not None:
            self._notifier.stop()
        self._board.worker.stop()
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
        self._sql[_SQL_EVENTS[datagram]] += 1
        return True

    def status(self) -> dict[str, Any]:
        """Return conflicts, invalid records and SQL counters for the agent
        status.
        """
        return {
            'conflicts': len(self.catalogue.conflicts()),
            'invalid_records': self.catalogue.invalid(),
            'sql': dict(self._sql),
        }

    def _overview(self, _: None) -> dict[str, Any]:
        try:
            status = self._probe.status()
        except errors.GeoError as error:
            return {'error': str(error), 'at': time.time()}
        self._rows.nodes = replica_status.members(self._records, status.sites)
        zones = decisions.member_zones(self._records.list('site'))
        transferring = [
            *list(status.pulling)[:PAGE],
            *self.catalogue.transferring(),
        ]
        return {
            **overview.build_overview(status, zones),
            'at': self._probe.collected_at,
            'sites': [
                {'site': site, 'zone': zones.get(site, '')}
                for site in self._rows.nodes
            ],
            'conflicts': self._rows.conflicts(),
            'images': list(dict.fromkeys(transferring)),
        }

    def _list(self, view: View) -> dict[str, Any]:
        count, images = self.catalogue.find(view)
        return {'count': count, 'page_size': PAGE, 'images': images}
