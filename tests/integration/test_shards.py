# SPDX-License-Identifier: Apache-2.0
"""P2, P8: a sharded image is complete nowhere, but readable everywhere."""

import pytest
from geolab import uploads

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.operations import prefetch
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    data_of,
    has_complete_replica,
    read,
    wait,
)
from tests.support.placement_sites import chosen

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
sites = agents.sites
DATA = data_of(8_000_000)


def stored_fraction(site, manifest):
    """Return the fraction of the image's chunks that a site has."""
    present, total, _ = site.store.view([IMAGE], manifest).chunk_counts()
    return present / total if total else 0.0


@pytest.fixture
def spread(sites):
    """Give every site its shard, and one site the complete image."""
    manifest = sites[0].create(DATA, geo_policy='spread')
    wait(lambda: all(chosen(site) for site in sites))
    for site in sites[1:]:
        wait(lambda s=site: stored_fraction(s, manifest) > 0.5)
    for site in sites:
        # A site with a complete replica reports only that.
        wait(lambda s=site: is_healthy_at(s))
    return sites, manifest


def is_healthy_at(site):
    (report,) = site.agent.chunks.inventory.current_reports(IMAGE)
    return report.is_healthy


def trim_to_shard(site):
    (manifest,) = image_info_of(site).manifests
    freed = site.agent.chunks.evictor.trim_to_shard(IMAGE, manifest)
    # Recount before garbage collection removes the chunks.
    site.agent.chunks.inventory.verify(IMAGE)
    site.agent.chunks.collector.collect(always=False)
    return freed


def test_p8_no_site_needs_a_complete_replica(spread):
    sites, manifest = spread
    replica_set = chosen(sites[0])
    assert (
        len(replica_set.sites),
        replica_set.chunk_replicas,
        replica_set.shortfall,
    ) == (3, 2, 0)
    assert trim_to_shard(sites[0]) > 1_000_000
    for site in sites:
        assert 0.5 < stored_fraction(site, manifest) < 0.8
    assert not trim_to_shard(sites[0])
    (report,) = sites[0].agent.chunks.inventory.current_reports(IMAGE)
    assert report.present_chunks < report.total_chunks and report.is_healthy
    assert sites[0].store.cached_count(IMAGE, manifest) is None
    # The missing chunks stay missing, and are not mistaken for damage.
    sites[0].agent.chunks.collector.recheck_replicas()
    assert not sites[0].agent.chunks.inventory.damaged
    for site in sites:
        assert read(site, manifest) == DATA


def test_chunks_shared_with_another_image_are_counted_as_freed_once(spread):
    """Otherwise eviction would never move on to other replicas."""
    sites, manifest = spread
    paris, other = sites[0], 'aaaaaaaa-2222-3333-4444-555555555555'
    uploads.create(paris.records, paris.store, 'paris', other, DATA)
    assert trim_to_shard(paris) > 1_000_000
    assert has_complete_replica(paris, manifest)
    assert not trim_to_shard(paris)


def test_a_prefetch_completes_a_shard_until_it_is_cancelled(spread):
    sites, manifest = spread
    paris, _, nantes = sites
    images = [paris.records.get('image', IMAGE)]
    prefetch.request_images(
        paris.records, images, ['nantes'], PrefetchRequest(1 << 52)
    )
    paris.agent.sync_service.written()
    wait(lambda: has_complete_replica(nantes, manifest), 60)
    prefetch.cancel(paris.records, [IMAGE])
    paris.agent.sync_service.written()
    wait(lambda: IMAGE in nantes.agent.chunks.evictor.sharded, 60)
    assert trim_to_shard(nantes) > 1_000_000


def test_p2_the_image_is_readable_while_one_site_is_down(spread):
    sites, manifest = spread
    for site in sites:
        trim_to_shard(site)
    sites[1].serving.stop()
    sites[1].serving = None
    assert read(sites[2], manifest) == DATA
    assert read(sites[0], manifest) == DATA


def test_p8_trimming_needs_leases_from_the_other_sites(spread):
    sites, manifest = spread
    paris, rennes, nantes = sites
    nantes.serving.stop()
    nantes.serving = None
    with pytest.raises(errors.ImageDataUnavailable, match='site nantes'):
        paris.agent.chunks.evictor.trim_to_shard(IMAGE, manifest)
    nantes.serve(nantes.port)
    # The site reports a lost chunk the next time that it checks its shard.
    shard = decisions.decide(
        nantes.records, image_info_of(nantes), 'nantes'
    ).shard
    lost = next(
        name
        for names, _ in nantes.store.view([IMAGE], manifest).walk(shard.has)
        for name in names[1:]
    )
    with nantes.store.index.transaction() as connection:
        connection.execute('DELETE FROM chunks WHERE name = ?', (lost,))
    with pytest.raises(errors.ImageDataUnavailable, match='no complete shard'):
        paris.agent.chunks.evictor.trim_to_shard(IMAGE, manifest)
    assert has_complete_replica(paris, manifest)


def image_info_of(site):
    return read_image_info(site.records.get('image', IMAGE))


def test_p8_a_site_without_a_shard_can_evict_its_replica(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(
        DATA, geo_policy='spread', geo_sites='paris,rennes'
    )
    wait(lambda: chosen(nantes))
    # with 2, both sites would have every chunk
    assert chosen(nantes).chunk_replicas == 1
    wait(lambda: stored_fraction(rennes, manifest) > 0.3)
    wait(lambda: is_healthy_at(rennes))
    assert trim_to_shard(paris) > 1_000_000
    assert (
        stored_fraction(paris, manifest) + stored_fraction(rennes, manifest)
        < 1.1
    )
    assert read(nantes, manifest) == DATA
    nantes.agent.transfers.fetcher.close_idle_sessions(force=True)
    evictor = nantes.agent.chunks.evictor
    (replica,) = evictor.evictable()
    assert evictor.evict(replica) > 1_000_000
    nantes.agent.chunks.collector.collect()
    assert stored_fraction(nantes, manifest) == 0.0
    assert read(nantes, manifest) == DATA


def test_p8_replicas_are_completed_when_the_policy_changes(spread):
    sites, manifest = spread
    for site in sites:
        trim_to_shard(site)
    sites[0].records.update(
        'image',
        IMAGE,
        lambda present: {
            'prop:geo_policy': {'value': 'everywhere', 'removed': False}
        },
    )
    sites[0].agent.sync_service.written()
    for site in sites:
        wait(lambda s=site: has_complete_replica(s, manifest))
