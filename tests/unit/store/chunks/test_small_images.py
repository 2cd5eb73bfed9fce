# SPDX-License-Identifier: Apache-2.0
"""The fixed cost of storing an image, and packs shared by small images."""

import os
import threading

import pytest

from glance_geo.core import errors
from glance_geo.core.images.manifest import Extent, ManifestBuilder
from glance_geo.store.chunks import consistency, locks, open_packs
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.image_data import chunks
from tests.support.image_data.chunks import (
    IMAGE,
    OTHER,
    data_of,
    get,
    put,
    release,
)

store = chunks.store  # a fixture

SMALL = 100_000


def test_a_small_image_takes_no_thread_and_two_syncs(store, monkeypatch):
    """One sync is for the data; SQLite makes the other one for the index."""
    put(store, data_of(SMALL))
    synced = []
    for name in ('fsync', 'fdatasync'):
        monkeypatch.setattr(os, name, synced.append)
    monkeypatch.setattr(store.index, 'register', None)
    monkeypatch.setattr(threading.Thread, 'start', None)
    data = data_of(SMALL, 2)
    assert get(store, put(store, data, OTHER), image=OTHER) == data
    assert len(synced) == 1 and len(store.pack_files()) == 1


def test_packs_are_shared_until_they_are_large(store, monkeypatch):
    monkeypatch.setattr(open_packs, '_REUSE_BELOW_BYTES', 3 * SMALL)
    images = [(f'{n:036d}', data_of(SMALL, n, holes=False)) for n in range(8)]
    stored = [put(store, data, image) for image, data in images]
    assert len(store.pack_files()) == 3
    for (image, data), result in zip(images, stored, strict=True):
        assert get(store, result, image=image) == data
    # A shared pack without a writer is garbage-collected like any other.
    for image, _ in images:
        release(store, image)
    store.collect()
    assert not store.pack_files()


def test_p1_aborted_writer_removes_only_its_own_data(store):
    first = put(store, data_of(SMALL))
    (path,) = store.pack_files()
    size = path.stat().st_size
    writer = store.session()
    writer.put_blob(data_of(2 * SMALL, 2, holes=False))
    writer._pack._stream.flush()
    assert path.stat().st_size > size + SMALL
    writer.abort()
    assert path.stat().st_size == size == store.used_bytes()
    assert get(store, first) == data_of(SMALL)
    put(store, data_of(SMALL, 3), OTHER)
    assert len(store.pack_files()) == 2


def test_p1_pack_with_unindexed_entries_is_not_appended_to(store):
    """Appending would hide that the pack holds unindexed entries."""
    put(store, data_of(SMALL))
    with store.index.transaction() as connection:  # restore an older index
        for table in ('refs', 'chunks', 'packs'):
            connection.execute(f'DELETE FROM {table}')  # noqa: S608
    put(store, data_of(SMALL, 2), OTHER)
    assert len(store.pack_files()) == 2
    with pytest.raises(errors.StoreUnusable, match='rebuild-index'):
        store.collect()


@pytest.mark.parametrize('damage', ['removed', 'cut short'])
def test_p2_missing_or_truncated_pack_is_not_appended_to(store, damage):
    put(store, data_of(SMALL))
    (path,) = store.pack_files()
    if damage == 'removed':
        path.unlink()
    else:
        os.truncate(path, SMALL // 2)
    data = data_of(SMALL, 2)
    assert get(store, put(store, data, OTHER), image=OTHER) == data
    assert store.check_consistency() and store.damage_count() > 0


def test_p8_deletion_during_a_consistency_check_is_not_undone(
    store, monkeypatch
):
    """The pack was longer than its indexed size at the time of the query."""
    writer, builder = store.session(), ManifestBuilder()
    for part in (*builder.add(Extent(SMALL, None)), *builder.finish()):
        writer.put_blob(part)
    name = writer.put_blob(builder.root())
    writer._pack._stream.flush()
    is_unused = locks.is_unused

    def after_all(path):
        if not store.refs.all():
            writer.commit((IMAGE, name, '0' * 16))
            store.refs.drop(IMAGE, name, '0' * 16)
            store.open_packs.close()
        return is_unused(path)

    monkeypatch.setattr(consistency, 'is_unused', after_all)
    store.check_consistency()
    assert not store.refs.all()


def test_data_appended_after_gc_counts_as_live(store):
    put(store, data_of(SMALL, holes=False))
    other = ChunkStore(store.path)  # like the agent next to glance-api
    other.collect()
    other.close()
    put(store, data_of(SMALL, 2, holes=False), OTHER)
    assert len(store.pack_files()) == 1
    assert store.live_bytes() == store.used_bytes() > 2 * SMALL
