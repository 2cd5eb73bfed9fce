# SPDX-License-Identifier: Apache-2.0
"""P9: state ends with the image or the site that it names.

The model test checks the same rule in random histories.
"""

import random

import pytest

from tests.support.cloud.images import RequestFailed
from tests.support.cloud.programs import CommandFailed
from tests.support.cloud.replicas import create_and_read

DATA = random.Random(1).randbytes(200_000)


def paused(node):
    rows = node.run('transfer', 'list')
    return {row['name'] for row in rows if row['paused_since']}


def lose(cloud, node, core):
    cloud.remove(node)
    core.run('site', 'retire', node.site, '--force')
    cloud.sync()
    cloud.sleep(1)


def test_p9_a_pause_ends_with_its_image(cloud):
    paris, rennes, nantes = cloud
    deleted, kept = (paris.images.create(DATA) for _ in range(2))
    cloud.sync()
    for node in (rennes, nantes):
        for image in (deleted, kept):
            node.run('transfer', 'pause', '--image', image)
    nantes.stop()
    paris.images.delete(deleted)
    nantes.start()
    cloud.sync()
    cloud.sleep(1)
    for node in (rennes, nantes):
        assert paused(node) == {kept}
        for image in (deleted, kept):
            node.run('transfer', 'resume', '--image', image)
        with pytest.raises(CommandFailed, match='is not paused'):
            node.run('transfer', 'resume', '--image', kept)


def test_p9_a_retired_site_leaves_only_its_share_of_the_total(cloud):
    paris, rennes, nantes = cloud
    rennes.reload(site_transfer_rate='nantes 10M')
    create_and_read(cloud, nantes, DATA, rennes)
    rennes.run('transfer', 'pause', '--site', 'nantes')
    total, link = rennes.run('transfer', 'list')
    assert link['rate_limit'] and link['received_bytes']
    lose(cloud, nantes, paris)
    assert rennes.run('transfer', 'list') == [total]
    rennes.run('transfer', 'resume', '--site', 'nantes')
    with pytest.raises(CommandFailed, match='no site nantes is a member'):
        rennes.run('transfer', 'pause', '--site', 'nantes')


def test_prefetch_does_not_wait_for_an_upload(cloud):
    paris, rennes, _ = cloud
    image = paris.images.create()
    result = paris.attempt(
        'prefetch', image, '--sites', 'rennes', '--wait', timeout=30
    )
    assert result.status == 1 and 'no data yet' in result.output[0]['error']
    paris.images.upload(image, DATA)
    cloud.wait_for(lambda: rennes.has(image))


def test_prefetch_stops_waiting_for_a_deleted_image(cloud):
    paris, rennes, _ = cloud
    image = create_and_read(cloud, paris, DATA)
    paris.run('transfer', 'pause')
    waiting = cloud.background(rennes.attempt, 'prefetch', image, '--wait')
    cloud.sleep(5)
    paris.images.delete(image)
    cloud.wait_for(waiting.done)
    result = waiting.result()
    assert result.status == 1 and 'ended early' in result.messages


@pytest.mark.parametrize('status', ['saving', 'uploading', 'importing'])
def test_an_unfinished_upload_ends_with_its_site(cloud, status):
    paris, rennes, nantes = cloud
    image = rennes.images.create()
    rennes.api.db.image_update(
        rennes.images.context, image, {'status': status}, from_state='queued'
    )
    cloud.sync()
    lose(cloud, rennes, paris)
    assert paris.images.show(image).status == 'queued'
    # The refusal names the site that has inherited the image.
    cloud.isolate(nantes)
    with pytest.raises(RequestFailed, match='409.*the data at nantes'):
        paris.images.upload(image, DATA)
    cloud.heal()
    cloud.sleep(15)
    paris.images.upload(image, DATA)
    cloud.sync()
    assert nantes.images.download(image) == DATA


def test_a_paused_drain_is_reported_and_ends_with_its_site(cloud):
    paris, rennes, _ = cloud
    create_and_read(cloud, rennes, DATA)
    rennes.run('transfer', 'pause')
    leaving = cloud.background(rennes.attempt, 'site', 'leave')
    cloud.sleep(30)
    assert 'transfer resume' in rennes.status().drain.blocked_reason
    paris.run('site', 'retire', 'rennes', '--force')
    cloud.wait_for(leaving.done)
    # The site still has the only replica, so it must not be switched off.
    for result in (leaving.result(), rennes.attempt('site', 'leave')):
        assert result.status == 1 and 'was retired' in result.messages
    assert not paris.status().leaving
