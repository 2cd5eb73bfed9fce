# SPDX-License-Identifier: Apache-2.0
"""Sites that use Glance's SQL database also follow placement decisions."""

from unittest import mock

from glance_geo.core.placement import replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.glance_sql.records import SQLRecords


def test_decisions_are_shown_once_each():
    store = SQLRecords(MemoryBackend(), 'paris', mock.Mock(rows=lambda _: []))

    def decide(*sites):
        record = replica_set.to_document(ReplicaSet(sites, 'near'))
        store.update(
            'placement', 'i', lambda present: {replica_set.FIELD: record}
        )

    decide('paris')
    assert [record.key for record in store.replication.changes({})] == [
        'placement/i'
    ]
    assert not list(store.replication.changes(store.replication.vector()))
    decide('paris', 'rennes')
    assert [
        record.key
        for record in store.replication.changes(store.replication.vector())
    ] == ['placement/i']
