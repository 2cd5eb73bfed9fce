# SPDX-License-Identifier: Apache-2.0
"""P9: a node notices that it cannot write, or that it has the wrong disk."""

import contextlib
import shutil
import sqlite3
import subprocess

import pytest

from glance_geo.core import health
from glance_geo.disk import sqlite
from glance_geo.replication.monitoring import write_probe
from tests.model.disks import refuses_to_start, unmounted
from tests.support.agents import membership
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import create_and_read
from tests.support.image_data import disks
from tests.support.sites import labs

pytestmark = pytest.mark.faults

disk = disks.disk  # a fixture
DATA = bytes(range(256)) * 400
_DETECTION_SECONDS = write_probe.INTERVAL_SECONDS + 1


def problems(node):
    return health.summary(node.status())[1]


def mount(*words):
    subprocess.run(['mount', *words], check=True)


@contextlib.contextmanager
def read_only(directory):
    # A file system with open files cannot be remounted.
    mount('--bind', '-o', 'ro', directory, directory)
    yield
    subprocess.run(['umount', '-l', directory], check=True)


@contextlib.contextmanager
def full(directory):
    filler = disks.fill(directory, 0)
    yield
    filler.unlink()


@contextlib.contextmanager
def without_inodes(directory):
    with contextlib.suppress(OSError):
        for number in range(200):
            (directory / f'filler{number}').touch()
    yield
    for path in directory.glob('filler*'):
        path.unlink()


@pytest.mark.parametrize('restarts', [False, True])
@pytest.mark.parametrize('fault', [read_only, full, without_inodes])
@pytest.mark.parametrize('store', ['metadata backend', 'chunk store'])
def test_p9_an_unwritable_disk_is_reported_until_it_is_repaired(
    make_cloud, disk, store, fault, restarts
):
    (node,) = cloud = make_cloud('paris')
    directory = disk('disk', 80)
    mount('-o', 'remount,nr_inodes=100', directory)
    node.lose_disk()
    if store == 'chunk store':
        node.start(geo_store_datadir=directory)
    else:
        node.start(metadata_backend=f'sqlite:///{directory}/metadata.db')
    image = node.images.create(DATA)
    if restarts:
        node.stop()
    with fault(directory):
        if restarts:
            node.start()
        cloud.sleep(_DETECTION_SECONDS)
        assert f'cannot write to its {store}' in problems(node)
        assert node.status().health == 'failing'
        assert node.images.download(image) == DATA
    cloud.sleep(3 * _DETECTION_SECONDS)
    assert node.status().health == 'ready', problems(node)
    assert node.images.download(node.images.create(DATA[1:])) == DATA[1:]


def test_p9_a_write_that_hangs_is_reported():
    now, seen = [0.0], []

    def hang():
        for now[0] in (1, write_probe.TIMEOUT_SECONDS + 1):
            seen.append([*probe.failures()])

    probe = write_probe.WriteProbe({'disk': hang}, lambda: now[0])
    probe.run()
    assert seen == [[], ['disk']] and not probe.failures()


def test_p9_a_store_at_its_size_limit_is_reported(make_cloud, rng):
    (node,) = make_cloud('paris')
    node.images.create(rng.randbytes(2 << 20))
    node.restart(geo_store_size_limit=1)
    assert 'geo_store_size_limit' in problems(node)
    assert node.status().health == 'degraded'


def test_p1_a_chunk_disk_that_disappears_takes_no_uploads(make_cloud):
    (node,) = cloud = make_cloud('paris')
    image, chunks = node.images.create(DATA), node.data / 'chunks'
    with unmounted(chunks):
        cloud.sleep(_DETECTION_SECONDS)
        assert 'unmounted or replaced' in problems(node)
        with pytest.raises(RequestFailed, match='HTTP 503'):
            node.images.create(DATA)
        node.stop()
        assert refuses_to_start(node)
        for command in ('check', 'rebuild-index'):
            assert 'store accept' in node.attempt('store', command).messages
        assert not (chunks / 'format').exists()
    node.start()
    assert node.images.download(image) == DATA


def test_p8_an_unmounted_disk_is_not_taken_for_damage(make_cloud):
    (node,) = cloud = make_cloud('paris')
    image = node.images.create(DATA)
    assert node.images.download(image) == DATA
    with unmounted(node.data / 'chunks'):
        with pytest.raises(RequestFailed):
            node.images.download(image)
        cloud.sleep(_DETECTION_SECONDS)
    assert node.images.download(image) == DATA
    cloud.wait_for(lambda: node.status().health == 'ready')


def test_p1_no_database_is_created_on_an_empty_mount_point(tmp_path):
    path = tmp_path / 'disk' / 'database'
    path.parent.mkdir()
    pool = sqlite.ConnectionPool(path, lambda: sqlite.connect(path))
    with contextlib.closing(pool), pool.lend() as first:
        first.execute('CREATE TABLE t (n)')
        with unmounted(path.parent):
            with pytest.raises(sqlite3.Error, match='unmounted or replaced'):
                pool.acquire()
            assert not path.exists()
        with pool.lend() as second:
            assert second.execute('SELECT n FROM t').fetchall() == []


def test_p1_only_the_accepted_store_is_used(make_cloud):
    (node,) = make_cloud('paris')
    assert 'is running' in node.attempt('store', 'accept').messages
    node.stop()
    with unmounted(node.data / 'chunks'):
        node.run('store', 'accept')
        node.start()
        node.stop()
    assert refuses_to_start(node)


def test_p1_a_node_with_image_data_needs_its_metadata_disk(make_cloud):
    (node,) = cloud = make_cloud('paris')
    directory = node.directory / 'metadata'
    node.restart(metadata_backend=f'sqlite:///{directory}/metadata.db')
    image = node.images.create(DATA)
    with unmounted(directory):
        cloud.sleep(_DETECTION_SECONDS)
        assert 'unmounted or replaced' in problems(node)
        node.stop()
    with unmounted(directory):
        assert refuses_to_start(node) and refuses_to_start(node)
    node.start()
    assert node.images.download(image) == DATA


def test_a_store_of_an_earlier_release_is_adopted(make_cloud):
    (node,) = make_cloud('paris')
    image = node.images.create(DATA)
    node.records.backend.delete('local/paris/store/paris')
    node.stop()
    (node.data / 'chunks' / 'id').unlink()
    node.start()
    assert node.images.download(image) == DATA
    node.stop()
    shutil.rmtree(node.data / 'chunks')
    assert refuses_to_start(node)


def test_p3_a_node_with_a_corrupt_index_replicates_metadata(make_cloud):
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    image = paris.images.create(DATA)
    paris.stop()
    for path in paris.data.glob('chunks/index.db*'):
        path.unlink()
    (paris.data / 'chunks' / 'index.db').write_bytes(DATA)
    paris.start()
    other = rennes.images.create(DATA[1:], geo_policy='everywhere')
    cloud.sleep(30)
    assert paris.status().vector == rennes.status().vector
    assert 'store rebuild-index' in problems(paris)
    paris.stop()
    paris.run('store', 'rebuild-index')
    paris.start()
    cloud.wait_for(lambda: paris.has(other))
    assert rennes.images.download(image) == DATA


def test_p9_healthcheck_fails_while_glance_api_cannot_write(tmp_path):
    lab = labs.Lab(tmp_path)
    lab.workers = 1
    lab.up(['paris'])
    try:
        client = labs.Client(lab, 'paris')
        image = client.create(data=DATA)
        assert client.http.get('/healthcheck').status_code == 200
        for role in ('agent', 'glance-api'):
            lab.kill('paris', role)
        for path in tmp_path.glob('paris/chunks/index.db*'):
            path.unlink()
        (tmp_path / 'paris/chunks/index.db').write_bytes(DATA)
        lab.start('paris', 'glance-api')
        labs.wait(lambda: client.http.get('/healthcheck').is_error, 120)
        text = client.http.get('/healthcheck').text
        assert 'its chunk store' in text and str(tmp_path) not in text
        assert client.show(image) and client.read(image).status_code == 503
    finally:
        lab.down()


def rejects_images(node):
    try:
        node.images.create(DATA[1:])
    except RequestFailed as error:
        return error.status == 503
    return False


@contextlib.contextmanager
def booted_without_disk(node):
    """Reboot a node before the disk of its metadata and chunks is mounted."""
    node.kill()
    for fence in node.directory.glob('*.number'):
        fence.unlink()
    with unmounted(node.data):
        yield
        node.kill()


@pytest.mark.parametrize('situation', ['connected', 'isolated', 'no agent'])
def test_p1_a_late_mount_of_the_only_disk_loses_no_upload(cloud, situation):
    paris, rennes, _ = cloud
    image, queued = paris.images.create(DATA), paris.images.create()
    cloud.sync()
    with booted_without_disk(paris):
        if situation == 'isolated':
            cloud.isolate(paris)
        if situation != 'no agent':
            paris.start()
        assert rejects_images(paris)
        cloud.sleep(30)
        assert rejects_images(paris)
        cloud.heal()
        for _ in range(2):
            paris.restart()
            cloud.sleep(30)
            assert rejects_images(paris)
        with pytest.raises(RequestFailed, match='HTTP 503'):
            paris.images.upload(queued, DATA)
        check = paris.attempt('check', format=None)
        assert check.status == 2 and 'has earlier writes' in check.text
        assert 'store accept' in paris.attempt('site', 'resume').messages
        rennes.requests.clear()
        cloud.sleep(10)
        assert len(rennes.requests) < 50, 'the site must not pull in a loop'
    paris.start()
    cloud.wait_for(lambda: not any(n.attempt('check').status for n in cloud))
    assert not rejects_images(paris)
    assert rennes.images.download(image) == DATA


@pytest.mark.parametrize('has_started', [False, True])
@pytest.mark.parametrize('command', ['accept', 'bootstrap', 'restore'])
def test_one_command_recovers_a_replaced_disk(
    make_cloud, tmp_path, command, has_started
):
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    image = create_and_read(cloud, paris, DATA, rennes)
    paris.run('backup', 'create', tmp_path)
    paris.lose_disk()
    if has_started:
        paris.start()
        cloud.wait_for(lambda: 'has earlier writes' in problems(paris))
        paris.stop()
    paris.run(
        *{
            'accept': ('store', 'accept'),
            'bootstrap': ('site', 'bootstrap', '--from', 'rennes'),
            'restore': ('backup', 'restore', tmp_path, '--merge'),
        }[command]
    )
    paris.start()
    cloud.sync()
    cloud.wait_for(lambda: not rejects_images(paris))
    assert paris.images.download(image) == DATA


@pytest.mark.parametrize('by', ['peer', 'operator'])
def test_a_new_site_accepts_images_once_it_is_confirmed(make_cloud, by):
    (paris,) = cloud = make_cloud('paris')
    lyon = cloud.add('lyon')
    lyon.start()  # paris does not admit it yet.
    assert rejects_images(lyon) and 'has confirmed yet' in problems(lyon)
    if by == 'peer':
        membership.list_peer(paris, lyon)
        cloud.sync()
        cloud.isolate(lyon)
    else:
        lyon.stop()
        lyon.run('store', 'accept')
    lyon.restart()
    assert not rejects_images(lyon)


def test_a_second_node_needs_no_confirmation(make_cloud):
    cloud = make_cloud('paris/a', 'rennes')
    second = cloud.add('paris/b')
    cloud.isolate(second)
    second.start()
    assert not rejects_images(second)
