# SPDX-License-Identifier: Apache-2.0
"""Exports the agent's status as the metrics in ``metric_families``."""

from collections.abc import Callable, Iterator
from typing import Any

from prometheus_client import (
    CollectorRegistry,
    ProcessCollector,
    make_wsgi_app,
)
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    Metric,
)

from glance_geo.core import errors
from glance_geo.core.health import Readiness
from glance_geo.replication.monitoring import metric_families


class StatusCollector:
    """Prometheus collector that converts the agent's status on each scrape.

    :param status: returns the agent's status, or raises GeoError
    :param site: the site label used to report failing health if ``status``
        raises
    """

    def __init__(self, status: Callable[[], dict[str, Any]], site: str = ''):
        self._status = status
        self._site = site

    def collect(self) -> Iterator[Metric]:
        """Yield every metric family with its current samples."""
        try:
            status = self._status()
        except errors.GeoError:
            status = {'site': self._site, 'health': Readiness.FAILING}
        for family in metric_families.ALL:
            kind = (
                CounterMetricFamily if family.is_counter else GaugeMetricFamily
            )
            metric = kind(
                family.full_name, family.text, labels=['site', *family.labels]
            )
            for labels, value in family.samples(status):
                metric.add_metric([status['site'], *labels], value)
            yield metric


def application(status: Callable[[], dict[str, Any]], site: str = '') -> Any:
    """Create the WSGI application that serves the agent's Prometheus metrics.

    :param status: returns the agent's status, or raises GeoError
    :param site: the site label used to report failing health if ``status``
        raises
    """
    registry = CollectorRegistry(auto_describe=False)
    registry.register(StatusCollector(status, site))
    ProcessCollector(namespace='glance_geo', registry=registry)
    return make_wsgi_app(registry)
