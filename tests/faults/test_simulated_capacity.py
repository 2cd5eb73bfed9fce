# SPDX-License-Identifier: Apache-2.0
"""Downloads into a nearly full chunk store, in simulated time (P8)."""

import pytest

from glance_geo.core import errors
from glance_geo.core.transfer.rates import RateSchedule
from tests.faults import simulated_cloud
from tests.support.small_stores import MB

make_cloud = simulated_cloud.make_cloud  # a fixture


def create_and_read(cloud, home, reader, size):
    image = home.create(size)
    cloud.clock.run(5)
    reader.read(image)
    return image


@pytest.mark.parametrize('collects_often', [False, True])
@pytest.mark.parametrize('other_pull_is_too_large', [False, True])
def test_p8_a_pull_evicts_only_as_much_as_it_needs(
    make_cloud, collects_often, other_pull_is_too_large
):
    """A pull that has started no longer counts as waiting for space."""
    placement = {'geo_policy': 'sites', 'geo_sites': 'paris,rennes'}
    with make_cloud(1) as cloud:
        paris, rennes = cloud['paris'], cloud['rennes']
        older = create_and_read(cloud, paris, rennes, 4 * MB)
        newer = create_and_read(cloud, paris, rennes, 4 * MB)
        rennes.store.limit = 14 * MB
        rennes.agent.transfers.traffic.set_limits(RateSchedule(3 * MB), {})
        if other_pull_is_too_large:
            paris.create(15 * MB, **placement)
        required = paris.create(7 * MB, **placement)
        for _ in range(180):
            cloud.clock.run(0.5)
            if collects_often:
                rennes.agent.chunks.maintenance.task.wake()
        assert rennes.has(required)
        assert rennes.has(newer) and not rennes.has(older)
        assert rennes.agent.chunks.evictor.stats.replicas == 1


def test_p8_replicas_leave_free_space_for_uploads(make_cloud):
    """The store discards the whole batch of chunks that exceeds its limit. The
    amount that remains is predictable only in simulated time.
    """
    with make_cloud(1) as cloud:
        paris, rennes = cloud['paris'], cloud['rennes']
        rennes.store._upload_share = 0.5
        rennes.store.limit = 12 * MB
        image = paris.create(9 * MB)
        cloud.clock.run(5)
        with pytest.raises(errors.StoreFull, match='reserved for uploads'):
            rennes.agent.transfers.fetcher.pull(image.id, image.manifest)
        assert 4 * MB < rennes.store.used_bytes() < 7 * MB
        rennes.create(4 * MB)
