# SPDX-License-Identifier: Apache-2.0
"""P2, P8: an image that is spread is whole nowhere, and can be read
everywhere."""

import pytest
from geolab import uploads

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.replica_reports import is_healthy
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


def held(site, manifest):
    """Return how much of the image a site has, from 0 to 1."""
    here, total, _ = site.store.view([IMAGE], manifest).chunk_counts()
    return here / total if total else 0.0


@pytest.fixture
def spread(sites):
    """All sites have their shares, and one of them the whole."""
    manifest = sites[0].create(DATA, geo_policy='spread')
    wait(lambda: all(chosen(site) for site in sites))
    for site in sites[1:]:
        wait(lambda s=site: held(s, manifest) > 0.5)
    for site in sites:
        # Who has all of it tells that alone.
        wait(lambda s=site: is_good_at(s))
    return sites, manifest


def is_good_at(site):
    (its,) = site.agent.chunks.inventory.current_reports(IMAGE)
    return is_healthy(its)


def give_up(site):
    freed = site.agent.storage.evictor.shards.trim_to_shard(IMAGE)
    # Somebody counts it while all is there still.
    site.agent.chunks.inventory.verify(IMAGE)
    site.agent.chunks.collector.collect(always=False)
    return freed


def test_p8_no_site_has_to_have_all_of_it(spread):
    sites, manifest = spread
    found = chosen(sites[0])
    assert (len(found.sites), found.chunk_replicas, found.shortfall) == (
        3,
        2,
        0,
    )
    assert give_up(sites[0]) > 1_000_000
    for site in sites:
        assert 0.5 < held(site, manifest) < 0.8
    assert not give_up(sites[0])
    (told,) = sites[0].agent.chunks.inventory.current_reports(IMAGE)
    assert told['here'] < told['total'] and is_healthy(told)
    assert sites[0].store.cached_count(IMAGE, manifest) is None
    # It is so for good, and nobody takes it for damage.
    sites[0].agent.chunks.collector.recheck_replicas()
    assert not sites[0].agent.chunks.inventory.damaged
    for site in sites:
        assert read(site, manifest) == DATA


def test_what_another_image_has_too_counts_as_no_room(spread):
    """Or nothing else would ever make room."""
    sites, manifest = spread
    paris, other = sites[0], 'aaaaaaaa-2222-3333-4444-555555555555'
    uploads.create(paris.records, paris.store, 'paris', other, DATA)
    assert give_up(paris) > 1_000_000
    assert has_complete_replica(paris, manifest)
    assert not give_up(paris)


def test_all_of_it_comes_where_it_is_staged_and_goes_after(spread):
    sites, manifest = spread
    paris, _, nantes = sites
    images = [paris.records.get('image', IMAGE)]
    prefetch.request_images(
        paris.records, images, ['nantes'], PrefetchRequest(1 << 52)
    )
    paris.agent.exchange.written()
    wait(lambda: has_complete_replica(nantes, manifest), 60)
    prefetch.cancel(paris.records, [IMAGE])
    paris.agent.exchange.written()
    wait(lambda: IMAGE in nantes.agent.storage.evictor.sharded, 60)
    assert give_up(nantes) > 1_000_000


def test_p2_it_is_read_while_one_of_the_sites_is_away(spread):
    sites, manifest = spread
    for site in sites:
        give_up(site)
    sites[1].serving.stop()
    sites[1].serving = None
    assert read(sites[2], manifest) == DATA
    assert read(sites[0], manifest) == DATA


def test_p8_nothing_is_given_up_that_another_site_does_not_promise(spread):
    sites, manifest = spread
    paris, rennes, nantes = sites
    nantes.serving.stop()
    nantes.serving = None
    with pytest.raises(errors.ImageDataUnavailable, match='site nantes'):
        paris.agent.storage.evictor.shards.trim_to_shard(IMAGE)
    nantes.serve(nantes.port)
    # Of what its disk has lost it tells with the next look at it.
    share = decisions.decide(nantes.records, bits_of(nantes), 'nantes').shard
    lost = next(
        name
        for names, _ in nantes.store.view([IMAGE], manifest).walk(share.has)
        for name in names[1:]
    )
    with nantes.store.index.transaction() as connection:
        connection.execute('DELETE FROM chunks WHERE name = ?', (lost,))
    with pytest.raises(errors.ImageDataUnavailable, match='has not read all'):
        paris.agent.storage.evictor.shards.trim_to_shard(IMAGE)
    assert has_complete_replica(paris, manifest)


def bits_of(site):
    return read_image_info(site.records.get('image', IMAGE))


def test_p8_a_copy_that_was_read_goes_where_no_share_is_kept(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(
        DATA, geo_policy='spread', geo_sites='paris,rennes'
    )
    wait(lambda: chosen(nantes))
    assert chosen(nantes).chunk_replicas == 1  # or both would have all of it
    wait(lambda: held(rennes, manifest) > 0.3)
    wait(lambda: is_good_at(rennes))
    assert give_up(paris) > 1_000_000
    assert held(paris, manifest) + held(rennes, manifest) < 1.1
    assert read(nantes, manifest) == DATA
    nantes.agent.transfers.fetcher.close_idle_sessions(force=True)
    evictor = nantes.agent.storage.evictor
    (copy,) = evictor.evictable()
    assert evictor.evict(copy) > 1_000_000
    nantes.agent.chunks.collector.collect()
    assert held(nantes, manifest) == 0.0
    assert read(nantes, manifest) == DATA


def test_p8_all_of_it_comes_back_when_it_is_spread_no_more(spread):
    sites, manifest = spread
    for site in sites:
        give_up(site)
    sites[0].records.update(
        'image',
        IMAGE,
        lambda present: {
            'prop:geo_policy': {'value': 'everywhere', 'removed': False}
        },
    )
    sites[0].agent.exchange.written()
    for site in sites:
        wait(lambda s=site: has_complete_replica(s, manifest))
