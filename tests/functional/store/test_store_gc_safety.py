# SPDX-License-Identifier: Apache-2.0
"""P1, P8: the chunk store deletes only data that is proven to be unreferenced.

Data that is unreadable, or missing from the index, is never treated as absent.
"""

import os
import shutil
import subprocess
import sys

import pytest

from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.core.images.manifest import name_of
from glance_geo.store.chunks import (
    check,
    consistency,
    directory,
    gc,
    packs,
    rebuild,
    references,
    sweep,
)
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.view import LocalChunkView
from tests.support.image_data import chunks, disks
from tests.support.image_data.chunks import (
    IMAGE,
    OTHER,
    data_of,
    get,
    put,
    release,
)
from tests.support.image_data.packs import (
    THIRD,
    copied,
    flip,
    names_of,
    problems,
    upload_as,
)

store = chunks.store  # fixtures
disk = disks.disk


def part_at(store, image, stored):
    """Return the pack file and position of the first manifest segment."""
    view = store.view([image], stored.manifest)
    name = view.manifest().segments[0].name
    place = view.locate([name])[name]
    return (
        store.directory.packs / f'{store.index.pack_file(place.pack)}.pack',
        place,
    )


def gc_and_compact(store):
    store.collect()
    store.compact()
    store.collect()


# -- deletion is based on one consistent snapshot ----------------------------
@pytest.mark.parametrize('deletion', ['drop', 'settle'])
def test_p8_deleting_an_identical_image_during_gc_mark_is_safe(
    store, monkeypatch, deletion
):
    data = data_of(700_000, holes=False)
    stored = put(store, data)
    put(store, data, OTHER)
    mark = sweep.mark

    def delete_then(*arguments):
        if store.refs.all(IMAGE):
            if deletion == 'drop':
                store.refs.drop(IMAGE, stored.manifest, '0' * 16)
            else:
                release(store, IMAGE)
        return mark(*arguments)

    monkeypatch.setattr(sweep, 'mark', delete_then)
    store.collect()
    monkeypatch.undo()
    assert not store.refs.all(IMAGE)
    store.collect()
    store.compact()
    assert get(store, stored, image=OTHER) == data


def test_p8_adding_a_replica_during_gc_sweep_is_safe(store, monkeypatch):
    data = data_of(300_000, holes=False)
    stored = upload_as(store, data, IMAGE, 'red')
    begin = gc._begin

    def begin_and_move(store):
        result = begin(store)
        store.add_replica(OTHER, stored.manifest, 'red')
        store.refs.drop(IMAGE, stored.manifest, '0' * 16)
        return result

    monkeypatch.setattr(gc, '_begin', begin_and_move)
    store.collect()
    monkeypatch.undo()
    store.collect()
    assert get(store, stored, image=OTHER) == data


def test_p8_a_reference_dropped_while_it_moves_stays_dropped(
    store, monkeypatch
):
    stored = put(store, data_of(300_000, holes=False))
    walk = LocalChunkView.walk

    def drop_then(view):
        store.refs.drop(IMAGE, stored.manifest, '0' * 16)
        return walk(view)

    monkeypatch.setattr(LocalChunkView, 'walk', drop_then)
    store.share(IMAGE, 'red')
    monkeypatch.undo()
    assert not store.refs.all()
    store.collect()
    assert not store.pack_files()


def test_p1_a_writer_that_lost_its_session_cannot_commit(store):
    """Garbage collection has removed data that the writer relied on."""
    session = store.session()
    name = session.put_blob(b'something')
    session.flush()
    (store.directory.sessions / session.id).unlink()
    store.collect()
    with pytest.raises(errors.StoreUnusable, match='Repeat the upload'):
        session.commit((IMAGE, name, 'x'))
    session.abort()
    assert not store.refs.all()


# -- unreadable data ---------------------------------------------------------
@pytest.mark.parametrize('damage', ['bit', 'row', 'quarantine'])
@pytest.mark.parametrize('part', ['root', 'segment'])
def test_p8_gc_keeps_the_chunks_of_a_damaged_manifest(store, part, damage):
    data = data_of(1_500_000, holes=False)
    stored = put(store, data)
    put(store, data_of(900_000, 2, False), OTHER)
    release(store, OTHER)
    view = store.view([IMAGE], stored.manifest)
    names = names_of(view)
    name = (
        stored.manifest if part == 'root' else view.manifest().segments[0].name
    )
    place = view.locate([name])[name]
    if damage == 'bit':
        flip(
            store.directory.packs
            / f'{store.index.pack_file(place.pack)}.pack',
            place.offset + place.stored // 2,
        )
    elif damage == 'row':
        with store.index.transaction() as connection:
            connection.execute('DELETE FROM chunks WHERE name = ?', (name,))
    else:
        store.damaged.quarantine(name, place, 'a test')
    for _ in range(2):
        stats = store.collect()
        assert stats.blocked == [IMAGE] and not stats.chunks
        store.compact()
    assert set(view.locate(names)) == set(names) - {name}
    assert IMAGE in {p.subject for p in check.check(store)}
    # Garbage collection resumes once the image is fetched again or deleted.
    release(store, IMAGE)
    store.collect()
    assert store.index.totals()[0] == 0 and not store.pack_files()


def test_p8_gc_keeps_the_chunks_of_a_damaged_replica_manifest(store, tmp_path):
    other = ChunkStore(tmp_path / 'other')
    replica = put(other, data_of(900_000, 4, False))
    copied(other, store, replica.manifest)
    path, place = part_at(store, THIRD, replica)
    flip(path, place.offset + 20)
    names = names_of(other.view([IMAGE], replica.manifest))
    for _ in range(3):
        assert store.collect().blocked == [THIRD]
        store.compact()
    assert len(store.view([THIRD], replica.manifest).missing(names)) == 1
    assert ('image', '1 of 2 chunks are missing') not in problems(store)
    assert [kind for kind, _ in problems(store)] == ['image']
    other.close()


def test_p8_a_partial_replica_does_not_block_gc(store, tmp_path):
    other = ChunkStore(tmp_path / 'other')
    replica = put(other, data_of(900_000, 4, False))
    store.add_replica(THIRD, replica.manifest, '')
    put(store, data_of(300_000), IMAGE)
    release(store, IMAGE)
    stats = store.collect()
    assert stats.chunks and not stats.blocked
    other.close()


def test_p2_quarantined_chunks_are_kept_and_recovered(store):
    """The disk was unmounted or failed temporarily."""
    data = data_of(900_000, holes=False)
    stored = put(store, data)
    hidden = store.path / 'hidden'
    store.directory.packs.rename(hidden)
    store.directory.packs.mkdir()
    with pytest.raises(errors.ImageDataUnavailable):
        get(store, stored)
    gc_and_compact(store)
    store.directory.packs.rmdir()
    hidden.rename(store.directory.packs)
    assert store.check_consistency()
    assert get(store, stored) == data
    gc_and_compact(store)
    assert get(store, stored) == data
    assert not problems(store, sample_fraction=1.0)


# -- a lost or outdated index ------------------------------------------------
def run_killed_writer(path, script):
    """Run a writer and kill it, so that the write-ahead log remains."""
    subprocess.run(
        [
            sys.executable,
            '-c',
            (
                'import os, sys\n'
                'from glance_geo.store.chunks.chunkstore import ChunkStore\n'
                'from tests.support.image_data.chunks import *\n'
                f'store = ChunkStore(sys.argv[1])\n{script}\n'
                'os.kill(os.getpid(), 9)\n'
            ),
            str(path),
        ],
        check=False,
    )


@pytest.mark.parametrize(
    'lost', ['log', 'empty', 'index', 'index and log', 'older', 'format too']
)
def test_p1_packs_that_the_index_does_not_know_are_never_removed(
    tmp_path, lost
):
    path = tmp_path / 'c'
    data = data_of(400_000)
    if lost == 'older':
        run_killed_writer(path, 'put(store, data_of(100_000, 3), OTHER)')
        ChunkStore(path).close()
        shutil.copy(path / 'index.db', tmp_path / 'backup')
    run_killed_writer(path, 'put(store, data_of(400_000))')
    before = sorted((path / 'packs').iterdir())
    index, log = path / 'index.db', path / 'index.db-wal'
    if lost in ('log', 'format too'):
        log.unlink()
    elif lost == 'empty':
        os.truncate(index, 0)
    elif lost == 'older':
        log.unlink()
        shutil.copy(tmp_path / 'backup', index)
    else:
        index.unlink()
    if lost == 'index and log':
        log.unlink()
    if lost == 'format too':
        (path / 'format').unlink()
    for _ in range(2):
        with pytest.raises(
            errors.StoreUnusable,
            match='no format' if lost == 'format too' else 'rebuild-index',
        ):
            ChunkStore(path).collect()
    assert sorted((path / 'packs').iterdir()) == before
    (path / 'format').write_text('glance_geo chunk store 2\n')
    rebuild.rebuild(path, '', [])
    store = ChunkStore(path)
    store.collect()
    assert not problems(store, sample_fraction=1.0)
    (ref,) = store.refs.all(IMAGE)
    assert get(store, ref) == data
    store.close()


def test_p1_an_index_replaced_under_a_running_store(store, tmp_path):
    put(store, data_of(400_000))
    with store.index.transaction() as connection:
        connection.execute('DELETE FROM packs')
        connection.execute('DELETE FROM chunks')
        connection.execute('DELETE FROM refs')
    for work in (store.collect, store.compact, store.check_consistency):
        with pytest.raises(errors.StoreUnusable, match='rebuild-index'):
            work()
    assert len(store.pack_files()) == 1
    assert 'pack' in [kind for kind, _ in problems(store)]


def test_p1_a_lost_reference_is_found_in_its_pack(store):
    data = data_of(400_000)
    stored = upload_as(store, data, IMAGE, 'red')
    with store.index.transaction() as connection:
        connection.execute('DELETE FROM refs')
    assert any(IMAGE in text for _, text in problems(store))
    store.collect()
    store.compact()
    assert get(store, stored) == data
    release(store, IMAGE)
    store.collect()
    assert not store.pack_files() and not store.refs.all()


def test_p1_the_unindexed_end_of_a_pack_is_scanned(store):
    """After a partial loss of the log, the index knows the pack but not its
    end.
    """
    data = data_of(400_000)
    stored = put(store, data)
    with store.index.transaction() as connection:
        connection.execute('DELETE FROM refs')
        connection.execute('DELETE FROM chunks')
        connection.execute('UPDATE packs SET entered = 0')
    store.collect()
    store.compact()
    assert get(store, stored) == data


def test_p1_a_torn_pack_of_a_killed_writer_is_reclaimed(store):
    writer = packs.PackWriter(store.directory.packs, store.index.register)
    writer.append(name_of(b'x'), packs.DATA, compression.RAW, b'x', 1)
    writer.close()
    (store.directory.packs / f'{"0" * 32}.pack').write_bytes(packs.MAGIC[:5])
    assert not consistency.unknown_packs(store)
    store.collect()
    assert not store.pack_files()


def test_p8_a_referenced_pack_stays_despite_a_wrong_live_count(store):
    data = data_of(900_000, holes=False)
    stored = put(store, data)
    with store.index.transaction() as connection:
        connection.execute('UPDATE packs SET live = 1')
    for path in store.pack_files():  # also make every header unreadable
        for entry in list(packs.entries(path)):
            flip(path, entry.offset - packs.HEADER_BYTES + 5)
    store.compact()
    assert get(store, stored) == data


# -- replicas that the metadata expects --------------------------------------
def test_p9_check_reports_missing_expected_replicas(store):
    stored = put(store, data_of(300_000))
    expected = [
        check.ExpectedReplica(image, frozenset({image}), manifest, True)
        for image, manifest in (
            (IMAGE, stored.manifest),
            (OTHER, stored.manifest),
            (THIRD, bytes(32)),
        )
    ]
    result = list(check.check(store, expected=expected))
    assert [(p.kind, p.subject) for p in result] == [
        ('image', OTHER),
        ('image', THIRD),
    ]


# -- reads do not depend on writes -------------------------------------------
@pytest.mark.parametrize('log', ['log', 'no log'])
@pytest.mark.parametrize('state', ['full', 'read-only'])
def test_p3_local_data_is_readable_on_an_unwritable_disk(
    disk, monkeypatch, state, log
):
    small_disk = disk('disk', 8)
    monkeypatch.setattr(references, '_TOUCH_INTERVAL_SECONDS', -10)
    monkeypatch.setattr(directory, 'RESERVE', 0)
    path = small_disk / 'c'
    run_killed_writer(
        path,
        'from glance_geo.store.chunks import directory\n'
        'directory.RESERVE = 0\nput(store, data_of(400_000))',
    )
    running = None
    if log == 'no log':
        ChunkStore(path).close()
        assert not (path / 'index.db-wal').exists()
    else:
        (path / 'index.db-shm').unlink()
        if state == 'full':
            running = ChunkStore(path)
    if state == 'full':
        disks.fill(small_disk, 0)
    else:
        subprocess.run(
            ['mount', '-o', 'remount,ro', str(small_disk)], check=True
        )
    for chunk_store in filter(None, (running, ChunkStore(path))):
        (ref,) = chunk_store.refs.all()
        assert get(chunk_store, ref) == data_of(400_000)
        assert not problems(chunk_store, sample_fraction=1.0)
        chunk_store.close()


def test_p3_a_failed_quarantine_does_not_change_the_read_error(
    store, monkeypatch
):
    stored = put(store, data_of(400_000, holes=False))
    path, place = part_at(store, IMAGE, stored)
    flip(path, place.offset + 20)

    def refuse(*arguments):
        raise errors.StoreUnusable('read-only')

    monkeypatch.setattr(store.damaged, 'quarantine', refuse)
    with pytest.raises(errors.ImageDataUnavailable):
        get(store, stored)
    assert any(
        kind == 'image' for kind, _ in problems(store, sample_fraction=1.0)
    )
