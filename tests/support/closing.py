# SPDX-License-Identifier: Apache-2.0
"""Sites in memory whose incarnations end, and are closed."""

import copy

from glance_geo.core.records import vectors
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership
from glance_geo.replication.sync import stability_rounds
from tests.property.sync import Peer, pull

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
    made = {name: RecordStore(MemoryBackend(), name) for name in names}
    for store in made.values():
        announce(store)
    meet(made)
    return made


def retires(store, site):
    return bool(membership.retired(store.get('site', site)))


def bring(made, to, source):
    """Pull, unless one of them knows that the other was retired."""
    if not (retires(made[to], source) or retires(made[source], to)):
        pull(made[to], made[source])


def meet(made, rounds=2):
    for _ in range(rounds):
        for to in made:
            for source in made:
                if to != source:
                    bring(made, to, source)
                    gossip(made, to, source)


def gossip(made, to, source):
    if not (retires(made[to], source) or retires(made[source], to)):
        stability_rounds.exchange(made[to], Peer(made[source]))


def leak(made, to, source, key):
    """Bring one record alone, as an audit or a torn pull does."""
    for record in made[source].states([key]):
        made[to].merge(record)


def snapshot(store):
    return copy.deepcopy(
        {
            name: value
            for name, value in vars(store.backend).items()
            if name != '_lock'
        }
    )


def put_back(made, site, kept):
    """As a restore that only peers can notice."""
    vars(made[site].backend).update(copy.deepcopy(kept))
    made[site] = RecordStore(made[site].backend, site)


def still_sent(made):
    """Return what goes over the links though nothing is new."""
    return [
        (source, to, found.key)
        for to in made
        for source in made
        if to != source
        and not retires(made[to], source)
        and not retires(made[source], to)
        for found in made[source].newer(made[to].vector())
    ]


def is_closed(store, name):
    return vectors.is_sealed(store.vector().get(name, 0))


def check_closed(made):
    """Whoever closed an incarnation has all of it that any member has."""
    members = {
        name: store
        for name, store in made.items()
        if not any(retires(each, name) for each in made.values())
    }
    for site, store in members.items():
        for name in filter(
            lambda name: is_closed(store, name), store.vector()
        ):
            assert name not in {
                each.incarnation for each in members.values()
            }, (site, name)
            for other in members.values():
                for record in other.everything():
                    here = store.seen_at(record.key).get(name, 0)
                    assert here >= record.seen.get(name, 0), (
                        site,
                        other.site,
                        record.key,
                        name,
                    )
