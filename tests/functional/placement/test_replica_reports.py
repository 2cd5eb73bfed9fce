# SPDX-License-Identifier: Apache-2.0
"""P8, P9: replica reports describe verified data.

A lost replica is withdrawn, and a required replica is downloaded again. Only
lost data counts as damage, and an alert ends with its cause.
"""

import random
import shutil

import pytest

from glance_geo.core import errors
from glance_geo.replication.replicas.chunk_backend import ChunkBackend
from glance_geo.replication.replicas.index_pages import ReportCompactor
from glance_geo.store.chunks import gc
from tests.support.cloud.programs import CommandFailed
from tests.support.cloud.replicas import (
    create_and_read,
    damage_manifest,
    delete_packs,
    holders,
    states,
)
from tests.support.image_data.packs import flip_data

DATA = random.Random(1).randbytes(600_000)


def health(node):
    return node.attempt('check').output['summary']


@pytest.mark.parametrize(
    'loss', ['store', 'packs', 'rollback', 'while running']
)
def test_p9_lost_replicas_are_withdrawn_or_downloaded_again(cloud, loss):
    paris, rennes, nantes = cloud
    store, snapshot = rennes.data / 'chunks', rennes.directory / 'snapshot'
    shutil.copytree(store, snapshot)
    cached = create_and_read(cloud, paris, DATA, rennes)
    required = create_and_read(
        cloud, paris, DATA[::-1], geo_policy='everywhere'
    )
    assert states(nantes, cached)['rennes'] == 'complete'
    assert rennes.has(required)
    if loss == 'while running':
        rennes.run('store', 'gc')
        delete_packs(rennes)
        rennes.attempt('store', 'gc')
    else:
        rennes.stop()
        shutil.rmtree(store / 'packs' if loss == 'packs' else store)
        if loss == 'rollback':
            snapshot.rename(store)
        elif loss == 'store':
            rennes.run('store', 'accept')
        rennes.start()
    cloud.sleep(30)
    assert all(states(node, cached)['rennes'] == 'none' for node in cloud)
    assert rennes.has(required)
    assert rennes.images.download(cached) == DATA


def test_p9_store_check_reports_the_replicas_that_an_emptied_store_lacks(
    cloud,
):
    paris, rennes, _ = cloud
    image = create_and_read(cloud, paris, DATA, rennes)
    for node in (paris, rennes):
        assert node.run('store', 'check') == []
        node.stop()
        shutil.rmtree(node.data / 'chunks')
        node.run('store', 'accept')
        (problem,) = node.attempt('store', 'check').output
        assert (problem['kind'], problem['object']) == ('image', image)


def test_p2_the_scrubber_finds_damage_and_the_agent_repairs_it(cloud):
    paris, *_ = cloud
    image = create_and_read(cloud, paris, DATA, geo_policy='replicas')
    for node in holders(cloud, image):
        flip_data(node.store.directory.packs, DATA, 200_000)
        node.clock_error = 8 * 86_400  # The weekly pass is due.
        node.restart()
        cloud.sleep(30)
        assert node.status().store.scrub.damaged_chunks == 1
        assert node.has(image) and not node.status().store.damaged


@pytest.mark.parametrize('end', ['deleted', 'repaired'])
def test_p9_a_damage_alert_ends_with_its_cause(cloud, end):
    paris, *_ = cloud
    image = create_and_read(cloud, paris, DATA)
    packs = {path: path.read_bytes() for path in paris.store.pack_files()}
    delete_packs(paris)
    paris.attempt('store', 'gc')
    assert image in paris.status().store.damaged
    assert 'damaged data' in health(paris)
    if end == 'deleted':
        paris.images.delete(image)
    else:
        for path, content in packs.items():
            path.write_bytes(content)
        paris.run('store', 'gc')
    cloud.wait_for(lambda: 'damaged' not in health(paris), 30)


def test_p9_a_replica_that_a_drain_handed_over_can_be_damaged(cloud):
    paris, *others = cloud
    image = paris.images.create(DATA)
    paris.run('site', 'leave')
    (home,) = holders(others, image)
    cloud.sleep(60)
    delete_packs(home)
    home.attempt('store', 'gc')
    assert image in home.status().store.damaged


def test_p9_status_shows_the_error_that_stops_garbage_collection(cloud):
    paris, *_ = cloud
    create_and_read(cloud, paris, DATA)
    with paris.store.index.transaction() as connection:
        connection.execute('DELETE FROM packs')
    with pytest.raises(CommandFailed):
        paris.run('store', 'gc')
    assert 'rebuild-index' in paris.status().store.error


@pytest.mark.parametrize(
    'step',
    [(ReportCompactor, 'process_record'), (ChunkBackend, 'release')],
    ids=['watcher', 'controller'],
)
def test_p9_a_failing_replica_task_degrades_the_agent(
    cloud, monkeypatch, step
):
    paris, *_ = cloud

    cloud.wait_for(lambda: paris.status().health == 'ready')

    def fail(*arguments):
        raise errors.StoreUnusable('input/output error')

    monkeypatch.setattr(*step, fail)
    paris.images.create(DATA)
    cloud.wait_for(lambda: paris.status().health == 'degraded', 10)
    assert 'input/output error' in health(paris)
    monkeypatch.undo()
    cloud.wait_for(lambda: paris.status().health == 'ready')


def test_p8_a_damaged_replica_is_dropped_to_unblock_gc(cloud):
    paris, rennes, _ = cloud
    image = create_and_read(cloud, paris, DATA, rennes)
    damage_manifest(rennes, image)
    rennes.restart()
    assert rennes.attempt('store', 'gc').output['blocked'] == [image]
    assert rennes.run('store', 'gc')['blocked'] == []
    assert rennes.run('store', 'show')['images'] == 0
    assert rennes.images.download(image) == DATA


def test_p8_chunks_reused_by_a_transfer_are_protected_from_gc(
    cloud, monkeypatch
):
    """The chunks belong to a replica that was just evicted."""
    paris, rennes, _ = cloud
    evicted = create_and_read(cloud, paris, DATA, rennes)
    image = create_and_read(cloud, paris, DATA)
    sweep = gc.sweep

    def pull_and_sweep(*arguments):
        monkeypatch.undo()
        rennes.run('prefetch', image, '--wait')
        return sweep(*arguments)

    monkeypatch.setattr(gc, 'sweep', pull_and_sweep)
    rennes.run('image', 'evict', evicted)
    cloud.sleep(20)
    assert gc.sweep is sweep and rennes.has(image)
    assert rennes.status().transfers.received.total_bytes() < 1.1 * len(DATA)
