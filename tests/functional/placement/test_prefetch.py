# SPDX-License-Identifier: Apache-2.0
"""Prefetch: an operator replicates images to sites before they are read there,
and every site shows the progress (P9).
"""

import datetime
import random
import time

import pytest

from tests.support.cloud.programs import CommandFailed
from tests.support.cloud.replicas import create_and_read, delete_packs, holders

DATA = random.Random(1).randbytes(3_000_000)


@pytest.fixture
def image(cloud):
    paris, *_ = cloud
    return create_and_read(cloud, paris, DATA, name='debian', os='linux')


def request(node):
    """Return the only row of ``prefetch list``."""
    (row,) = node.run('prefetch', 'list')
    return row


def test_p8_a_prefetched_image_stays_until_the_request_ends(cloud, image):
    paris, rennes, nantes = cloud
    # Any site can request a prefetch for any other.
    nantes.run('prefetch', image, '--sites', 'rennes', '--wait')
    assert holders(cloud, image) == [paris, rennes]
    with pytest.raises(CommandFailed, match='prefetch cancel'):
        rennes.run('image', 'evict', image)
    paris.run('prefetch', 'cancel', '--all')
    cloud.sleep(5)
    assert rennes.run('prefetch', 'list') == [] and rennes.has(image)
    assert rennes.run('image', 'evict', image)['stored_bytes']


def test_the_commands_select_images_and_sites(cloud, image):
    paris, *_ = cloud
    other = paris.images.create(b'other', os='linux')
    paris.images.create(b'unselected', os='bsd')
    words = (
        'prefetch --property os=linux --sites rennes,nant* --by 06:00 --wait'
    )
    rows = paris.run(*words.split())
    assert [(row['state'], row['late']) for row in rows] == [
        ('complete', False)
    ] * 4
    assert holders(cloud, image) == holders(cloud, other) == list(cloud)
    assert len(paris.run('prefetch', 'list', '--sites', 'rennes')) == 2
    assert 'debian' in paris.attempt('prefetch', 'list', format='table').text
    words = 'prefetch cancel --image debian --sites rennes'
    assert paris.run(*words.split()) == [{'image': image, 'site': 'rennes'}]
    assert len(paris.run('prefetch', 'cancel', '--all')) == 3
    assert paris.run('prefetch', 'cancel', '--all') == []
    for words, error in {
        '--image nosuch': 'no image nosuch',
        'debian --sites lyon': 'no member site matches lyon',
        '--project none': 'no image has project none',
        '--sites rennes': 'select images with',
    }.items():
        with pytest.raises(CommandFailed, match=error):
            paris.run('prefetch', *words.split())


def test_a_deadline_is_a_future_time(cloud, image, capsys):
    paris, *_ = cloud
    for text in ('6', '24:00', '2001-01-01', 'soon', ''):
        with pytest.raises(SystemExit):
            paris.run('prefetch', image, '--by', text)
        assert 'argument --by' in capsys.readouterr().err
    for text in ('00:00', '6:00', '23:59'):
        (row,) = paris.run('prefetch', image, '--by', text)
        deadline = datetime.datetime.fromisoformat(
            row['deadline']
        ).astimezone()
        assert f'{deadline:%H:%M}' == f'{text:0>5}'
        assert 0 < deadline.timestamp() - time.time() <= 25 * 3600


def test_a_site_that_was_down_prefetches_after_its_restart(cloud, image):
    paris, rennes, _ = cloud
    rennes.kill()
    paris.run('prefetch', image, '--sites', 'rennes')
    cloud.wait_for(lambda: not request(paris)['reachable'])
    assert request(paris)['state'] == 'waiting'
    rennes.start()
    cloud.wait_for(lambda: request(paris)['state'] == 'complete')


def test_lateness_is_predicted_and_cancel_stops_the_download(cloud, image):
    paris, rennes, _ = cloud
    rennes.reload(transfer_rate='20K')
    deadline = datetime.datetime.fromtimestamp(time.time() + 100).isoformat()
    paris.run('prefetch', image, '--sites', 'rennes', '--by', deadline)
    cloud.wait_for(lambda: request(paris)['late'], 60)
    assert request(paris)['expected_at'] > request(paris)['deadline']
    assert rennes.status().prefetches_late == 1
    paris.run('prefetch', 'cancel', '--all')
    cloud.sleep(150)
    assert not rennes.has(image) and not rennes.status().prefetches_late


def test_p7_narrower_zones_stop_a_prefetch(cloud, image):
    paris, rennes, _ = cloud
    rennes.reload(transfer_rate='100K')
    rennes.run('prefetch', image)
    cloud.wait_for(lambda: request(rennes)['present_bytes'])
    paris.images.update(image, geo_zones='paris,nantes')
    cloud.sleep(60)
    assert request(rennes)['state'] == 'excluded' and not rennes.has(image)
    with pytest.raises(CommandFailed, match='geo_zones=paris'):
        rennes.run('prefetch', image)


def test_wait_outlasts_a_partition_but_not_the_loss_of_the_data(cloud, image):
    paris, rennes, _ = cloud
    cloud.isolate(paris)
    waiting = cloud.background(rennes.attempt, 'prefetch', image, '--wait')
    cloud.sleep(150)
    assert not waiting.done()
    delete_packs(paris)
    paris.restart()
    cloud.heal()
    cloud.wait_for(waiting.done, 300)
    result = waiting.result()
    assert result.status == 1
    assert 'no site reports a complete replica' in result.output[0]['error']
