# SPDX-License-Identifier: Apache-2.0
"""Disks that are full, real ones (small, in memory, which needs root): what
frees space finds room for it, and what may wait stops before."""

import itertools

import pytest

from glance_geo.core import errors
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.backends.sqlite import backend
from glance_geo.db.records import limits
from glance_geo.db.records.record_store import RecordStore
from glance_geo.disk import free_space
from glance_geo.operations import record_files
from glance_geo.replication.replicas import watcher
from glance_geo.replication.sync import bootstrap
from tests.support import agents, disks
from tests.support.agents import Site, wait
from tests.support.batched_audits import Counting
from tests.support.disks import fill
from tests.support.marked_pages import Marked
from tests.support.small_stores import BIG, MB, OTHER, SMALL, create, fetch

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
disk = disks.disk


def test_p3_on_a_full_disk_metadata_can_still_be_deleted(disk):
    folder = disk('metadata', 64)
    store = RecordStore(
        backend.open_backend(f'sqlite:///{folder}/m.db'), 'paris'
    )
    other = RecordStore(MemoryBackend(), 'rennes')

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
    fill(folder, limits.RESERVE + MB)
    with pytest.raises(errors.BackendUnavailable, match='for deletions'):
        for number in itertools.count():
            image(store, f'i{number}', 'y' * 5000)
    last = number
    assert last > 10
    # What other sites send comes in a little longer, deletions always.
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
    assert free_space.free(folder) > 0
    store.backend.close()


def large(rng, count):
    """A site with images of 50 KB, which don't compress."""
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


def test_a_file_that_is_asked_for_leaves_the_site_its_room(disk, rng):
    folder = disk('site', 70)
    records = list(large(rng, 400).list('image'))
    path = folder / 'export.geo'
    with pytest.raises(errors.DiskFull, match='export.geo'):
        record_files.write(str(path), records, len(records))
    assert not list(folder.iterdir())
    record_files.write(str(path), records[:50], 50)
    assert path.exists()


def test_p1_a_site_begins_anew_only_if_what_it_gets_has_room(disk, rng):
    folder = disk('site', 70)
    store = RecordStore(
        backend.open_backend(f'sqlite:///{folder}/m.db'), 'rennes'
    )
    store.create('image', 'mine', lambda present: {'name': 'x'})
    begun, peer = [], Marked(large(rng, 400))

    def check(count, size):
        limits.check_free_space(store.backend, count, size)

    with pytest.raises(errors.DiskFull, match='--export'):
        bootstrap.run(store, peer, begun.append, directory=str(folder))
    assert free_space.free(folder) > 50 * MB, 'nothing is left of it'
    fill(folder, 30 * MB)
    with pytest.raises(errors.DiskFull, match='Nothing was changed'):
        bootstrap.run(store, peer, begun.append, check_space=check)
    assert not begun and store.get('image', 'mine')
    (folder / 'something else').unlink()
    bootstrap.run(store, peer, begun.append, check_space=check)
    assert begun and store.get('image', 'i399')
    store.backend.close()


def test_p8_a_full_disk_without_a_limit_is_made_room_on(
    disk, tmp_path, authority, rng, monkeypatch
):
    monkeypatch.setattr(watcher, '_DUE_SECONDS', 0.1)
    chunks = disk('rennes/chunks', 160)
    made = [Site(name, tmp_path, authority) for name in ('paris', 'rennes')]
    for site in made:
        site.serve()
    for site, peer in zip(made, reversed(made), strict=True):
        site.connect([peer])
    for site in made:
        site.run()
    paris, rennes = made
    try:
        copy = create(paris, SMALL, rng.randbytes(70 * MB))
        fetch(rennes, SMALL, copy)
        rennes.store.request_space = rennes.agent.chunks.maintenance.free_space
        kept = create(rennes, OTHER, rng.randbytes(90 * MB))
        assert not rennes.store.find_image_id([SMALL], copy)
        # What is wanted and can't fit takes nothing from anybody.
        create(paris, BIG, rng.randbytes(150 * MB), geo_policy='everywhere')
        wait(
            lambda: (
                BIG in rennes.agent.chunks.puller.attempts.states()
                and rennes.agent.chunks.puller.attempts.states()[BIG].error
            )
        )
        assert rennes.store.find_image_id([OTHER], kept)
        assert free_space.free(chunks) > 40 * MB
        create(rennes, SMALL[:-1] + '6', rng.randbytes(10 * MB))
    finally:
        for site in made:
            site.stop()
