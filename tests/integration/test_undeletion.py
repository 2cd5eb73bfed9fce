# SPDX-License-Identifier: Apache-2.0
"""Agents keep the trash, and replicate an undeleted image again (P10)."""

import random
import time
from datetime import UTC, datetime

import pytest

DATA = random.Random(3).randbytes(1_000_000)
SITES = ('paris', 'rennes', 'lyon')


@pytest.fixture
def cloud(make_cloud):
    return make_cloud(*SITES, edge=['rennes', 'lyon'])


def wait_for_data_at(cloud, *sites):
    cloud.wait_for(
        lambda: {n.site for n in cloud if n.store.refs.all()} == {*sites}
    )
    cloud.sleep(10)  # for the replica reports


@pytest.mark.parametrize(
    'home, policy, keepers',
    [
        ('paris', 'everywhere', {'paris'}),
        ('lyon', 'everywhere', {'paris', 'rennes'}),
        ('paris', 'spread', {*SITES}),
    ],
)
def test_p10_a_reverted_deletion_is_replicated_again(
    cloud, home, policy, keepers
):
    paris, _, lyon = cloud
    creator = paris if home == 'paris' else lyon
    image = creator.images.create(DATA, geo_policy=policy)
    wait_for_data_at(cloud, *SITES)
    since = datetime.fromtimestamp(time.time(), UTC).isoformat()
    cloud.sleep(2)
    lyon.images.delete(image)
    wait_for_data_at(cloud, *keepers)
    (row,) = paris.run('trash', 'list')
    assert (row['deleted_by'], {*row['kept_at']}) == ('lyon', keepers)
    assert paris.status().trash.stored_bytes >= len(DATA)
    paris.run('site', 'revert', 'lyon', '--since', since, '--keep-site')
    wait_for_data_at(cloud, *SITES)
    assert all(node.images.download(image) == DATA for node in cloud)
    assert not paris.status().trash.stored_bytes


def test_p10_a_deletion_concurrent_with_protection_is_undone(cloud):
    paris, _, lyon = cloud
    image = paris.images.create(DATA, geo_policy='everywhere')
    wait_for_data_at(cloud, *SITES)
    cloud.isolate(lyon)
    lyon.images.delete(image)
    wait_for_data_at(cloud, 'paris', 'rennes')
    paris.images.update(image, protected=True)
    cloud.heal()
    cloud.wait_for(lambda: image in lyon.images.list() and lyon.has(image))


@pytest.mark.parametrize('is_home', [False, True])
def test_p8_only_a_purge_frees_the_trash(cloud, is_home):
    paris, rennes, lyon = cloud
    home, keeper = (rennes, rennes) if is_home else (lyon, paris)
    image = home.images.create(DATA)
    cloud.sync()
    keeper.images.download(image)
    cloud.sleep(10)
    lyon.images.delete(image)
    cloud.wait_for(lambda: keeper.status().trash.stored_bytes)
    assert not keeper.agent.chunks.evictor.evictable()
    keeper.run('trash', 'purge', image)
    cloud.wait_for(lambda: not keeper.store.refs.all())
    cloud.wait_for(lambda: not keeper.status().trash.stored_bytes)
