# SPDX-License-Identifier: Apache-2.0
"""Agents that are real processes, and that are suspended and killed."""

import pytest

from glance_geo.core.site_info import SiteInfo
from tests.support.cloud.replicas import MB, holders, stored_chunks
from tests.support.servers import cockroach, metadata_backends

pytestmark = [pytest.mark.faults, pytest.mark.real_time]


def test_p1_a_killed_agent_resumes_its_downloads(make_cloud, rng):
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    rennes.spawn(transfer_rate='1M')
    data = rng.randbytes(24 * MB)
    image = paris.images.create(data, geo_policy='everywhere')
    cloud.sync()
    cloud.wait_for(lambda: stored_chunks(rennes, image).chunk_counts()[2] > MB)
    rennes.kill()
    assert not rennes.has(image)
    offline = rennes.images.create(b'offline', geo_policy='everywhere')
    rennes.spawn(transfer_rate=None)
    cloud.wait_for(lambda: rennes.has(image) and paris.has(offline))
    assert rennes.status().transfers.received.total_bytes() < len(data)
    assert rennes.run('store', 'check', '--read-data') == []
    assert rennes.images.download(image) == data


@pytest.mark.parametrize(
    'backend',
    [
        'redis',
        pytest.param('riak', marks=pytest.mark.long),
        pytest.param(cockroach.NAME, marks=pytest.mark.long),
    ],
)
def test_p3_a_site_survives_a_suspended_and_a_killed_node(
    make_cloud, tmp_path, backend
):
    url = metadata_backends.url(backend, tmp_path)
    cloud = make_cloud('paris/a', metadata_backend=url, peer_timeout=3)
    (first,) = cloud
    second = cloud.add('paris/b')
    rennes = cloud.add(
        'rennes', metadata_backend=None if backend == 'redis' else url
    )
    first.spawn()
    second.spawn()
    cloud.start()
    image = first.images.create(b'data')
    cloud.wait_for(lambda: holders(cloud, image) == [first, second])

    def paris():
        return SiteInfo.from_record(rennes.records.get('site', 'paris'))

    cloud.wait_for(lambda: len(paris().nodes) == 2)
    cloud.wait_for(lambda: paris().node == first.name)
    first.suspend()
    cloud.wait_for(lambda: paris().node == second.name)
    first.resume()
    cloud.wait_for(lambda: first.status().nodes[first.name].state == 'running')
    second.kill()
    cloud.wait_for(lambda: paris().node == first.name)
    cloud.wait_for(lambda: first.status().nodes[second.name].state == 'down')
    assert rennes.images.download(image) == b'data'
    first.run('node', 'remove', second.name)
    cloud.wait_for(lambda: list(first.status().nodes) == [first.name])
