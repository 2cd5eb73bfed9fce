# SPDX-License-Identifier: Apache-2.0
"""Replicas match the placement policies once a fault has ended.

Each fault is a context manager. ``tests/model`` combines faults at random.
"""

import contextlib

import pytest

from tests.support.cloud.replicas import holders

pytestmark = pytest.mark.faults

ZONES = {'paris': 'west', 'rennes': 'west', 'nantes': 'east', 'brest': 'east'}

# The properties of an image of paris, and the sites that must store it.
PLACEMENTS = [
    ({'geo_policy': 'local'}, {'paris'}),
    ({'geo_policy': 'everywhere'}, {*ZONES}),
    ({'geo_policy': 'everywhere', 'geo_zones': 'west'}, {'paris', 'rennes'}),
    ({'geo_policy': 'sites', 'geo_sites': 'brest'}, {'paris', 'brest'}),
    ({'geo_policy': 'replicas', 'geo_replicas': '4'}, {*ZONES}),
    ({'geo_policy': 'replicas', 'geo_zones': 'west'}, {'paris', 'rennes'}),
]


@contextlib.contextmanager
def partition(cloud):
    """The other side elects its own coordinator for the images of paris."""
    paris, _, nantes, _ = cloud
    cloud.isolate(paris, nantes)
    yield
    cloud.heal()


@contextlib.contextmanager
def one_way_links(cloud):
    paris, *others = cloud
    for other in others:
        cloud.cut(other, paris, both_ways=False)
    yield
    cloud.heal()


@contextlib.contextmanager
def wrong_clocks(cloud):
    paris, rennes, *_ = cloud
    paris.clock_error, rennes.clock_error = 3600, -3600
    yield
    paris.clock_error = rennes.clock_error = 0


@contextlib.contextmanager
def killed_agents(cloud):
    paris, _, _, brest = cloud
    paris.kill()
    brest.kill()
    yield
    cloud.start()


@pytest.mark.parametrize(
    'fault', [partition, one_way_links, wrong_clocks, killed_agents]
)
def test_p8_images_are_placed_and_freed_after_a_fault(make_cloud, rng, fault):
    cloud = make_cloud(*ZONES)
    paris, rennes, *_ = cloud
    for node in cloud:
        node.restart(zone=ZONES[node.site])
    expected = {
        paris.images.create(rng.randbytes(50_000), geo_policy='local'): sites
        for _, sites in PLACEMENTS
    }
    deleted = paris.images.create(b'deleted', geo_policy='everywhere')
    cloud.sync()
    with fault(cloud):
        rennes.images.delete(deleted)
        for image, (properties, sites) in zip(
            list(expected), PLACEMENTS, strict=True
        ):
            rennes.images.update(image, **properties)
            new = paris.images.create(rng.randbytes(50_000), **properties)
            expected[new] = sites
        cloud.sleep(75)

    def placed():
        return {i: {node.site for node in holders(cloud, i)} for i in expected}

    cloud.wait_for(lambda: placed() == expected, 600)
    cloud.sync()
    for node in cloud:
        assert node.images.list().keys() == expected.keys()
    for image in expected:
        paris.images.delete(image)
    paris.run('trash', 'purge', '--all')
    cloud.sync()
    cloud.wait_for(lambda: not any(node.store.refs.all() for node in cloud))
