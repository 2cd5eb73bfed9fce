# SPDX-License-Identifier: Apache-2.0
"""All that monitoring systems and browsers get from one agent."""

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.replica_reports import ReplicaReport
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.sql_events import SQLEvent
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
    """Makes the applications of ``metrics_listen`` and ``status_listen``. It
    starts no thread before one of them, or systemd, needs it.

    :param status: returns the agent's
    :param live: returns what this node has of an image at this moment
    :ivar catalogue: must be shown every record that changes
    """

    def __init__(
        self,
        site: str,
        log: SiteRecords,
        status: Callable[[], dict[str, Any]],
        live: Callable[[str], Iterable[ReplicaReport]],
    ):
        self._site = site
        self._log = log
        self._probe = Probe(status)
        self.catalogue = Catalogue(log)
        self._rows = Rows(log, self.catalogue, live)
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
        """Return the WSGI application of the metrics and ``/healthz``."""
        status = self._probe.status
        return healthz.beside(metrics.application(status, self._site), status)

    def page(self, host: str) -> Any:
        """Return the WSGI application of the page and ``/healthz``. Call it
        once, before records are followed.

        :param host: the name or address at which it listens
        :raises ConfigurationInvalid: a library is missing
        """
        page = StatusPage(self._board, host)
        self.catalogue.lists_images = True
        self._board.worker.start()
        return healthz.beside(page, self._probe.status)

    def notify(self, environment: Mapping[str, str]) -> None:
        """Tell systemd, if it waits for that, that the agent is ready, and
        from now on that it lives. Not repeatable."""
        self._notifier = Notifier(environment, self._probe.responds)
        self._notifier.start()

    def stop(self) -> None:
        if self._notifier is not None:
            self._notifier.stop()
        self._board.worker.stop()
        self._probe.stop()

    def take(self, datagram: bytes) -> bool:
        """Count an ``SQLEvent``; False: this is none. For one thread."""
        if datagram not in _SQL_EVENTS:
            return False
        self._sql[_SQL_EVENTS[datagram]] += 1
        return True

    def status(self) -> dict[str, Any]:
        """Return what ``glance-geo status`` shows of it."""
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
        self._rows.nodes = replica_status.members(self._log, status['sites'])
        zones = decisions.member_zones(self._log.list('site'))
        moving = [*list(status['pulling'])[:PAGE], *self.catalogue.moving()]
        return {
            **overview.of(status, zones),
            'at': self._probe.taken,
            'sites': [
                {'site': site, 'zone': zones.get(site, '')}
                for site in self._rows.nodes
            ],
            'conflicts': self._rows.conflicts(),
            'images': list(dict.fromkeys(moving)),
        }

    def _list(self, view: View) -> dict[str, Any]:
        count, images = self.catalogue.find(view)
        return {'count': count, 'page_size': PAGE, 'images': images}
