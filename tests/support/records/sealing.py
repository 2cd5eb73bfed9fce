# SPDX-License-Identifier: Apache-2.0
"""In-memory sites whose incarnations end and are sealed."""

import copy
import itertools

from glance_geo.core.records import vectors
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership
from glance_geo.replication.sync import gc
from tests.support.records import convergence
from tests.support.records.stored_records import memory_store
from tests.support.records.sync import Peer, pull

SITES = ('paris', 'rennes', 'nantes', 'lyon')


def write(store, id, name='x'):
    return store.update('image', id, lambda present: {'name': name})


def announce(store):
    store.update(
        'site',
        store.site,
        lambda present: None if present else {'site': {'name': store.site}},
    )


def sites(*names):
    stores = {name: memory_store(name) for name in names}
    for store in stores.values():
        announce(store)
    sync_stores(stores)
    return stores


def retires(store, site):
    return bool(membership.retired(store.get('site', site)))


def pull_unless_retired(stores, to, source):
    """Pull, unless either site knows that the other is retired."""
    if not (retires(stores[to], source) or retires(stores[source], to)):
        pull(stores[to], stores[source])


def sync_stores(stores, rounds=2):
    for _ in range(rounds):
        for to, source in itertools.permutations(stores, 2):
            pull_unless_retired(stores, to, source)
            gossip(stores, to, source)


def gossip(stores, to, source):
    if not (retires(stores[to], source) or retires(stores[source], to)):
        gc.exchange_round(stores[to], Peer(stores[source]))


def leak(stores, to, source, key):
    """Transfer a single record, as an audit or an interrupted pull does."""
    for record in stores[source].states([key]):
        stores[to].merge(record)


def snapshot(store):
    return convergence.snapshot(store.backend)


def restore_snapshot(stores, site, backup):
    """Restore a snapshot in a way that only peers can detect."""
    vars(stores[site].backend).update(copy.deepcopy(backup))
    stores[site] = RecordStore(stores[site].backend, site)


def pending_transfers(stores):
    """Return the records that pulls between sites would still transfer."""
    return [
        (source, to, record.key)
        for to, source in itertools.permutations(stores, 2)
        if not retires(stores[to], source) and not retires(stores[source], to)
        for record in stores[source].replication.newer(
            stores[to].replication.vector()
        )
    ]


def is_sealed(store, incarnation):
    return vectors.is_sealed(store.replication.vector().get(incarnation, 0))


def check_sealed(stores):
    """Assert that a site that sealed an incarnation has all its writes."""
    members = {
        name: store
        for name, store in stores.items()
        if not any(retires(member, name) for member in stores.values())
    }
    for site, store in members.items():
        for name in filter(
            lambda name: is_sealed(store, name), store.replication.vector()
        ):
            assert name not in {
                member.replication.incarnation for member in members.values()
            }, (site, name)
            for other in members.values():
                for record in other.everything():
                    local_seen = store.seen_at(record.key).get(name, 0)
                    assert local_seen >= record.seen.get(name, 0), (
                        site,
                        other.site,
                        record.key,
                        name,
                    )
