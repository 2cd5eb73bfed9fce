# SPDX-License-Identifier: Apache-2.0
"""P8: a site keeps its shard of a spread image, even under eviction."""

import contextlib

import pytest
from geolab import uploads

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import Shard, layout_id
from glance_geo.core.records import fields
from glance_geo.core.replicas import eviction, lookup
from glance_geo.core.replicas.model import Replica
from glance_geo.operations import prefetch
from glance_geo.replication.cluster import membership
from glance_geo.replication.placement.drain import ImageHandoff
from glance_geo.replication.replicas import leases
from tests.support.records.stored_records import memory_store
from tests.unit.replication.replicas import test_eviction_interleavings
from tests.unit.replication.replicas import test_shard_interleavings as orders
from tests.unit.replication.replicas.test_eviction_interleavings import (
    IMAGE,
    MANIFEST,
    InlineRuntime,
)

TWO = orders.BEFORE


@pytest.fixture(autouse=True)
def at_once(monkeypatch):
    """Disable the interleaving scheduler."""
    for module in (orders, test_eviction_interleavings):
        monkeypatch.setattr(module, 'step', lambda: None)


def world(*decisions, each=1):
    """Return sites that hold their shards according to the first decision."""
    chunks_by_site = {
        site: set(
            filter(Shard(site, decisions[0], each).has, orders.CHUNKS)
            if site in decisions[0]
            else ()
        )
        for site in orders.SITES
    }
    return orders.World(orders.decided(each, *decisions), chunks_by_site, 1)


def test_p8_shard_that_no_longer_fits_is_not_evicted():
    """The other sites hold only their own shards, so these chunks would be
    lost.
    """
    cluster = world(TWO)
    with pytest.raises(
        errors.ImageDataUnavailable, match='must keep its shard'
    ):
        cluster.nodes['rennes'].evictor.evict(
            eviction.EvictionCandidate(
                eviction.EvictionKind.SURPLUS, IMAGE, MANIFEST
            )
        )
    cluster.check()


def test_p8_draining_site_grants_no_shard_lease():
    cluster = world(TWO)
    cluster.nodes['paris'].store.chunks = set(orders.CHUNKS)
    rennes = cluster.nodes['rennes'].log
    own = memory_store('rennes')
    membership.set_leaving(own, 'rennes', True)
    rennes.states = own.states
    cluster.nodes['paris'].free()
    assert cluster.nodes['paris'].store.chunks == orders.CHUNKS


def test_p8_draining_site_waits_for_leases_on_all_shards():
    """Rennes reported under the previous decision and lacks chunks."""
    cluster = world(TWO, ('rennes', 'nantes'))
    paris, rennes, nantes = cluster.nodes.values()
    for node in cluster.nodes.values():
        node.log.current = 1
    nantes.receive_reports()
    reports = [
        Replica(IMAGE, site, f'{site}/{site}', '', 1, 3, shard_layout='old')
        for site in ('rennes', 'nantes')
    ]
    handoff = ImageHandoff(None, 'paris', paris.log, None, {}, None)
    needs = handoff.hand_off(cluster.image_info, reports, {'rennes', 'nantes'})
    held = leases.DrainLeases(
        leases.LeaseClient(InlineRuntime(), 'paris'), 'paris'
    )
    peers = {
        f'{link.site}/{link.site}': link
        for link in paris.lease_grantors(IMAGE, MANIFEST)
    }
    assert 'site rennes did not grant' in held.acquire(needs, peers)[IMAGE]
    rennes.receive_reports()
    assert held.acquire(needs, peers) == {}
    paris.store.chunks.clear()
    cluster.check()


@pytest.mark.parametrize(
    'asked, is_enough',
    [
        ({}, False),
        ({'geo_replicas': '1'}, True),
        ({'geo_sites': 'paris,rennes'}, True),
        ({'geo_sites': 'paris,rennes,nantes'}, False),
    ],
)
def test_p8_nothing_is_freed_while_chunks_are_under_replicated(
    asked, is_enough
):
    records = memory_store('paris')
    properties = {'geo_policy': 'spread', **asked}
    uploads.record(records, 'paris', IMAGE, MANIFEST, 10, **properties)
    image_info = read_image_info(records.get('image', IMAGE))
    with (
        contextlib.nullcontext()
        if is_enough
        else pytest.raises(
            errors.ImageDataUnavailable, match='at 2 .* no room'
        )
    ):
        eviction.check_replica_count(
            image_info, ReplicaSet(TWO, 'no room', 2, 2, 1)
        )
    eviction.check_replica_count(
        image_info, ReplicaSet(orders.SITES, 'so it is', 2, 0, 2)
    )


@pytest.mark.parametrize('each', [0, 3])
def test_shard_set_with_an_impossible_replica_count_is_ignored(each):
    cluster = world(TWO)
    (records, *_) = orders.decided(each, TWO)
    assert decisions.read_shard_set(records, cluster.image_info) is None


@pytest.mark.parametrize('each', ['2', -1, [1]])
def test_p7_chunk_replica_count_must_be_a_valid_number(each):
    value = {
        **replica_set.to_document(ReplicaSet(TWO, 'so it is')),
        'each': each,
    }
    assert not fields.is_value('placement', replica_set.FIELD, value)


def test_p8_spread_image_survives_a_site_loss_if_others_have_all_shards():
    (records,) = orders.decided(1, orders.AFTER)
    image_info = read_image_info(records.get('image', IMAGE))

    def make_report(site, kept, here=1):
        node = f'{site}/{site}'
        return Replica(
            IMAGE, site, node, MANIFEST.hex(), here, 3, shard_layout=kept
        )

    now, before = layout_id(orders.AFTER, 1), layout_id(TWO, 1)
    paris = make_report('paris', now)
    assert lookup.is_complete(
        records, image_info, [paris, make_report('nantes', now)]
    )
    assert lookup.is_complete(
        records, image_info, [paris, make_report('nantes', None, 3)]
    )
    assert not lookup.is_complete(
        records, image_info, [paris, make_report('nantes', before)]
    )
    assert not lookup.is_complete(records, image_info, [paris])
    # With two replicas of each chunk, one site may be unavailable.
    (records,) = orders.decided(2, orders.SITES)
    now = layout_id(orders.SITES, 2)
    reports = [make_report('paris', now), make_report('nantes', now)]
    assert lookup.is_complete(records, image_info, reports)
    assert not lookup.is_complete(records, image_info, reports[:1])


def test_prefetch_at_a_shard_site_fetches_the_whole_image():
    records = memory_store('paris')
    properties = {'geo_policy': 'spread'}
    uploads.record(records, 'paris', IMAGE, MANIFEST, 10, **properties)
    document = replica_set.to_document(
        ReplicaSet(orders.SITES, 'so it is', 2, 0, 2)
    )
    records.update('placement', IMAGE, lambda _: {replica_set.FIELD: document})
    image_info = read_image_info(records.get('image', IMAGE))
    assert decisions.decide(records, image_info, 'nantes').shard
    prefetch.request_images(
        records,
        [records.get('image', IMAGE)],
        ['nantes'],
        PrefetchRequest(1 << 52),
    )
    decision = decisions.decide(records, image_info, 'nantes')
    assert decision.required and decision.shard is None
    assert decisions.decide(
        records, image_info, 'nantes', include_prefetch=False
    ).shard
    assert decisions.decide(records, image_info, 'rennes').shard
