# SPDX-License-Identifier: Apache-2.0
"""P8: the last replicas of an image are never evicted, even if two nodes try
concurrently.

Only replicas that placement does not require are evicted, least recently used
first.
"""

import threading

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.store.chunks import gc
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    data_of,
    has_complete_replica,
    read,
    wait,
)
from tests.support.lease_requests import grant_lease
from tests.support.placement_sites import chosen
from tests.support.report_helpers import reported_chunk_counts

authority = agents.authority  # a fixture
sites = agents.sites  # a fixture


def fetched(sites, **properties):
    """Create an image at paris, with cached replicas at rennes and nantes."""
    paris, rennes, nantes = sites
    manifest = paris.create(data_of(1_500_000), **properties)
    for site in (rennes, nantes):
        wait(lambda s=site: s.records.get('image', IMAGE))
        read(site, manifest)
        site.agent.transfers.fetcher.close_idle_sessions(force=True)
        assert has_complete_replica(site, manifest)
    return manifest


def evict(site):
    (replica,) = site.agent.chunks.evictor.evictable()
    return site.agent.chunks.evictor.evict(replica)


def test_p8_a_replica_is_evicted_under_a_durable_lease(sites):
    paris, rennes, nantes = sites
    manifest = fetched(sites)
    wait(
        lambda: (
            reported_chunk_counts(rennes, 'paris')
            and reported_chunk_counts(paris, 'rennes')
        )
    )
    assert evict(rennes) > 1_000_000
    rennes.agent.chunks.collector.collect()
    assert rennes.store.index.totals()[0] == 0
    assert not rennes.store.pack_files()
    leases = paris.store.refs.leases() + nantes.store.refs.leases()
    assert [(image, name, node) for image, name, node, _ in leases] == [
        (IMAGE, manifest, 'rennes')
    ]
    wait(lambda: reported_chunk_counts(paris, 'rennes') == [0])
    assert read(rennes, manifest) == data_of(1_500_000)


def test_p8_the_home_never_evicts(sites):
    paris = sites[0]
    fetched(sites)
    assert paris.agent.chunks.evictor.evictable() == []


def test_p8_a_required_replica_is_not_evicted(sites):
    fetched(sites, geo_policy='everywhere')
    for site in sites:
        assert site.agent.chunks.evictor.evictable() == []


def test_p8_a_disconnected_site_evicts_nothing(sites):
    paris, rennes, nantes = sites
    manifest = fetched(sites)
    for site in (paris, nantes):
        site.serving.stop()
        site.serving = None
    with pytest.raises(errors.ImageDataUnavailable, match='granted a lease'):
        evict(rennes)
    assert has_complete_replica(rennes, manifest)


def test_p8_eviction_needs_a_lease_for_each_required_replica(sites):
    paris = sites[0]
    fetched(sites, geo_policy='replicas', geo_replicas='2')
    wait(lambda: chosen(paris))
    others = sites[1:]
    for site in others:
        wait(lambda s=site: chosen(s) == chosen(paris))
    required, surplus = sorted(
        others, key=lambda site: site.name not in chosen(paris).sites
    )
    required.serving.stop()
    with pytest.raises(
        errors.ImageDataUnavailable,
        match='2 other sites .* only paris granted a lease',
    ):
        evict(surplus)
    required.serve(required.port)
    assert evict(surplus) > 1_000_000


def test_surplus_replicas_are_evicted_before_cached_ones(sites):
    rennes = sites[1]
    ids = [f'{number}{IMAGE[1:]}' for number in range(3)]
    for image, policy, days in zip(
        ids, ('on-demand', 'replicas', 'replicas'), (3, 2, 0), strict=True
    ):
        uploads.record(
            rennes.records, 'paris', image, bytes(32), 9, geo_policy=policy
        )
        rennes.store.add_replica(image, bytes(32), '')
        with rennes.store.index.transaction() as connection:
            connection.execute(
                'UPDATE refs SET used = used - ? WHERE image = ?',
                (days * 86_400 + 9, image),
            )
    candidates = rennes.agent.chunks.evictor.evictable()
    # A surplus replica that was read recently is evicted last.
    assert [replica.image for replica in candidates] == [
        ids[1],
        ids[0],
        ids[2],
    ]


def test_p8_concurrent_evictions_do_not_rely_on_each_other(sites):
    """The home is down, and both remaining sites try to evict their
    replica.
    """
    paris, rennes, nantes = sites
    manifest = fetched(sites)
    paris.serving.stop()
    paris.serving = None
    for _ in range(20):
        start, evicted = threading.Barrier(2), []

        def attempt(site, start=start, evicted=evicted):
            start.wait()
            try:
                evict(site)
                evicted.append(site)
            except errors.ImageDataUnavailable:
                pass

        threads = [
            threading.Thread(target=attempt, args=(site,))
            for site in (rennes, nantes)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        remaining = [
            site
            for site in (rennes, nantes)
            if site.store.find_image_id({IMAGE}, manifest)
        ]
        assert remaining, 'both copies went'
        for site in evicted:
            # The other site is now bound by the lease that it granted.
            (other,) = remaining
            with pytest.raises(errors.ImageDataUnavailable):
                evict(other)
            read(site, manifest)
            site.agent.transfers.fetcher.close_idle_sessions(force=True)


def test_p8_a_partial_replica_grants_no_lease(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(data_of(9_000_000))
    for site in (rennes, nantes):
        wait(lambda s=site: s.records.get('image', IMAGE))
    read(rennes, manifest)
    read(nantes, manifest, start=0, length=4096)
    assert not has_complete_replica(nantes, manifest)
    assert 'no complete replica' in grant_lease(
        nantes.agent, 'rennes', IMAGE, manifest
    )


def test_p8_no_lease_is_granted_on_chunks_that_gc_is_about_to_remove(
    sites, monkeypatch
):
    """A short read registers an evicted replica again, after garbage
    collection has listed the replicas to keep. The replica then looks complete
    until the sweep reaches its chunks.
    """
    _, rennes, _ = sites
    manifest = fetched(sites)
    results, sweep = [], gc.sweep

    def ask():
        results.append(grant_lease(rennes.agent, 'nantes', IMAGE, manifest))

    def read_and_sweep(*arguments):
        rennes.store.add_replica(IMAGE, manifest, project)
        rennes.store.count([IMAGE], manifest)
        ask()
        sweep(*arguments)

    project = rennes.store.add_replica(IMAGE, manifest, '')
    rennes.agent.chunks.maintenance.task.stop()
    evict(rennes)
    monkeypatch.setattr(gc, 'sweep', read_and_sweep)
    rennes.store.collect()
    assert not has_complete_replica(rennes, manifest)
    ask()
    assert len(results) == 2 and True not in results


def test_concurrent_gc_runs_evict_no_more_than_one_run(sites):
    rennes = sites[1]
    fetched(sites)
    rennes.store.limit = 1 << 20
    threads = [
        threading.Thread(target=rennes.agent.chunks.collector.collect)
        for _ in range(6)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert rennes.agent.chunks.evictor.stats.replicas == 1


def test_gc_evicts_only_when_the_store_exceeds_its_limit(sites):
    paris, rennes, _ = sites
    manifest = fetched(sites)
    rennes.store.limit = 100 << 20
    rennes.agent.chunks.collector.collect()
    assert has_complete_replica(rennes, manifest)
    rennes.store.limit = 1 << 20
    rennes.agent.chunks.collector.collect()
    assert not rennes.store.replicas()
    assert rennes.agent.chunks.evictor.stats.replicas == 1
    assert rennes.agent.status().evicted.bytes > 1_000_000
    # Unreferenced data causes no eviction, because compaction frees it.
    assert not rennes.store.used_bytes() > rennes.store.limit
    assert paris.store.limit == 0


def test_unreferenced_data_is_compacted_without_eviction(sites):
    _, rennes, _ = sites
    manifest = fetched(sites)
    session = rennes.store.session('red')
    session.put_blob(data_of(1_500_001))
    session.flush()
    session.abort()
    rennes.store.collect()
    rennes.store.limit = int(rennes.store.live_bytes() / 0.85)
    rennes.agent.chunks.collector.collect()
    assert has_complete_replica(rennes, manifest)
    rennes.store.compact()
    assert rennes.store.used_bytes() <= rennes.store.limit
