# SPDX-License-Identifier: Apache-2.0
"""Paused and throttled downloads of complete agents, in simulated time."""

import pytest

from glance_geo.core import errors, health
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.replicas import fetch_order
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.operations import prefetch
from glance_geo.replication.rpc.local_messages import (
    PauseRequest,
    ResumeRequest,
)
from tests.faults import simulated_cloud

make_cloud = simulated_cloud.make_cloud  # a fixture
HOUR_US = 3600 * 1_000_000


def create_with_deadline(home, target, hours):
    image = home.create(600_000)
    now = home.agent.runtime.clock.time_us()
    prefetch.request_images(
        home.records,
        [home.records.get('image', image.id)],
        [target.name],
        PrefetchRequest(now + 24 * HOUR_US, now + hours * HOUR_US),
    )
    home.agent.sync_service.written()
    return image


@pytest.mark.parametrize('stalled_deadline', [5, 7])
@pytest.mark.parametrize('paused_seconds', [1, 4.2, 60.5])
def test_a_slow_link_serves_the_earliest_deadline_first(
    make_cloud, monkeypatch, paused_seconds, stalled_deadline
):
    """The order holds after a pause, and even if the first image completes
    while the thread of another stalls.
    """
    monkeypatch.setattr(fetch_order, 'LARGE_BYTES', 1000)
    with make_cloud(1) as cloud:
        paris, rennes = cloud['paris'], cloud['rennes']
        traffic = rennes.agent.transfers.traffic
        traffic.incoming.set_limits({'paris': RateSchedule(100_000)})
        traffic.pause(PauseRequest(kind='site', name='', names=[]))
        images = {
            hours: create_with_deadline(paris, rennes, hours)
            for hours in (9, 5, 1, 7)
        }
        cloud.clock.run(paused_seconds)
        assert rennes.agent.status().pulls['paused'] == len(images)
        capacity = rennes.agent.chunks.capacity
        check = capacity.check

        def check_late(image_info, *others):
            if image_info.image == images[stalled_deadline].id:
                cloud.clock.wait_for(lambda: rennes.has(images[1]), 60)
            check(image_info, *others)

        monkeypatch.setattr(capacity, 'check', check_late)
        traffic.resume(ResumeRequest())
        # An update does not move the last image ahead of the paused ones.
        paris.rename(images[9], 'renamed')
        completed = []
        for _ in range(40):
            cloud.clock.run(1)
            for hours, image in images.items():
                if hours not in completed and rennes.has(image):
                    completed.append(hours)
        assert completed == [1, 5, 7, 9]


@pytest.mark.parametrize('downloaded_seconds', [0, 3])
@pytest.mark.parametrize('has_replica', [False, True])
def test_p9_a_pause_and_an_outage_are_reported_separately(
    make_cloud, downloaded_seconds, has_replica
):
    with make_cloud(1) as cloud:
        paris, rennes, nantes, _ = cloud.sites
        rennes.agent.transfers.traffic.set_limits(RateSchedule(50_000), {})
        image = paris.create(2_000_000)
        cloud.clock.run(5)
        if has_replica:
            nantes.read(image)
        cloud.clock.run(30)
        nantes.kill()
        paris.place(image, geo_policy='sites', geo_sites='paris,rennes,nantes')
        cloud.clock.run(downloaded_seconds)
        paris.agent.transfers.traffic.pause(
            PauseRequest(kind='site', name='', names=[])
        )
        cloud.clock.run(120)
        status = rennes.agent.status()
        assert (status.pulls['paused'], status.pulls['failed']) == (1, 0)
        assert 'nantes' in str(health.find_problems(status))


def test_p9_a_pause_applies_to_a_download_that_has_failed(make_cloud):
    with make_cloud(1) as cloud:
        paris, rennes = cloud['paris'], cloud['rennes']
        traffic = rennes.agent.transfers.traffic
        traffic.set_limits(RateSchedule(50_000), {})
        create_with_deadline(paris, rennes, 1)
        cloud.clock.run(3)
        paris.kill()
        cloud.clock.run(600)
        assert rennes.agent.status().pulls['failed'] == 1
        traffic.pause(PauseRequest(kind='site', name='', names=[]))
        cloud.clock.run(5)
        pulls = rennes.agent.status().pulls
        assert (pulls['paused'], pulls['failed']) == (1, 0)


def seconds_to_fail(cloud, site, image):
    started = cloud.clock.now
    with pytest.raises(errors.ImageDataUnavailable, match='paris'):
        site.read(image)
    return cloud.clock.now - started


def test_p5_a_new_read_waits_only_early_in_an_outage(make_cloud, monkeypatch):
    # Connections fail almost at once, as they do when an agent restarts.
    monkeypatch.setattr('studylib.network.TIMEOUT_SECONDS', 0.01)
    with make_cloud(1) as cloud:
        paris, rennes = cloud['paris'], cloud['rennes']
        for _ in range(2):  # Each outage has its own timeout.
            first, second = paris.create(100_000), paris.create(100_000)
            cloud.clock.run(15)
            cloud.cut(paris)
            cloud.clock.after(8, cloud.heal)
            rennes.read(first)
            cloud.cut(paris)
            assert 30 <= seconds_to_fail(cloud, rennes, second) < 32
            assert seconds_to_fail(cloud, rennes, second) < 1
            # The new outage of a site without a replica is no reason to wait.
            cloud.cut(cloud['brest'])
            assert seconds_to_fail(cloud, rennes, second) < 1
            cloud.heal()
