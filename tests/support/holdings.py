# SPDX-License-Identifier: Apache-2.0
"""What nodes hold of an image."""

from glance_geo.core.records import vectors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.replicas.report_compaction import ReportCompactor


def holdings_at(site, of):
    return [
        resolved_values(r)['holding']['here']
        for r in site.records.list('holding')
        if resolved_values(r)['holding']['site'] == of
    ]


def gather(records, node):
    """Put all that a node told of single images into pages, as its agent does
    each week."""
    gatherer = ReportCompactor(records, node)
    gatherer._round = 0
    for _ in range(2):
        upto = vectors.without_seals(records.vector())
        for record in list(records.newer({})):
            if record.kind == 'holding':
                list(gatherer.process_record(record))
        gatherer.compact(upto)
