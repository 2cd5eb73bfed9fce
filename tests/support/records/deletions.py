# SPDX-License-Identifier: Apache-2.0
"""Sites that delete records, synchronize, and collect tombstones."""

import itertools

from glance_geo.core.images.image_info import report_id
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import image_fields
from glance_geo.db import api
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.sync import gc
from tests.support.records import audits
from tests.support.records.callers import ADMIN
from tests.support.records.convergence import restored
from tests.support.records.markers import ID
from tests.support.records.stored_records import memory_store
from tests.support.records.sync import Peer, pull

SITES = ('paris', 'rennes', 'nantes')


URL = 'memory://'


class SyncedStores:
    """The record stores of three sites, which a test syncs by hand."""

    def __init__(self):
        self.stores = {name: memory_store(name) for name in SITES}
        for name, store in self.stores.items():
            store.update('site', name, lambda present: {'site': {}})
        self.meet()

    def __getitem__(self, name):
        return self.stores[name]

    def api(self, name):
        return api.DataAPI(self.stores[name], api.NoAgent())

    def meet(self):
        for _ in range(2):
            for to, source in itertools.permutations(self.stores.values(), 2):
                pull(to, source)

    def forget(self):
        self.meet()
        for to, source in itertools.permutations(self.stores.values(), 2):
            gc.exchange_round(to, Peer(source))
        stats = gc.TombstoneStats()
        for store in self.stores.values():
            gc.collect_tombstones(store, SITES, stats)
            assert not stats.waiting
        return stats.collected

    def compare(self):
        for _ in range(2):
            for to, source in itertools.permutations(self.stores.values(), 2):
                audits.audit(to, Peer(source))
            self.meet()

    def restore_backup(self, name, backup):
        backend = restored(self.stores[name].backend, backup)
        self.stores[name] = RecordStore(backend, name)

    def check_equal(self):
        states = [
            {record.key: record for record in store.everything()}
            for store in self.stores.values()
        ]
        assert states[0] == states[1] == states[2]

    def live(self, kind):
        return {
            record.id
            for store in self.stores.values()
            for record in store.list(kind)
            if not store.gc.is_deleted_or_expired(record)
        }


def _image(calls):
    calls.image_create(
        ADMIN,
        {
            'id': ID,
            'name': 'x',
            'status': 'queued',
            'owner': 'p',
            'properties': {'colour': 'red'},
            'visibility': 'shared',
            'locations': [
                {
                    'url': 'http://images.example/x',
                    'metadata': {},
                    'status': 'active',
                }
            ],
        },
    )
    calls.image_member_create(ADMIN, {'image_id': ID, 'member': 'q'})
    calls.image_tag_create(ADMIN, ID, 'blue')


def _namespace(calls):
    calls.metadef_namespace_create(
        ADMIN, {'namespace': 'N', 'owner': 'p', 'visibility': 'public'}
    )
    calls.metadef_tag_create(ADMIN, 'N', {'name': 'u'})
    calls.metadef_resource_type_association_create(
        ADMIN, 'N', {'name': 'OS::Nova::Flavor'}
    )


def _task(calls):
    calls.task_create(
        ADMIN,
        {'id': ID, 'type': 'import', 'owner': 'p', 'status': 'processing'},
    )


def _resource_type(calls):
    calls.metadef_resource_type_create(
        ADMIN, {'name': 'T', 'protected': False}
    )


def report_replica(store, here):
    store.update(
        'holding',
        report_id(ID, 'paris/paris'),
        lambda present: {
            'holding': {
                'image': ID,
                'site': 'paris',
                'node': 'paris/paris',
                'manifest': 'a' * 64,
                'here': here,
                'total': here,
                'stored': here,
            }
        },
    )


def _image_with_replica(calls):
    _image(calls)
    report_replica(calls.records, 3)


def _delete_image_with_replica(calls):
    calls.image_destroy(ADMIN, ID)
    report_replica(calls.records, 0)


def decide(store, *sites):
    document = (
        replica_set.to_document(ReplicaSet(sites, 'near')) if sites else None
    )
    store.update(
        'placement', ID, lambda present: {replica_set.FIELD: document}
    )


def _decision(calls):
    _image(calls)
    decide(calls.records, 'paris')


def _delete_image_decided(calls):
    calls.image_destroy(ADMIN, ID)
    decide(calls.records)


#: description -> (record kind, function that creates, function that deletes)
DELETED = {
    'an image': (
        'image',
        _image,
        lambda calls: calls.image_destroy(ADMIN, ID),
    ),
    'a namespace': (
        'namespace',
        _namespace,
        lambda calls: calls.metadef_namespace_delete(ADMIN, 'N'),
    ),
    'a task': ('task', _task, lambda calls: calls.task_delete(ADMIN, ID)),
    'a task that ended': (
        'task',
        _task,
        lambda calls: calls.task_update(
            ADMIN,
            ID,
            {'status': 'success', 'expires_at': (image_fields.from_us(1))},
        ),
    ),
    'a resource type': (
        'resource_type',
        _resource_type,
        lambda calls: calls.metadef_resource_type_delete(ADMIN, 'T'),
    ),
    'a holding': (
        'holding',
        _image_with_replica,
        lambda calls: report_replica(calls.records, 0),
    ),
    'a holding and its image': (
        'holding',
        _image_with_replica,
        _delete_image_with_replica,
    ),
    'a decision': (
        'placement',
        _decision,
        lambda calls: decide(calls.records),
    ),
    'a decision and its image': (
        'placement',
        _decision,
        _delete_image_decided,
    ),
}
