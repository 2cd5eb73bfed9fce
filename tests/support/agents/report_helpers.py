# SPDX-License-Identifier: Apache-2.0
"""Helpers for replica reports."""

from glance_geo.core.records import vectors
from glance_geo.replication.cluster.record_cache import RecordCache
from glance_geo.replication.monitoring.catalogue import Catalogue
from glance_geo.replication.replicas.index_pages import ReportCompactor
from glance_geo.replication.replicas.watcher import ImageWatcher
from glance_geo.replication.runtime.clock import SystemClock


def compact_reports(records, node):
    """Compact a node's replica reports into pages, as agents do weekly."""
    compactor = ReportCompactor(SystemClock(), records, node)
    compactor._round = 0
    for _ in range(2):
        upto = vectors.without_seals(records.replication.vector())
        for record in list(records.replication.newer({})):
            if record.kind == 'holding':
                list(compactor.process_record(record))
        compactor.compact(upto)


def watch(runtime, records, *controllers, indexes=()):
    """Return a watcher for some controllers, which writes no index pages."""
    compactor = ReportCompactor(runtime.clock, records, '')
    return ImageWatcher(
        runtime,
        records,
        controllers,
        compactor,
        [Catalogue(records), *indexes],
        RecordCache(runtime.clock, records, records.site),
    )
