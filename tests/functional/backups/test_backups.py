# SPDX-License-Identifier: Apache-2.0
"""Backups of a node: created while the node is in use, interrupted at any
point, and restored to an empty node.
"""

import contextlib
import errno
import itertools
import os
import shutil
import sqlite3
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.core import errors
from glance_geo.operations import backups
from glance_geo.operations import metadata as record_moving
from glance_geo.store.chunks import pack_backup
from tests.support.image_data.backups import Paris
from tests.support.image_data.chunks import IMAGE, OTHER, data_of, release
from tests.support.image_data.packs import THIRD, flip, flip_data
from tests.support.records.stored_records import digest_of


@pytest.fixture
def paris(tmp_path):
    node = Paris(tmp_path / 'data', tmp_path / 'backup')
    yield node
    node.close()


def left(paris):
    """Return a node's record digests and the image data that clients read."""
    return digest_of(paris.records), paris.read()


# -- create and restore ------------------------------------------------------
def test_p1_a_restored_node_has_all_acknowledged_data(paris):
    paris.create(IMAGE, data_of(900_000))
    paris.create(OTHER, data_of(400_000, seed=2))
    first = paris.records.replication.incarnation
    assert paris.save().packs
    before = left(paris)
    assert before[1] == paris.expected
    paris.lose()
    result = paris.restore()
    assert left(paris) == before
    assert (
        result.records == 2
        and result.images == 2
        and not result.needs_catch_up
    )
    # Counters issued after the backup must not be reused.
    assert paris.records.replication.incarnation == result.incarnation != first
    (dot,) = paris.records.create(
        'image', THIRD, lambda present: {'name': 'new'}
    ).context.items()
    assert dot[0] == result.incarnation
    # The next backup is incremental.
    assert not paris.save().copied_bytes


def test_a_backup_is_incremental_and_readable_only_by_its_owner(paris):
    paris.create(IMAGE, data_of(2_500_000, holes=False))
    first = paris.save()
    assert first.copied_bytes == first.pack_bytes > 2_500_000
    packs = {
        path.name: path.stat().st_ino
        for path in backups.packs_directory(paris.backup).iterdir()
    }
    paris.create(OTHER, data_of(1_500_000, seed=2, holes=False))
    second = paris.save()
    assert 1_500_000 < second.copied_bytes < 1_600_000
    now = {
        path.name: path.stat().st_ino
        for path in backups.packs_directory(paris.backup).iterdir()
    }
    assert packs.items() <= now.items() and len(now) == second.packs
    assert not any(
        p.stat().st_mode & 0o077
        for p in (paris.backup, *paris.backup.rglob('*'))
    )
    assert not paris.save().copied_bytes


def test_a_backup_without_packs_lists_unreplicated_images(paris):
    paris.create(IMAGE, data_of(100_000))
    result = paris.save(packs=False)
    assert (result.packs, result.only_here) == (0, [IMAGE])
    assert not list(backups.packs_directory(paris.backup).iterdir())


# -- while the node is in use ------------------------------------------------
def rewrite_all_packs(store):
    before = store.pack_files()
    # Make every pack look mostly unreferenced.
    store.index.query('UPDATE packs SET live = 1')
    store.open_packs.close()
    store.compact()
    assert not set(before) & set(store.pack_files())


def test_p1_packs_are_compacted_while_they_are_copied(paris, monkeypatch):
    """The chunks that are copied last have moved to other packs by then."""
    for number in range(3):
        paris.create(
            f'{IMAGE[:-1]}{number}', data_of(1_200_000, number, holes=False)
        )
    paris.create(OTHER, data_of(1_200_000, 7, holes=False))
    copy = pack_backup._copy

    def compact_then(*arguments):
        monkeypatch.undo()
        rewrite_all_packs(paris.store)
        return copy(*arguments)

    monkeypatch.setattr(pack_backup, '_copy', compact_then)
    assert not paris.save().lost_packs
    # The store is recognized after all of its packs are rewritten again.
    rewrite_all_packs(paris.store)
    assert not paris.save().lost_packs
    paris.lose()
    paris.restore()
    assert paris.read() == paris.expected


def test_p1_images_are_complete_despite_concurrent_activity(paris):
    """Uploads, garbage collection and compaction run during the backup."""
    for number in range(12):
        paris.create(f'{IMAGE[:-2]}{number:02}', data_of(400_000, number))
        if number % 2:
            image = f'{IMAGE[:-2]}{number:02}'
            paris.delete(image)
            release(paris.store, image)
    before, stop = dict(paris.expected), threading.Event()

    def repeat(work):
        for number in itertools.takewhile(
            lambda _: not stop.is_set(), itertools.count()
        ):
            work(number)

    def upload(number):
        paris.create(
            f'{OTHER[:-4]}{number:04}', data_of(300_000, 100 + number)
        )

    def tidy(number):
        paris.store.collect()
        paris.store.index.query('UPDATE packs SET live = 1 WHERE live > 1')
        paris.store.compact()

    with ThreadPoolExecutor(2) as pool:
        workers = [pool.submit(repeat, work) for work in (tidy, upload)]
        try:
            assert not any(paris.save().lost_packs for _ in range(5))
        finally:
            stop.set()
    assert not any(worker.exception() for worker in workers)
    paris.lose()
    paris.restore()
    assert before.items() <= paris.read().items() <= paris.expected.items()


def test_p1_a_lost_pack_is_reported_and_other_packs_are_saved(paris):
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.create(OTHER, data_of(1_200_000, 2, holes=False))
    paris.store.pack_files()[0].unlink()
    result = paris.save()
    assert len(result.lost_packs) == 1 and result.packs == 1


@pytest.mark.parametrize('left', [None, 1000])
def test_p1_a_backup_keeps_its_copy_of_a_lost_pack(paris, left):
    """The backup may be the only remaining copy."""
    paris.create(IMAGE, data_of(200_000))
    paris.save()
    paris.create(OTHER, data_of(200_000, 2))
    (pack,) = paris.store.pack_files()
    pack.unlink() if left is None else os.truncate(pack, left)
    paris.delete(OTHER)
    for _ in range(2):
        result = paris.save()
        assert result.lost_packs == [pack.stem] and not result.not_covered
        assert result.damaged_images == [IMAGE]
    paris.lose()
    paris.restore()
    assert paris.read() == paris.expected and set(paris.expected) == {IMAGE}


# -- interruptions -----------------------------------------------------------
def raise_disk_full(*arguments, **options):
    raise OSError(errno.ENOSPC, 'No space left on device')


def test_backups_to_a_full_disk_do_not_accumulate_files(paris, monkeypatch):
    paris.create(IMAGE, data_of(200_000))
    paris.save()
    monkeypatch.setattr(pack_backup, 'save', raise_disk_full)
    for _ in range(3):
        with pytest.raises(errors.StoreFull):
            paris.save()
    assert len(list(paris.backup.glob('metadata-*'))) == 2
    backups.verify(paris.backup, backups.read(paris.backup))


def test_a_directory_with_an_unfinished_backup_is_accepted(paris, monkeypatch):
    monkeypatch.setattr(backups, 'open', raise_disk_full, raising=False)
    with pytest.raises(errors.StoreFull):
        paris.save()
    monkeypatch.undo()
    paris.save()


class SimulatedCrash(BaseException):
    """Simulates a process crash."""


def crash_at_fsync(monkeypatch, at):
    """Simulate a crash after ``at`` successful calls of ``fsync``."""
    fsync, remaining = os.fsync, [at]

    def count(descriptor):
        if not remaining[0]:
            raise SimulatedCrash
        remaining[0] -= 1
        fsync(descriptor)

    monkeypatch.setattr(os, 'fsync', count)


def test_p1_an_interrupted_backup_changes_nothing(paris, monkeypatch):
    """After any interruption, the previous backup stays valid and the next
    backup is complete.
    """
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.save()
    before = backups.read(paris.backup)
    paris.create(OTHER, data_of(1_200_000, 2, holes=False))
    for step in range(20):
        crash_at_fsync(monkeypatch, step)
        try:
            paris.save()
            break
        except SimulatedCrash:
            monkeypatch.undo()
        now = backups.read(paris.backup)
        backups.verify(paris.backup, now)
        if now != before:  # the new backup was already committed
            assert now.records == 2
    assert 4 < step < 19
    monkeypatch.undo()
    assert paris.save().packs == 2
    assert len(list(paris.backup.rglob('*'))) == 3 + 1 + 2
    paris.lose()
    paris.restore()
    assert paris.read() == paris.expected


def test_p1_an_interrupted_restore_can_be_repeated(paris, monkeypatch):
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.create(OTHER, data_of(1_200_000, 2, holes=False))
    paris.save()
    before = left(paris)
    for step in range(0, 40, 3):
        paris.lose()
        crash_at_fsync(monkeypatch, step)
        try:
            paris.restore()
            break
        except SimulatedCrash:
            monkeypatch.undo()
        if (paris.directory / 'chunks' / 'index.db').exists():
            continue
        # A partly restored store cannot be opened.
        if list((paris.directory / 'chunks').glob('packs/*.pack')):
            with pytest.raises(errors.StoreUnusable, match='rebuild-index'):
                paris.open()
            paris.records.backend.close()
        paris.restore()
        assert left(paris) == before
    monkeypatch.undo()
    assert step > 3


def test_p1_the_site_rejects_writes_until_all_records_are_restored(
    paris, monkeypatch
):
    paris.create(IMAGE, data_of(100_000))
    paris.save()
    paris.lose()

    def interrupt(*arguments):
        raise SimulatedCrash

    monkeypatch.setattr(record_moving, 'merge_file', interrupt)
    with pytest.raises(SimulatedCrash):
        paris.restore()
    monkeypatch.undo()
    paris.records = paris.open_records()
    with pytest.raises(errors.SiteStale, match='run it again'):
        paris.records.create('image', OTHER, lambda present: {'name': 'x'})
    paris.records.backend.close()
    paris.restore()
    paris.records.create('image', OTHER, lambda present: {'name': 'x'})


# -- rejected operations -----------------------------------------------------


def test_p1_a_merging_restore_keeps_data_written_after_the_loss(paris):
    """The chunk store was lost, and the site kept running for a while."""
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.create(THIRD, data_of(300_000, 3))
    paris.save()
    assert not paris.restore_blockers()
    paris.close()
    (paris.directory / 'chunks').rename(paris.directory / 'away')
    paris.open()
    paris.create(OTHER, data_of(1_200_000, 2, holes=False))
    paris.delete(THIRD)
    paris.close()
    assert len(paris.restore_blockers()) == 2
    paris.restore(merge=True)
    assert paris.read() == paris.expected and set(paris.expected) == {
        IMAGE,
        OTHER,
    }


def test_p1_a_pack_that_has_grown_is_not_truncated(paris):
    paris.create(IMAGE, data_of(200_000))
    paris.save()
    paris.create(OTHER, data_of(200_000, 2))
    assert len(paris.store.pack_files()) == 1
    paris.close()
    paris.restore(merge=True)
    assert paris.read() == paris.expected


def test_an_uninitialized_database_counts_as_absent(make_cloud, tmp_path):
    """Such a file remains when a new database is rejected because files of a
    lost database exist.
    """
    (node,) = make_cloud('paris')
    node.run('backup', 'create', tmp_path)
    node.lose_disk()
    path = node.data / 'metadata.db'
    path.write_bytes(b'something else' * 99)
    assert node.attempt('backup', 'restore', tmp_path).status == 1
    path.unlink()
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.execute('PRAGMA journal_mode=WAL')
    node.run('backup', 'restore', tmp_path)


def test_p2_a_damaged_backup_is_refused_and_named(paris):
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.save()
    backup = backups.read(paris.backup)
    path = backups.packs_directory(paris.backup) / backup.packs[0].name
    flip(path, 600_000)
    with pytest.raises(errors.BackupInvalid, match=path.name):
        backups.verify(paris.backup, backup)


def test_a_directory_with_unrelated_files_is_rejected(paris):
    paris.backup.mkdir()
    (paris.backup / 'mine').touch()
    with pytest.raises(errors.BackupInvalid, match='no completed backup'):
        paris.restore()
    with pytest.raises(errors.ConfigurationInvalid, match='unrelated files'):
        paris.save()


def test_p1_a_node_that_lost_its_data_does_not_overwrite_its_backup(paris):
    """A timer starts the next backup, which finds an empty node."""
    paris.create(IMAGE, data_of(1_200_000))
    paris.save()
    paris.close()
    (paris.directory / 'm.db').rename(paris.directory / 'kept')
    (paris.directory / 'm.db-number').unlink()
    paris.open()
    paris.create(OTHER, data_of(1_200_000, 2))
    with pytest.raises(errors.ConfigurationInvalid, match="node's metadata"):
        paris.save()
    paris.close()
    (paris.directory / 'kept').replace(paris.directory / 'm.db')
    (paris.directory / 'chunks').rename(paris.directory / 'away')
    paris.open()
    with pytest.raises(
        errors.ConfigurationInvalid, match="node's chunk store"
    ):
        paris.save()
    with pytest.raises(errors.ConfigurationInvalid, match='with packs'):
        paris.save(packs=False)
    assert [path.name for path in paris.backup.glob('packs/*')] == [
        pack.name for pack in backups.read(paris.backup).packs
    ]
    assert backups.read(paris.backup).records == 1


# -- command line ------------------------------------------------------------
def test_p1_commands_back_up_a_running_node_and_restore_it(
    make_cloud, tmp_path
):
    (node,) = make_cloud('paris')
    image = node.images.create(data_of(300_000))
    node.run('backup', 'create', tmp_path)
    node.images.create(data_of(200_000, 2))
    blockers = node.run('backup', 'restore', tmp_path, '--dry-run')['blockers']
    assert 'agent of this node is running' in blockers[0]
    assert sum('--merge' in blocker for blocker in blockers) == 2
    # A glance-api that is still running would write to deleted files.
    with (
        open(node.data / 'metadata.db') as database,
        subprocess.Popen(
            ['cat'], stdin=subprocess.PIPE, stderr=database
        ) as user,
    ):
        node.lose_disk()
        refusal = node.attempt('backup', 'restore', tmp_path)
        assert f'(process {user.pid}) has' in refusal.messages
    assert node.run('backup', 'restore', tmp_path)['images'] == 1
    assert node.images.list().keys() == {image}
    # Only the chunk store is lost.
    queued = node.images.create()
    node.stop()
    shutil.rmtree(node.data / 'chunks')
    result = node.run('backup', 'restore', tmp_path, '--no-metadata')
    assert result['incarnation'] is None
    assert node.images.list().keys() == {image, queued}
    assert node.images.download(image) == data_of(300_000)


def test_p8_restored_data_is_kept_until_its_metadata_releases_it(
    make_cloud, tmp_path
):
    """The metadata arrives after the packs, with a deletion marker."""
    (node,) = cloud = make_cloud('paris', geo_trash_days=0)
    kept, deleted = (node.images.create(data_of(300_000, n)) for n in (1, 2))
    node.run('backup', 'create', tmp_path / 'old')
    node.images.delete(deleted)
    cloud.wait_for(lambda: not node.records.get('image', deleted), 300)
    node.run('backup', 'create', tmp_path / 'new', '--data', 'none')
    node.lose_disk()
    assert not node.images.list()
    for backup, options, stored in (
        ('old', ['--no-metadata'], {kept, deleted}),
        ('new', ['--merge'], {kept}),
    ):
        node.stop()
        node.run('backup', 'restore', tmp_path / backup, *options)
        node.start()
        cloud.sleep(90)
        node.run('store', 'gc')
        assert {ref.image for ref in node.store.refs.all()} == stored
    assert node.images.download(kept) == data_of(300_000, 1)


def test_p8_an_upload_during_a_backup_survives_the_restore(
    make_cloud, tmp_path, monkeypatch
):
    """The backup has the packs, but a peer has the newer record."""
    node, _ = cloud = make_cloud('paris', 'rennes')
    image, save = node.images.create(), pack_backup.save
    monkeypatch.setattr(
        pack_backup,
        'save',
        lambda *a: node.images.upload(image, b'late') or save(*a),
    )
    node.run('backup', 'create', tmp_path)
    cloud.sync()
    node.lose_disk()
    node.run('backup', 'restore', tmp_path)
    cloud.isolate(node)
    node.start()
    cloud.sleep(90)
    node.run('store', 'gc')
    cloud.heal()
    cloud.sync()
    assert node.has(image)


# -- damage at the node, in the backup, or in both ---------------------------
def test_p1_a_pack_that_is_damaged_at_the_node_is_not_reported_as_saved(paris):
    data = data_of(900_000, holes=False)
    paris.create(IMAGE, data)
    flip_data(paris.store.directory.packs, data, 400_000)
    result = paris.save()
    assert result.damaged_images == result.not_covered == [IMAGE]


@pytest.mark.parametrize('attempt', range(4))
def test_p1_node_and_backup_are_damaged_in_different_chunks(paris, attempt):
    """The packs have random names, which decide the order of the restore."""
    data = data_of(900_000, holes=False)
    paris.create(IMAGE, data)
    paris.save()
    flip_data(backups.packs_directory(paris.backup), data, 100_000)
    flip_data(paris.store.directory.packs, data, 800_000)
    for _ in range(2):
        result = paris.save()
        assert (result.damaged_images, result.not_covered) == ([IMAGE], [])
    paris.lose()
    paris.restore()
    assert paris.read() == paris.expected


def test_a_lost_pack_is_pruned_once_the_retention_ends(paris):
    paris.create(IMAGE, data_of(1_500_000, holes=False))
    paris.save()
    for path in paris.store.pack_files():
        path.unlink()
    paris.store.collect()
    assert paris.save().pack_bytes > 1_500_000
    paris.delete(IMAGE)
    release(paris.store, IMAGE)
    paris.store.collect()
    result = paris.save()
    assert not result.damaged_images and result.deleted_images == 1
    result = paris.save(retention_days=0)
    assert not result.damaged_images and result.pack_bytes < 1000


def test_p1_a_pack_with_a_bad_sector_is_copied_again(paris, monkeypatch):
    paris.create(IMAGE, data_of(200_000))
    paris.save()
    (bad,) = backups.packs_directory(paris.backup).iterdir()
    inode, digest = bad.stat().st_ino, pack_backup.digest

    def read(path):
        if path.stat().st_ino == inode:
            raise OSError(errno.EIO, 'Input/output error')
        return digest(path)

    monkeypatch.setattr(pack_backup, 'digest', read)
    result = paris.save()
    assert (result.repaired_packs, result.not_covered) == ([bad.name], [])
    assert bad.stat().st_ino != inode


def test_a_new_disk_counts_as_empty(make_cloud, tmp_path):
    (paris,) = make_cloud('paris')
    paris.images.create(b'data')
    names = 'System Volume Information', '$RECYCLE.BIN', 'lost+found'
    for name in (*names, '.Trashes', '.Trash-1000', 'FOUND.000', '@eaDir'):
        (tmp_path / name).mkdir()
    (tmp_path / 'holiday.jpg').touch()
    result = paris.attempt('backup', 'create', tmp_path)
    assert result.status == 1 and 'such as holiday.jpg' in result.messages
    (tmp_path / 'holiday.jpg').unlink()
    paris.run('backup', 'create', tmp_path)
    assert all((tmp_path / name).is_dir() for name in names)
