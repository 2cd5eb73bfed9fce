# SPDX-License-Identifier: Apache-2.0
"""P8: what a site keeps of an image that is spread stays, whoever asks."""

import contextlib

import pytest
from geolab import uploads

from glance_geo.core import decisions, errors, replicas
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import Shard, layout_id
from glance_geo.core.records import fields
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import prefetch
from glance_geo.replication.cluster import membership
from glance_geo.replication.placement.handoff import ImageHandoff
from glance_geo.replication.replicas import shards
from glance_geo.store.chunks.references import COPY, Reference
from tests.unit import test_shares_in_every_order as orders
from tests.unit.test_evictions_in_every_order import IMAGE, MANIFEST

TWO = orders.BEFORE


@pytest.fixture(autouse=True)
def at_once(monkeypatch):
    """Nothing waits for others to go on."""
    monkeypatch.setattr(orders, 'step', lambda: None)


def world(*decisions, each=1):
    """Return sites that have their shares by the first of some decisions."""
    its = {
        site: set(
            filter(Shard(site, decisions[0], each).has, orders.CHUNKS)
            if site in decisions[0]
            else ()
        )
        for site in orders.SITES
    }
    return orders.World(orders.decided(each, *decisions), its, 1)


def test_p8_a_share_that_does_not_fit_any_more_is_not_evicted():
    """The others keep their shares, and have nothing of this one."""
    found = world(TWO)
    with pytest.raises(errors.ImageDataUnavailable, match='keeps its share'):
        found.nodes['rennes'].evictor.evict(Reference(IMAGE, MANIFEST, COPY))
    found.check()


def test_p8_who_is_about_to_leave_promises_no_share():
    found = world(TWO)
    found.nodes['paris'].store.chunks = set(orders.CHUNKS)
    rennes = found.nodes['rennes'].log
    own, usual = RecordStore(MemoryBackend(), 'rennes'), rennes.get
    membership.set_leaving(own, 'rennes', True)
    rennes.get = lambda kind, id: own.get(kind, id) or usual(kind, id)
    found.nodes['paris'].free()
    assert found.nodes['paris'].store.chunks == orders.CHUNKS


def test_p8_a_site_leaves_only_when_others_promise_all_parts():
    """What rennes told is of the decision before, and it lacks some."""
    found = world(TWO, ('rennes', 'nantes'))
    paris, rennes, nantes = found.nodes.values()
    for node in found.nodes.values():
        node.log.detect_rollback = 1
    nantes.hear()
    told = [
        {'site': site, 'here': 1, 'total': 3, 'kept': True}
        for site in ('rennes', 'nantes')
    ]
    heirs = ImageHandoff(
        'paris', paris.log, None, {}, None, paris.evictor.shards.acquire_leases
    )
    members = {'rennes', 'nantes'}
    with pytest.raises(errors.ImageDataUnavailable, match='site rennes'):
        heirs.hand_off(found.bits, told, members)
    rennes.hear()
    assert heirs.hand_off(found.bits, told, members) == []
    paris.store.chunks.clear()
    found.check()


@pytest.mark.parametrize(
    'asked, is_enough',
    [
        ({}, False),
        ({'geo_replicas': '1'}, True),
        ({'geo_sites': 'paris,rennes'}, True),
        ({'geo_sites': 'paris,rennes,nantes'}, False),
    ],
)
def test_p8_nothing_goes_while_fewer_keep_each_part_than_asked(
    asked, is_enough
):
    log = RecordStore(MemoryBackend(), 'paris')
    its = {'geo_policy': 'spread', **asked}
    uploads.record(log, 'paris', IMAGE, MANIFEST, 10, **its)
    bits = read_image_info(log.get('image', IMAGE))
    with (
        contextlib.nullcontext()
        if is_enough
        else pytest.raises(
            errors.ImageDataUnavailable, match='at 2 .* no room'
        )
    ):
        shards.check_replica_count(bits, ReplicaSet(TWO, 'no room', 2, 2, 1))
    shards.check_replica_count(
        bits, ReplicaSet(orders.SITES, 'so it is', 2, 0, 2)
    )


@pytest.mark.parametrize('each', [0, 3])
def test_no_image_is_spread_over_fewer_sites_than_keep_each_part(each):
    found = world(TWO)
    (log, *_) = orders.decided(each, TWO)
    assert shards.read_shard_set(log, found.bits) is None


@pytest.mark.parametrize('each', ['2', -1, [1]])
def test_p7_a_decision_says_in_numbers_how_many_keep_each_part(each):
    value = {
        **replica_set.to_document(ReplicaSet(TWO, 'so it is')),
        'each': each,
    }
    assert not fields.is_value('placement', replica_set.FIELD, value)


def test_p8_a_spread_image_is_lost_with_a_site_only_if_others_lack_parts():
    (log,) = orders.decided(1, orders.AFTER)
    bits = read_image_info(log.get('image', IMAGE))

    def told(site, kept, here=1):
        its = {'site': site, 'manifest': MANIFEST.hex(), 'kept': kept}
        return {**its, 'here': here, 'total': 3}

    now, before = layout_id(orders.AFTER, 1), layout_id(TWO, 1)
    paris = told('paris', now)
    assert replicas.has_enough_shards(log, bits, [paris, told('nantes', now)])
    assert replicas.has_enough_shards(
        log, bits, [paris, told('nantes', None, 3)]
    )
    assert not replicas.has_enough_shards(
        log, bits, [paris, told('nantes', before)]
    )
    assert not replicas.has_enough_shards(log, bits, [paris])
    # One more site keeps each part than can be away.
    (log,) = orders.decided(2, orders.SITES)
    now = layout_id(orders.SITES, 2)
    held = [told('paris', now), told('nantes', now)]
    assert replicas.has_enough_shards(log, bits, held)
    assert not replicas.has_enough_shards(log, bits, held[:1])


def test_who_keeps_a_share_gets_all_of_it_where_that_is_asked_for():
    log = RecordStore(MemoryBackend(), 'paris')
    its = {'geo_policy': 'spread'}
    uploads.record(log, 'paris', IMAGE, MANIFEST, 10, **its)
    found = replica_set.to_document(
        ReplicaSet(orders.SITES, 'so it is', 2, 0, 2)
    )
    log.update('placement', IMAGE, lambda _: {replica_set.FIELD: found})
    bits = read_image_info(log.get('image', IMAGE))
    assert decisions.decide(log, bits, 'nantes').shard
    prefetch.request_images(
        log, [log.get('image', IMAGE)], ['nantes'], PrefetchRequest(1 << 52)
    )
    its = decisions.decide(log, bits, 'nantes')
    assert its.required and its.shard is None
    assert decisions.decide(log, bits, 'nantes', include_prefetch=False).shard
    assert decisions.decide(log, bits, 'rennes').shard
