# SPDX-License-Identifier: Apache-2.0
"""P6: agents obey bandwidth limits and pauses, and a limit on one link does
not delay other links.
"""

import random

import pytest

from glance_geo.core import errors
from glance_geo.core.replicas import fetch_order
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.token_bucket import BURST_SECONDS
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.programs import CommandFailed
from tests.support.cloud.replicas import MB, create_and_read
from tests.support.cloud.transfers import FIRST_BLOCK, data_of, request_block

DATA = random.Random(3).randbytes(9 * MB)


@pytest.fixture
def image(cloud):
    paris, *_ = cloud
    return create_and_read(cloud, paris, DATA)


def counted_bytes(sender, receiver):
    """Return the bytes by priority, as each end of a link counts them."""
    return [
        sender.status().transfers.sent.bytes[receiver.site],
        receiver.status().transfers.received.bytes[sender.site],
    ]


def paused(rows):
    return {row['name'] for row in rows if row['paused_since']}


@pytest.mark.parametrize('end', ['sender', 'receiver'])
def test_p6_a_transfer_obeys_the_link_limit(cloud, image, end):
    paris, rennes, _ = cloud
    own, other = (paris, rennes) if end == 'sender' else (rennes, paris)
    own.reload(site_transfer_rate=f'{other.site} 1M')
    started_at = cloud.environment.monotonic()
    assert rennes.images.download(image) == DATA
    seconds = cloud.environment.monotonic() - started_at
    assert seconds > len(DATA) / MB - BURST_SECONDS
    for counted in counted_bytes(paris, rennes):
        assert counted.keys() == {'read'}
        assert len(DATA) <= counted['read'] < 1.02 * len(DATA)


def test_p6_range_reads_and_placement_are_counted_separately(cloud, image):
    paris, rennes, _ = cloud
    assert rennes.images.download(image, 10, 5) == DATA[10:15]
    assert [*map(set, counted_bytes(paris, rennes))] == [{'boot'}] * 2
    paris.images.update(image, geo_policy='sites', geo_sites='rennes')
    cloud.wait_for(lambda: rennes.has(image))
    for counted in counted_bytes(paris, rennes):
        assert counted.keys() == {'boot', 'placement'}


@pytest.mark.real_time
def test_p6_throttled_requests_do_not_occupy_workers(make_cloud):
    """All requests of one site are throttled, and another site still reads."""
    paris, rennes, nantes = cloud = make_cloud()
    image = paris.images.create(DATA)
    cloud.sync()
    paris.reload(site_transfer_rate='rennes 1000')
    data = data_of(paris, image)
    for _ in range(10):
        cloud.background(
            request_block, rennes, paris, data, FIRST_BLOCK, 0xFFFF
        )
    cloud.wait_for(
        lambda: paris.status().transfers.sent.waiting.get('read') == 10
    )
    cloud.wait_for(
        lambda: (
            not paris.status().servers['peers'].thread_pools['data'].running
        )
    )
    assert nantes.images.download(image) == DATA
    paris.reload(site_transfer_rate=None)


@pytest.mark.parametrize('end', ['sender', 'receiver'])
@pytest.mark.parametrize('scope', ['all', '--site', '--image'])
def test_a_running_read_can_be_paused_and_resumed(cloud, image, end, scope):
    paris, rennes, nantes = cloud
    nantes.stop()  # It would relay the data.
    rennes.restart(read_stall_timeout=1, transfer_rate='1M')
    own, other = (paris, rennes) if end == 'sender' else (rennes, paris)
    subject = other.site if scope == '--site' else image
    read = cloud.background(rennes.images.download, image)
    cloud.wait_for(lambda: rennes.status().chunks_received > 5)
    own.run('transfer', 'pause', *([] if scope == 'all' else [scope, subject]))
    cloud.wait_for(read.done)
    with pytest.raises(RequestFailed, match='paused'):
        read.result()
    own.run('transfer', 'resume')
    assert rennes.images.download(image) == DATA


def test_shutdown_aborts_requests_that_wait_for_bandwidth(cloud):
    _, rennes, _ = cloud
    rennes.reload(site_transfer_rate='paris 1000')
    traffic = rennes.agent.transfers.traffic
    ticket = traffic.incoming.create_ticket('paris', Priority.READ)

    def receive_for_ever():
        while True:
            traffic.incoming.acquire(ticket, 100_000, lambda: None)

    receiving = cloud.background(rennes.agent_program.run, receive_for_ever)
    cloud.sleep(1)
    traffic.stop()
    cloud.wait_for(receiving.done, 5)
    with pytest.raises(errors.Unreachable, match='is shutting down'):
        receiving.result()


def test_pause_and_resume_apply_to_the_named_site_or_image(cloud, image):
    _, rennes, _ = cloud
    with pytest.raises(CommandFailed, match='no site pari '):
        rennes.run('transfer', 'pause', '--site', 'pari')
    with pytest.raises(CommandFailed, match='is not paused'):
        rennes.run('transfer', 'resume', '--site', 'paris')
    rennes.run('transfer', 'pause', '--site', 'paris')
    rows = rennes.run('transfer', 'pause', '--image', image)
    assert paused(rows) == {'paris', image}
    assert rennes.run('transfer', 'pause', '--site', 'paris') == rows
    rennes.restart()
    rows = rennes.run('transfer', 'resume', '--image', image)
    assert paused(rows) == {'paris'}
    assert not paused(rennes.run('transfer', 'resume'))


def test_p6_a_tiny_limit_does_not_delay_pulls_over_other_links(
    cloud, rng, monkeypatch
):
    """Large images are pulled one after another over each link."""
    monkeypatch.setattr(fetch_order, 'LARGE_BYTES', 1000)
    paris, rennes, nantes = cloud
    rennes.reload(site_transfer_rate='paris 1000')
    placement = {'geo_policy': 'sites', 'geo_sites': 'rennes'}
    slow = [
        paris.images.create(rng.randbytes(MB), **placement) for _ in range(6)
    ]
    cloud.sleep(15)
    other = nantes.images.create(rng.randbytes(3 * MB), **placement)
    cloud.wait_for(lambda: rennes.has(other), 30)
    assert 1 <= rennes.status().pulls['pulling'] <= 3
    rennes.reload(site_transfer_rate=None)
    cloud.wait_for(lambda: all(map(rennes.has, slow)))
