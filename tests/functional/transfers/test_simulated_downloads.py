# SPDX-License-Identifier: Apache-2.0
"""Downloads that are paused, throttled or interrupted, in simulated time."""

import pytest

from glance_geo.core import errors, health
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.replicas import fetch_order
from glance_geo.operations import prefetch
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import MB, create_and_read, stored_chunks

pytestmark = pytest.mark.faults

HOUR_US = 3600 * 1_000_000


def create_with_deadline(home, target, rng, hours):
    image = home.images.create(rng.randbytes(600_000))
    now = home.api.program.run(home.records.now_us)
    home.api.program.run(
        prefetch.request_images,
        home.records,
        [home.records.get('image', image)],
        [target.site],
        PrefetchRequest(now + 24 * HOUR_US, now + hours * HOUR_US),
    )
    return image


@pytest.mark.parametrize(
    'paused_seconds, stalled_deadline', [(1, 5), (4.2, 7), (60.5, 5)]
)
def test_a_slow_link_serves_the_earliest_deadline_first(
    make_cloud, monkeypatch, rng, paused_seconds, stalled_deadline
):
    """The order holds after a pause, and even if the first image completes
    while the thread of another stalls.
    """
    monkeypatch.setattr(fetch_order, 'LARGE_BYTES', 1000)
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    rennes.reload(site_transfer_rate='paris 100000')
    rennes.run('transfer', 'pause')
    images = {
        hours: create_with_deadline(paris, rennes, rng, hours)
        for hours in (9, 5, 1, 7)
    }
    cloud.sleep(paused_seconds)
    assert rennes.status().pulls['paused'] == len(images)
    capacity, completed = rennes.agent.chunks.capacity, []
    check = capacity.check

    def check_late(image_info, *others):
        if image_info.image == images[stalled_deadline]:
            cloud.wait_for(lambda: completed)
        check(image_info, *others)

    monkeypatch.setattr(capacity, 'check', check_late)
    rennes.run('transfer', 'resume')
    # An update does not move the last image ahead of the paused ones.
    paris.images.update(images[9], name='renamed')
    for _ in range(40):
        cloud.sleep(1)
        for hours, image in images.items():
            if hours not in completed and rennes.has(image):
                completed.append(hours)
    assert completed == [1, 5, 7, 9]


@pytest.mark.parametrize('downloaded_seconds', [0, 3])
@pytest.mark.parametrize('has_replica', [False, True])
def test_p9_a_pause_and_an_outage_are_reported_separately(
    cloud, rng, downloaded_seconds, has_replica
):
    paris, rennes, nantes = cloud
    rennes.reload(transfer_rate=50_000)
    readers = [nantes] if has_replica else []
    image = create_and_read(cloud, paris, rng.randbytes(MB), *readers)
    nantes.kill()
    paris.images.update(
        image, geo_policy='sites', geo_sites='paris,rennes,nantes'
    )
    cloud.sleep(downloaded_seconds)
    paris.run('transfer', 'pause')
    cloud.sleep(120)
    status = rennes.status()
    assert (status.pulls['paused'], status.pulls['failed']) == (1, 0)
    assert 'nantes' in str(health.find_problems(status))


def test_p9_a_pause_applies_to_a_download_that_has_failed(make_cloud, rng):
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    rennes.reload(transfer_rate=50_000)
    create_with_deadline(paris, rennes, rng, 1)
    cloud.sleep(3)
    paris.kill()
    cloud.sleep(600)
    assert rennes.status().pulls['failed'] == 1
    rennes.run('transfer', 'pause')
    cloud.sleep(5)
    pulls = rennes.status().pulls
    assert (pulls['paused'], pulls['failed']) == (1, 0)


def seconds_to_fail(cloud, node, image):
    started = cloud.environment.monotonic()
    with pytest.raises(RequestFailed, match='paris'):
        node.images.download(image)
    return cloud.environment.monotonic() - started


def test_p5_a_new_read_waits_only_early_in_an_outage(cloud, rng):
    paris, rennes, nantes = cloud
    for _ in range(2):  # Each outage has its own timeout.
        first, second = (
            paris.images.create(rng.randbytes(100_000)) for _ in range(2)
        )
        cloud.sleep(15)
        paris.kill()
        read = cloud.background(rennes.images.download, first)
        cloud.sleep(8)
        paris.start()
        cloud.wait_for(read.done)
        assert read.result()
        paris.kill()
        assert 30 <= seconds_to_fail(cloud, rennes, second) < 32
        assert seconds_to_fail(cloud, rennes, second) < 1
        # The new outage of a site without a replica is no reason to wait.
        nantes.kill()
        assert seconds_to_fail(cloud, rennes, second) < 1
        cloud.start()


@pytest.fixture
def begun(make_cloud, rng):
    """Return a cloud, an image and its data, and rennes' unfinished read."""
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    rennes.reload(transfer_rate=MB // 2)
    data = rng.randbytes(5 * MB)
    image = create_and_read(cloud, paris, data)
    read = cloud.background(rennes.images.download, image)
    cloud.wait_for(lambda: stored_chunks(rennes, image).chunk_counts()[2] > MB)
    assert not read.done()
    return cloud, image, data, read


def test_p8_a_read_survives_the_eviction_of_its_replica(begun):
    cloud, image, data, read = begun
    _, rennes = cloud
    rennes.run('image', 'evict', image)
    rennes.run('store', 'gc')
    cloud.wait_for(read.done)
    is_correct = read.result() == data
    assert is_correct
    assert rennes.run('store', 'check', '--read-data') == []


def test_p9_a_pull_does_not_blame_the_store_for_a_removed_replica(
    make_cloud, rng
):
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    image = create_and_read(cloud, paris, rng.randbytes(MB))
    (root,) = read_image_info(paris.records.get('image', image)).manifests
    rennes.reload(transfer_rate=100_000)
    pull = cloud.background(
        rennes.agent_program.run,
        rennes.agent.transfers.fetcher.pull,
        image,
        root,
    )
    cloud.sleep(3)
    rennes.store.drop_replica(image, root)
    cloud.wait_for(pull.done)
    with pytest.raises(errors.ImageDataUnavailable, match='evicted during'):
        pull.result()


def test_p8_an_image_that_is_purged_during_a_read_leaves_nothing(begun):
    cloud, image, _, read = begun
    paris, rennes = cloud
    paris.images.delete(image)
    paris.run('trash', 'purge', image)
    cloud.wait_for(read.done)
    assert isinstance(read.exception().__cause__, errors.GeoError)

    def is_empty():
        rennes.run('store', 'gc')
        return not (rennes.store.refs.all() or rennes.store.index.totals()[0])

    cloud.wait_for(is_empty)
