# SPDX-License-Identifier: Apache-2.0
"""Sites whose images are in Glance's SQL database follow decisions, too."""

from unittest import mock

from glance_geo.core.placement import replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.glance_sql import records
from glance_geo.db.glance_sql.records import SQLRecords


def test_decisions_are_shown_once_each(monkeypatch):
    monkeypatch.setattr(records, '_PLACEMENT_POLL_SECONDS', 0.0)
    log = SQLRecords(MemoryBackend(), 'paris', mock.Mock(rows=lambda _: []))

    def decide(*sites):
        found = replica_set.to_document(ReplicaSet(sites, 'near'))
        log.update(
            'placement', 'i', lambda present: {replica_set.FIELD: found}
        )

    decide('paris')
    assert [found.key for found in log.newer({})] == ['placement/i']
    assert not list(log.newer(log.vector()))
    decide('paris', 'rennes')
    assert [found.key for found in log.newer(log.vector())] == ['placement/i']
