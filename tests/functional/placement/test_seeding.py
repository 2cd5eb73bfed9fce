# SPDX-License-Identifier: Apache-2.0
"""An image file becomes a node's replica only if it is the image's data."""

import os
import random

import pytest

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records.resolution import resolved_values
from glance_geo.store import upload
from tests.support.cloud.programs import CommandFailed
from tests.support.image_data.packs import flip_data

DATA = random.Random(1).randbytes(2_500_000) + bytes(300_000) + b'end'
CORRUPT = DATA[:-1] + b'?'


@pytest.fixture
def cloud(make_cloud):
    return make_cloud('paris', 'rennes')


@pytest.fixture
def image(cloud):
    """A private image, of which rennes has no data."""
    paris, _ = cloud
    image = paris.images.create(DATA, visibility='private')
    cloud.sync()
    return image


@pytest.fixture
def file(tmp_path):
    path = tmp_path / 'image.raw'
    path.write_bytes(DATA)
    return path


def seed(node, image, path):
    """Store a file as a replica, and return the bytes that were added."""
    (row,) = node.run('prefetch', image, '--from-file', path)
    return row['added_bytes']


def assert_refused(node, image, path, reason):
    with pytest.raises(CommandFailed, match=reason):
        seed(node, image, path)
    node.run('store', 'gc')
    usage = node.run('store', 'show')
    assert usage['images'] == usage['pack_bytes'] == 0


def test_a_file_becomes_an_evictable_replica_once(cloud, image, file):
    _, rennes = cloud
    assert seed(rennes, image, file) > 0
    assert seed(rennes, image, file) == 0
    rennes.run('store', 'gc')
    assert rennes.images.download(image) == DATA
    assert rennes.status().transfers.received.total_bytes() == 0
    rennes.run('prefetch', 'cancel', '--all')
    assert rennes.run('image', 'evict', image)['stored_bytes']


def test_p2_a_wrong_file_stores_nothing(cloud, image, file, monkeypatch):
    _, rennes = cloud
    with monkeypatch.context() as patch:
        patch.setattr('glance_geo.core.images.chunker.AVERAGE', 16384)
        assert_refused(rennes, image, file, 'other chunks')
    file.write_bytes(DATA[:-1])
    assert_refused(rennes, image, file, f'has {len(DATA) - 1} bytes, but')
    file.write_bytes(CORRUPT)
    assert_refused(rennes, image, file, 'its sha512 hash differs')
    file.unlink()
    assert_refused(rennes, image, file, 'No such')
    os.mkfifo(file)
    assert_refused(rennes, image, file, 'not a regular')


def test_p2_chunks_are_compared_if_the_image_has_no_hash(cloud, image, file):
    _, rennes = cloud
    no_hash = dict.fromkeys(('os_hash_algo', 'os_hash_value', 'checksum'))
    rennes.records.update(
        'image',
        image,
        lambda r: {'data': resolved_values(r)['data'] | no_hash},
    )
    file.write_bytes(CORRUPT)
    assert_refused(rennes, image, file, 'its chunks differ')


def test_an_image_without_data_in_the_geo_store_is_refused(cloud, file):
    paris, _ = cloud
    image = paris.images.create()
    assert_refused(paris, image, file, 'not active')
    location = {
        'url': 'http://example.org/a',
        'metadata': {},
        'status': 'active',
    }
    paris.api.db.image_update(
        paris.images.context,
        image,
        {'status': 'active', 'locations': [location]},
    )
    assert_refused(paris, image, file, 'type geo')


@pytest.mark.parametrize(
    'properties', [{'geo_zones': 'paris'}, {'geo_policy': 'local'}]
)
def test_p7_placement_applies_to_a_file(cloud, image, file, properties):
    paris, rennes = cloud
    paris.images.update(image, **properties)
    cloud.sync()
    assert_refused(rennes, image, file, 'not allowed at site')


@pytest.mark.parametrize(
    'reason', ['not allowed', 'not active', 'changed while']
)
def test_a_change_after_the_check_leaves_no_replica(
    cloud, image, file, monkeypatch, reason
):
    _, rennes = cloud
    change = {
        'not allowed': lambda: rennes.images.update(image, geo_zones='paris'),
        'not active': lambda: rennes.images.delete(image),
        'changed while': lambda: file.write_bytes(CORRUPT),
    }[reason]
    write_chunks = upload.write_chunks

    def change_and_write(*arguments):
        change()
        return write_chunks(*arguments)

    monkeypatch.setattr(upload, 'write_chunks', change_and_write)
    assert_refused(rennes, image, file, reason)


@pytest.mark.parametrize(
    'visibility, scope, is_shared',
    [
        ('private', 'project', False),
        ('public', 'project', True),
        ('private', 'site', True),
    ],
)
def test_p7_the_deduplication_scope_applies(
    cloud, image, file, visibility, scope, is_shared
):
    _, rennes = cloud
    rennes.restart(geo_dedup_scope=scope)
    rennes.images.update(image, visibility=visibility)
    seed(rennes, image, file)
    rennes.images.create(DATA)
    rennes.images.of('other').create(DATA)
    copies = rennes.run('store', 'show')['stored_bytes'] // 2_500_000
    assert copies == (1 if is_shared else 2)


def test_a_partial_replica_is_completed_in_its_own_domain(cloud, image, file):
    _, rennes = cloud
    (manifest,) = read_image_info(rennes.records.get('image', image)).manifests
    rennes.store.add_replica(image, manifest, 'previous-owner')
    seed(rennes, image, file)
    assert rennes.has(image)


def test_p2_undetected_damage_is_repaired_at_the_home_site(cloud, image, file):
    paris, _ = cloud
    flip_data(paris.store.directory.packs, DATA, 1_000_000)
    assert 0 < seed(paris, image, file) < len(DATA) / 10
    assert paris.images.download(image) == DATA
    assert not paris.store.cached_replicas(), 'the upload became evictable'


def test_a_full_store_keeps_nothing(cloud, image, file):
    _, rennes = cloud
    rennes.restart(geo_store_size_limit=1)
    assert_refused(rennes, image, file, 'does not fit')


def test_p5_a_running_download_ends(cloud, image, file):
    _, rennes = cloud
    rennes.reload(transfer_rate='50K')
    rennes.run('prefetch', image)
    cloud.sleep(10)
    seed(rennes, image, file)
    cloud.sleep(60)
    status = rennes.status()
    assert not status.pulling
    assert 0 < status.transfers.received.total_bytes() < len(DATA) / 2
