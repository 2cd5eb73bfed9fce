# SPDX-License-Identifier: Apache-2.0
"""The agent tells a dead link from a working one within seconds."""

from glance_geo.replication.rpc import local_client


def observe(cloud, node, image, seconds):
    """Poll as glance-api does, and return the last answer of the agent."""
    (reference,) = next(iter(cloud)).store.refs.all()
    agent = local_client.LocalAgent(str(node.directory / 'agent.sock'))
    for _ in range(4 * seconds):
        cloud.sleep(0.25)
        is_stalled = agent.is_stalled(image, reference.manifest)
    return is_stalled


def test_p3_a_cut_link_is_noticed_before_a_request_times_out(cloud):
    paris, rennes, _ = cloud
    image = paris.images.create(b'data')
    cloud.sync()
    assert not any(observe(cloud, rennes, image, 1) for _ in range(10))
    cloud.cut(paris, rennes)
    assert observe(cloud, rennes, image, 3)
    cloud.heal()
    cloud.wait_for(lambda: not observe(cloud, rennes, image, 1))


def test_a_source_behind_a_responding_site_is_not_silent(cloud):
    paris, rennes, _ = cloud
    image = paris.images.create(b'data')
    cloud.sync()
    cloud.cut(paris, rennes)
    cloud.sleep(120)
    assert not observe(cloud, rennes, image, 5)
    cloud.isolate(rennes)
    assert observe(cloud, rennes, image, 3)


def test_p3_a_paused_source_counts_as_silent(cloud):
    paris, rennes, _ = cloud
    image = paris.images.create(b'data')
    cloud.sync()
    rennes.agent.transfers.traffic.pauses.pause('site', 'paris')
    assert observe(cloud, rennes, image, 1)
