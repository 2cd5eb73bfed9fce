# SPDX-License-Identifier: Apache-2.0
"""Full disks, using small tmpfs mounts (requires root).

Operations that free space still succeed, and deferrable writes stop before the
disk is full.
"""

import contextlib
import itertools

import pytest

from glance_geo.core import errors
from glance_geo.db.backends.sqlite import backend
from glance_geo.db.records import limits
from glance_geo.db.records.record_store import RecordStore
from glance_geo.disk import free_space
from glance_geo.operations import record_files
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap
from tests.support.cloud.replicas import MB, create_and_read, states
from tests.support.image_data import disks
from tests.support.image_data.disks import fill
from tests.support.records.batched_audits import Counting
from tests.support.records.marked_pages import Marked
from tests.support.records.stored_records import memory_store

pytestmark = pytest.mark.faults

disk = disks.disk  # a fixture


def test_p3_on_a_full_disk_metadata_can_still_be_deleted(disk):
    directory = disk('metadata', 64)
    store = RecordStore(
        backend.open_backend(f'sqlite:///{directory}/m.db'), 'paris'
    )
    other = memory_store('rennes')

    def image(at, id, text='x'):
        return at.create(
            'image',
            id,
            lambda present: {
                'prop:text': {'value': text, 'removed': False},
                'home': at.site,
                'owner': 'demo',
            },
        )

    image(store, 'first')
    fill(directory, limits.RESERVE + MB)
    with pytest.raises(errors.BackendUnavailable, match='for deletions'):
        for number in itertools.count():
            image(store, f'i{number}', 'y' * 5000)
    last = number
    assert last > 10
    # Replicated writes are accepted a little longer, and deletions always.
    with pytest.raises(errors.BackendUnavailable, match='for deletions'):
        for number in itertools.count():
            store.merge(image(other, f'r{number}', 'y' * 5000))
    assert number > 50
    for id in [f'i{n}' for n in range(last)]:
        store.update(
            'image',
            id,
            lambda present: {
                'deletion': {
                    'status': 'deleted',
                    'deleted': True,
                    'deleted_at': 1,
                }
            },
        )
    gone = other.update(
        'image',
        'r0',
        lambda present: {
            'deletion': {'status': 'deleted', 'deleted': True, 'deleted_at': 1}
        },
    )
    assert store.merge(gone)
    assert free_space.free(directory) > 0
    store.backend.close()


def large(rng, count):
    """Return a record store with incompressible image records of 50 KB."""
    store = RecordStore(Counting(), 'paris')
    for number in range(count):
        store.create(
            'image',
            f'i{number}',
            lambda present: {
                'prop:x': {
                    'value': rng.randbytes(25_000).hex(),
                    'removed': False,
                }
            },
        )
    return store


def test_export_keeps_the_free_space_reserve(disk, rng):
    directory = disk('site', 70)
    records = list(large(rng, 400).list('image'))
    path = directory / 'export.geo'
    with pytest.raises(errors.DiskFull, match='export.geo'):
        record_files.write(str(path), records, len(records))
    assert not list(directory.iterdir())
    record_files.write(str(path), records[:50], 50)
    assert path.exists()


def test_p1_bootstrap_starts_only_with_enough_space(disk, rng):
    directory = disk('site', 70)
    store = RecordStore(
        backend.open_backend(f'sqlite:///{directory}/m.db'), 'rennes'
    )
    store.create('image', 'mine', lambda present: {'name': 'x'})
    begun, peer = [], Marked(large(rng, 400))

    def check(count, size):
        limits.check_free_space(store.backend, count, size)

    with pytest.raises(errors.DiskFull, match='--export'):
        bootstrap.run(
            SystemClock(), store, peer, begun.append, directory=str(directory)
        )
    assert free_space.free(directory) > 50 * MB, 'nothing is left of it'
    fill(directory, 30 * MB)
    with pytest.raises(errors.DiskFull, match='Nothing was changed'):
        bootstrap.run(
            SystemClock(), store, peer, begun.append, check_space=check
        )
    assert not begun and store.get('image', 'mine')
    (directory / 'something else').unlink()
    bootstrap.run(SystemClock(), store, peer, begun.append, check_space=check)
    assert begun and store.get('image', 'i399')
    store.backend.close()


@pytest.mark.usefixtures('disk')  # It skips the test without root.
def test_p8_full_disk_triggers_eviction_without_a_limit(make_cloud, rng):
    cloud = make_cloud('paris')
    paris, rennes = *cloud, cloud.add('rennes')
    with contextlib.closing(disks.SmallDisks()) as mounts:
        # 32 MiB of a disk are reserved for deletions.
        chunks = mounts.mount(rennes.data / 'chunks', 32 + 24)
        paris.stop()
        cloud.start()
        cached = create_and_read(cloud, paris, rng.randbytes(14 * MB), rennes)
        uploaded = rennes.images.create(rng.randbytes(16 * MB))
        assert not rennes.has(cached)
        # A required replica that cannot fit is not downloaded.
        large = create_and_read(
            cloud, paris, rng.randbytes(20 * MB), geo_policy='everywhere'
        )
        assert states(rennes, large)['rennes'] == 'does not fit'
        assert rennes.has(uploaded) and free_space.free(chunks) > 37 * MB
        rennes.images.create(rng.randbytes(4 * MB))
        rennes.kill()
