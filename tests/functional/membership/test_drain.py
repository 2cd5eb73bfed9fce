# SPDX-License-Identifier: Apache-2.0
"""A draining site hands off the images that only it stores, and reports when
it can be switched off without data loss.
"""

import random
import time

import pytest

from glance_geo.assembly import local
from glance_geo.core import errors
from glance_geo.replication.rpc import local_messages, messages
from glance_geo.store.chunks.view import LocalChunkView
from tests.support.cloud.programs import CommandFailed
from tests.support.cloud.replicas import create_and_read, holders

DATA = random.Random(1).randbytes(1_500_000)


def start_drain(node):
    node.attempt('site', 'drain', '--no-wait')


def test_p8_unique_replicas_are_handed_off_before_a_site_leaves(cloud, leases):
    paris, *others = cloud
    image = paris.images.create(DATA)
    result = paris.run('site', 'drain')
    assert result['images'] == result['images_handed_off'] == 1
    assert paris.run('site', 'drain') == result
    (target,) = holders(others, image)
    assert leases(target) == 1
    assert paris.run('site', 'leave')['retired_by'] in ('rennes', 'nantes')
    cloud.wait_for(lambda: all(n.status().retired == ['paris'] for n in cloud))
    assert paris.run('site', 'leave')['retired_by'] in ('rennes', 'nantes')
    with pytest.raises(CommandFailed, match='was retired at site'):
        paris.run('site', 'drain')
    cloud.remove(paris)
    assert target.run('image', 'list')[0]['home'] == 'nantes'
    assert all(node.images.download(image) == DATA for node in others)


def test_p9_a_slow_handoff_is_not_reported_as_damage(cloud, caplog):
    """The receiving site lacks data that it never had."""
    paris, *others = cloud
    for node in others:
        node.reload(transfer_rate='20K')
    paris.images.create(DATA)
    start_drain(paris)
    cloud.sleep(40)
    assert any(node.status().store.used_bytes for node in others)
    assert not paris.status().drain.safe
    assert not any(node.status().store.damaged for node in others)
    assert 'is damaged' not in caplog.text


def test_p8_a_site_grants_no_leases_until_its_drain_is_cancelled(cloud):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, rennes, nantes)
    rennes.run('site', 'drain')
    assert paris.status().leaving == ['rennes']
    cloud.cut(nantes, paris)
    with pytest.raises(CommandFailed, match='rennes is draining'):
        nantes.run('image', 'evict', image)
    rennes.run('site', 'drain', '--cancel')
    assert rennes.status().drain is None
    cloud.wait_for(lambda: nantes.status().leaving == [])
    assert nantes.run('image', 'evict', image)['stored_bytes']


def test_p8_a_site_hands_off_a_replica_on_which_it_granted_a_lease(cloud):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, rennes)
    rennes.run('image', 'evict', image)
    paris.run('site', 'drain')
    assert holders([rennes, nantes], image)


def test_p8_a_leaving_site_hands_off_its_shards(cloud):
    paris, *others = cloud
    image = create_and_read(cloud, paris, DATA, geo_policy='spread')
    paris.run('site', 'leave')
    cloud.remove(paris)
    assert all(node.images.download(image) == DATA for node in others)


def test_p8_two_draining_sites_do_not_rely_on_each_other(cloud, leases):
    paris, rennes, nantes = cloud
    image = create_and_read(cloud, paris, DATA, rennes)
    drains = [
        cloud.background(n.run, 'site', 'drain') for n in (paris, rennes)
    ]
    cloud.wait_for(lambda: all(drain.done() for drain in drains))
    assert all(drain.result()['safe'] for drain in drains)
    assert nantes.has(image) and leases(nantes)


def test_a_partial_replica_needs_no_handoff_if_a_complete_one_exists(cloud):
    paris, rennes, _ = cloud
    image = create_and_read(cloud, paris, DATA)
    rennes.images.download(image, 0, 1000)
    # The complete replica is at a site that is leaving too, and is stuck.
    paris.run('transfer', 'pause')
    start_drain(paris)
    cloud.sleep(5)
    assert rennes.run('site', 'drain')['safe']
    assert holders(cloud, image) == [paris]


def test_local_placement_blocks_a_drain_until_the_policy_changes(cloud):
    paris, _, nantes = cloud
    image = paris.images.create(DATA, geo_policy='local')
    result = paris.attempt('site', 'leave')
    reason = (
        'geo_policy=local: the image data stays at paris: give it another '
        'geo_policy, or name another site in geo_sites'
    )
    assert (result.status, result.output['retired_by']) == (1, None)
    assert result.output['stuck'] == {image: reason}
    assert result.output['blocked_reason'] == f'1 image: {reason}'
    assert holders(cloud, image) == [paris]
    paris.images.update(image, geo_policy='sites', geo_sites='nantes')
    cloud.wait_for(lambda: paris.status().drain.safe)
    assert holders(cloud, image) == [paris, nantes]


def ask_to_leave(node):
    """Run the last step of ``site leave`` without the command's checks."""
    agent = local.local_agent(node.api.program.conf)
    local_messages.LEAVE.call(agent, messages.Empty())


def test_p8_no_site_retires_a_site_that_skips_its_drain(cloud):
    paris, *_ = cloud
    create_and_read(cloud, paris, DATA, geo_policy='local')
    start_drain(paris)
    cloud.sleep(15)
    with pytest.raises(errors.PeerRefused, match='would lose image data'):
        ask_to_leave(paris)
    cloud.isolate(paris)
    cloud.sleep(60)
    with pytest.raises(errors.PeerRefused, match='none can be reached'):
        ask_to_leave(paris)


def test_a_drain_waits_while_disconnected_and_resumes(cloud):
    paris, *others = cloud
    cloud.isolate(paris)
    image = paris.images.create(DATA)
    cloud.sleep(60)
    command = cloud.background(paris.attempt, 'site', 'drain')
    cloud.sleep(10)
    assert paris.status().drain.pending == {
        image: 'no other site can be reached'
    }
    paris.run('site', 'drain', '--cancel')
    cloud.wait_for(command.done)
    assert 'the drain was cancelled' in command.result().messages
    start_drain(paris)
    cloud.heal()
    cloud.wait_for(lambda: paris.status().drain.safe)
    assert holders(others, image)


def test_a_full_site_accepts_no_handoff(cloud):
    paris, rennes, nantes = cloud
    for node in (rennes, nantes):
        node.restart(geo_store_size_limit=1)
    image = paris.images.create(DATA)
    assert paris.attempt('site', 'drain').output['stuck'] == {
        image: 'not enough free space for the image at site nantes, rennes'
    }
    nantes.restart(geo_store_size_limit=None)
    cloud.wait_for(lambda: paris.status().drain.safe, 900)
    assert nantes.has(image)


def test_p8_every_image_is_leased_with_few_requests(cloud, leases):
    paris, rennes, _ = cloud
    for number in range(30):
        paris.images.create(
            bytes([number]) * 5000, geo_policy='sites', geo_sites='rennes'
        )
    cloud.sleep(20)
    assert paris.run('site', 'drain')['images_handed_off'] == 30
    assert leases(rennes) == 30 and rennes.requests.count('/v1/leases') < 5


def test_p8_a_drain_waits_for_replica_verification(cloud, monkeypatch, leases):
    paris, rennes, _ = cloud
    create_and_read(cloud, paris, DATA, geo_policy='sites', geo_sites='rennes')
    verify = LocalChunkView.verify

    def verify_on_a_slow_disk(*arguments):
        time.sleep(60)  # in simulated time
        return verify(*arguments)

    monkeypatch.setattr(LocalChunkView, 'verify', verify_on_a_slow_disk)
    start_drain(paris)
    cloud.sleep(30)
    assert 'is still verifying' in paris.status().drain.blocked_reason
    assert leases(rennes) == 0
    cloud.wait_for(lambda: paris.status().drain.safe)
    assert leases(rennes) == 1


def test_a_queued_image_can_be_uploaded_elsewhere_after_a_drain(cloud):
    paris, rennes, _ = cloud
    image = paris.images.create()
    paris.run('site', 'drain')
    paris.stop()
    cloud.sync()
    rennes.images.upload(image, DATA)


def test_a_drain_waits_an_hour_for_an_unfinished_upload(cloud):
    paris, *_ = cloud
    image = paris.images.create()
    paris.api.db.image_update(
        paris.images.context, image, {'status': 'saving'}
    )
    command = cloud.background(paris.attempt, 'site', 'drain')
    cloud.sleep(10)
    assert 'has not finished' in paris.status().drain.pending[image]
    for node in cloud:
        node.clock_error = 3601
    cloud.wait_for(command.done)
    assert 'saving for over an hour' in command.result().output['stuck'][image]
