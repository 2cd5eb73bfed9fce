# SPDX-License-Identifier: Apache-2.0
"""The cloud fixture behaves like production, in both kinds of time."""

import pytest

from tests.support.cloud.images import RequestFailed

both_times = pytest.mark.parametrize('real_time', [False, True])


@both_times
def test_p3_a_disconnected_site_serves_what_it_stores(
    make_cloud, rng, real_time
):
    cloud = make_cloud(edge=['nantes'], real_time=real_time)
    paris, _, nantes = cloud
    data = rng.randbytes(300_000)
    cached, remote = (paris.images.create(d) for d in (data, data[::-1]))
    cloud.sync()
    assert nantes.images.download(cached) == data
    # The short timeout must apply only to the download that has to fail.
    nantes.restart(read_stall_timeout=1)
    cloud.isolate(nantes)
    assert nantes.images.download(cached) == data
    with pytest.raises(RequestFailed, match='HTTP 503'):
        nantes.images.download(remote)
    created = nantes.images.create(b'offline')
    nantes.images.update(cached, name='renamed')
    cloud.heal()
    cloud.sync()
    assert paris.images.show(cached).name == 'renamed'
    assert paris.images.download(created) == b'offline'
    cloud.wait_for(lambda: not any(n.attempt('check').status for n in cloud))


@both_times
def test_every_task_of_the_agent_runs(make_cloud, real_time):
    for node in make_cloud(
        'paris/a', 'paris/b', 'rennes', real_time=real_time
    ):
        tasks = {task.name for task in node.agent.runtime.tasks}
        assert tasks >= {
            'tombstones',
            'digests',
            'index',
            'probes',
            'gossip-peers',
            'maintenance',
            'certificates',
        }


def test_a_node_has_its_own_wall_clock(cloud):
    paris, rennes, _ = cloud
    rennes.clock_error = 3600
    cloud.sleep(30)
    assert 'clock of site rennes' in paris.attempt('check').output['summary']
    assert rennes.images.show(rennes.images.create()).created_at > (
        paris.images.show(paris.images.create()).created_at
    )
