# SPDX-License-Identifier: Apache-2.0
"""Backups of a node: made while it is used, cut off at any instant, and put
back on an empty node."""

import contextlib
import errno
import itertools
import json
import os
import shutil
import sqlite3
import threading

import pytest
from oslo_config import cfg

from glance_geo.assembly import metadata
from glance_geo.conf import options, registration
from glance_geo.core import errors
from glance_geo.operations import backups
from glance_geo.operations import metadata as record_moving
from glance_geo.store.chunks import pack_backup
from tests.support.backups import Paris
from tests.support.chunks import IMAGE, OTHER, data_of
from tests.support.migrations import command, killed
from tests.support.packs import THIRD, flip, flip_data


@pytest.fixture
def paris(tmp_path):
    made = Paris(tmp_path / 'data', tmp_path / 'backup')
    yield made
    made.close()


def left(paris):
    """Return what a restored node has: records, and what clients read."""
    return paris.records.digests(), paris.read()


# -- made, and put back ------------------------------------------------------
def test_p1_a_lost_node_has_again_what_its_clients_were_told(paris):
    paris.create(IMAGE, data_of(900_000))
    paris.create(OTHER, data_of(400_000, seed=2))
    first = paris.records.incarnation
    assert paris.save().packs
    before = left(paris)
    assert before[1] == paris.told
    paris.lose()
    done = paris.restore()
    assert left(paris) == before
    assert done.records == 2 and done.images == 2 and not done.needs_catch_up
    # Its numbers after the backup were given out, and are not given again.
    assert paris.records.incarnation == done.incarnation != first
    (dot,) = paris.records.create(
        'image', THIRD, lambda present: {'name': 'new'}
    ).context.items()
    assert dot[0] == done.incarnation
    # The next backup follows from this one.
    assert not paris.save().copied_bytes


def test_p4_what_was_deleted_does_not_come_back_with_its_packs(paris):
    """The second backup has the deletion, and a pack with the bits."""
    paris.create(IMAGE, data_of(900_000))
    paris.create(OTHER, data_of(400_000, seed=2))
    paris.save()
    paris.delete(IMAGE)
    assert not paris.save().copied_bytes
    paris.lose()
    paris.restore()
    assert paris.read() == paris.told and set(paris.told) == {OTHER}
    # As the agent does, when it holds the store against metadata.
    for image in paris.store.take_unchecked(9):
        if image not in paris.told:
            paris.store.release_obsolete(image, frozenset(), deleted=True)
    paris.store.collect()
    assert {ref.image for ref in paris.store.refs.all()} == {OTHER}
    assert paris.read() == paris.told


def test_only_packs_that_are_new_are_copied(paris):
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
    assert not paris.save().copied_bytes


def test_p7_nobody_else_may_read_a_backup(paris):
    paris.create(IMAGE, data_of(100_000))
    paris.save()
    for path in (paris.backup, *paris.backup.rglob('*')):
        assert not path.stat().st_mode & 0o077, path


def test_without_packs_it_says_what_no_other_site_has(paris):
    paris.create(IMAGE, data_of(100_000))
    done = paris.save(packs=False)
    assert (done.packs, done.only_here) == (0, [IMAGE])
    assert not list(backups.packs_directory(paris.backup).iterdir())


# -- while the node works ----------------------------------------------------
def test_p1_packs_are_compacted_while_they_are_copied(paris, monkeypatch):
    """What is copied last has moved by then."""
    for number in range(3):
        paris.create(
            f'{IMAGE[:-1]}{number}', data_of(1_200_000, number, holes=False)
        )
    paris.create(OTHER, data_of(1_200_000, 7, holes=False))
    copy = pack_backup._copy
    begun = []

    def compact_then(*arguments):
        if not begun:
            begun.append(True)
            path = paris.store.pack_files()
            # As if a part of each were dead.
            paris.store.index.query('UPDATE packs SET live = 1')
            paris.store.open_packs.close()
            paris.store.compact()
            assert not set(path) & set(paris.store.pack_files())
        return copy(*arguments)

    monkeypatch.setattr(pack_backup, '_copy', compact_then)
    assert not paris.save().lost_packs
    monkeypatch.undo()
    paris.lose()
    paris.restore()
    assert paris.read() == paris.told


def test_p1_images_are_whole_whatever_ran_beside(paris):
    """Uploads, collections and compactions, while a backup is made."""
    for number in range(12):
        paris.create(f'{IMAGE[:-2]}{number:02}', data_of(400_000, number))
        if number % 2:
            image = f'{IMAGE[:-2]}{number:02}'
            paris.delete(image)
            paris.store.release_obsolete(image, frozenset(), deleted=True)
    before, over, failed = dict(paris.told), threading.Event(), []

    def repeat(work):
        try:
            for number in itertools.count():
                if over.is_set():
                    return
                work(number)
        except BaseException as error:
            failed.append(error)

    def tidy(number):
        paris.store.collect()
        paris.store.index.query('UPDATE packs SET live = 1 WHERE live > 1')
        paris.store.compact()

    threads = [
        threading.Thread(target=repeat, args=(work,))
        for work in (
            tidy,
            lambda n: paris.create(
                f'{OTHER[:-4]}{n:04}', data_of(300_000, 100 + n)
            ),
        )
    ]
    for thread in threads:
        thread.start()
    for _ in range(5):
        assert not paris.save().lost_packs
    over.set()
    for thread in threads:
        thread.join()
    assert not failed
    paris.lose()
    paris.restore()
    assert before.items() <= paris.read().items() <= paris.told.items()


def test_p1_a_lost_pack_is_said_and_keeps_nothing_else_out(paris):
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.create(OTHER, data_of(1_200_000, 2, holes=False))
    paris.store.pack_files()[0].unlink()
    done = paris.save()
    assert len(done.lost_packs) == 1 and done.packs == 1


@pytest.mark.parametrize('left', [None, 1000])
def test_p1_what_a_backup_has_of_a_lost_pack_stays_in_it(paris, left):
    """Nobody else may have it."""
    paris.create(IMAGE, data_of(200_000))
    paris.save()
    paris.create(OTHER, data_of(200_000, 2))
    (pack,) = paris.store.pack_files()
    pack.unlink() if left is None else os.truncate(pack, left)
    paris.delete(OTHER)
    for _ in range(2):
        done = paris.save()
        assert done.lost_packs == [pack.stem] and not done.not_covered
        assert done.damaged_images == [IMAGE]
    paris.lose()
    paris.restore()
    assert paris.read() == paris.told and set(paris.told) == {IMAGE}


# -- cut off -----------------------------------------------------------------
def full(*arguments, **options):
    raise OSError(errno.ENOSPC, 'No space left on device')


def test_backups_that_find_no_room_do_not_take_more_each_time(
    paris, monkeypatch
):
    paris.create(IMAGE, data_of(200_000))
    paris.save()
    monkeypatch.setattr(pack_backup, 'save', full)
    for _ in range(3):
        with pytest.raises(errors.StoreFull):
            paris.save()
    assert len(list(paris.backup.glob('metadata-*'))) == 2
    backups.verify(paris.backup, backups.read(paris.backup))


def test_a_folder_in_which_a_backup_only_began_is_taken(paris, monkeypatch):
    monkeypatch.setattr(backups, 'open', full, raising=False)
    with pytest.raises(errors.StoreFull):
        paris.save()
    monkeypatch.undo()
    paris.save()


class Cut(BaseException):
    """The process ends here."""


def cut(monkeypatch, at):
    """End at a step that makes something durable."""
    fsync, left = os.fsync, [at]

    def count(descriptor):
        if not left[0]:
            raise Cut
        left[0] -= 1
        fsync(descriptor)

    monkeypatch.setattr(os, 'fsync', count)


def test_p1_a_backup_that_is_cut_off_changes_nothing(paris, monkeypatch):
    """Wherever it ends, the one before counts, and the next is whole."""
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.save()
    before = backups.read(paris.backup)
    paris.create(OTHER, data_of(1_200_000, 2, holes=False))
    for step in range(20):
        cut(monkeypatch, step)
        try:
            paris.save()
            break
        except Cut:
            monkeypatch.undo()
        now = backups.read(paris.backup)
        backups.verify(paris.backup, now)
        if now != before:  # it had its name already
            assert now.records == 2
    assert 4 < step < 19
    monkeypatch.undo()
    assert paris.save().packs == 2
    assert len(list(paris.backup.rglob('*'))) == 3 + 1 + 2
    paris.lose()
    paris.restore()
    assert paris.read() == paris.told


def test_p1_a_restore_that_is_cut_off_is_repeated(paris, monkeypatch):
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.create(OTHER, data_of(1_200_000, 2, holes=False))
    paris.save()
    before = left(paris)
    for step in range(0, 40, 3):
        paris.lose()
        cut(monkeypatch, step)
        try:
            paris.restore()
            break
        except Cut:
            monkeypatch.undo()
        if (paris.folder / 'chunks' / 'index.db').exists():
            continue
        # Nobody takes half of it for a store.
        if list((paris.folder / 'chunks').glob('packs/*.pack')):
            with pytest.raises(errors.StoreUnusable, match='rebuild-index'):
                paris.open()
            paris.records.backend.close()
        paris.restore()
        assert left(paris) == before
    monkeypatch.undo()
    assert step > 3


def test_p1_the_site_writes_nothing_before_all_records_are_here(
    paris, monkeypatch
):
    paris.create(IMAGE, data_of(100_000))
    paris.save()
    paris.lose()

    def cut_off(*arguments):
        raise Cut

    monkeypatch.setattr(record_moving, 'merge_file', cut_off)
    with pytest.raises(Cut):
        paris.restore()
    monkeypatch.undo()
    paris.records = paris.open_records()
    with pytest.raises(errors.SiteStale, match='run it again'):
        paris.records.create('image', OTHER, lambda present: {'name': 'x'})
    paris.records.backend.close()
    paris.restore()
    paris.records.create('image', OTHER, lambda present: {'name': 'x'})


# -- refused -----------------------------------------------------------------
def test_what_is_newer_here_is_not_replaced(paris):
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.save()
    assert not paris.in_the_way()  # it is all in the backup
    paris.create(OTHER, data_of(1_200_000, 2, holes=False))
    records, packs = paris.in_the_way()
    assert '1 records' in records and '--merge' in records
    assert '1 packs' in packs and '--merge' in packs


def test_p1_what_came_since_a_loss_stays_beside_what_comes_back(paris):
    """The chunk store was lost, and the site went on for a while."""
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.create(THIRD, data_of(300_000, 3))
    paris.save()
    paris.close()
    (paris.folder / 'chunks').rename(paris.folder / 'away')
    paris.open()
    paris.create(OTHER, data_of(1_200_000, 2, holes=False))
    paris.delete(THIRD)
    paris.close()
    assert paris.in_the_way()
    paris.restore(merge=True)
    assert paris.read() == paris.told and set(paris.told) == {IMAGE, OTHER}


def test_p1_a_pack_that_has_grown_is_not_cut(paris):
    paris.create(IMAGE, data_of(200_000))
    paris.save()
    paris.create(OTHER, data_of(200_000, 2))
    assert len(paris.store.pack_files()) == 1
    paris.close()
    paris.restore(merge=True)
    assert paris.read() == paris.told


def test_a_database_that_was_only_begun_is_none(tmp_path):
    """It is left where a new one was refused beside parts of a lost one."""
    conf = cfg.ConfigOpts()
    conf([])
    registration.register(conf)
    path = tmp_path / 'm.db'
    for name, value in (
        ('site_name', 'paris'),
        ('metadata_backend', f'sqlite:///{path}'),
    ):
        conf.set_override(name, value, group=options.GROUP)
    for made in (False, True):
        if made:
            with contextlib.closing(sqlite3.connect(path)) as connection:
                connection.execute('PRAGMA journal_mode=WAL')
            assert path.stat().st_size
        with metadata.present_records(conf) as records:
            assert records is None
    path.write_bytes(b'something else' * 99)
    with pytest.raises(errors.ConfigurationInvalid):
        metadata.present_records(conf).__enter__()


def test_p2_a_damaged_backup_is_refused_and_named(paris):
    paris.create(IMAGE, data_of(1_200_000, holes=False))
    paris.save()
    backup = backups.read(paris.backup)
    path = backups.packs_directory(paris.backup) / backup.packs[0].name
    flip(path, 600_000)
    with pytest.raises(errors.BackupInvalid, match=path.name):
        backups.verify(paris.backup, backup)


def test_a_folder_without_a_backup_restores_nothing(paris):
    with pytest.raises(errors.BackupInvalid, match='no completed backup'):
        paris.restore()


def test_a_folder_of_something_else_is_let_alone(paris):
    paris.backup.mkdir()
    (paris.backup / 'mine').touch()
    with pytest.raises(errors.ConfigurationInvalid, match='unrelated files'):
        paris.save()


def test_p1_a_backup_stays_when_what_is_in_it_was_lost(paris):
    """The next one comes by a timer, and finds an empty node."""
    paris.create(IMAGE, data_of(1_200_000))
    paris.save()
    paris.close()
    (paris.folder / 'm.db').rename(paris.folder / 'kept')
    (paris.folder / 'm.db-number').unlink()
    paris.open()
    paris.create(OTHER, data_of(1_200_000, 2))
    with pytest.raises(errors.ConfigurationInvalid, match="node's metadata"):
        paris.save()
    paris.close()
    (paris.folder / 'kept').replace(paris.folder / 'm.db')
    (paris.folder / 'chunks').rename(paris.folder / 'away')
    paris.open()
    with pytest.raises(
        errors.ConfigurationInvalid, match="node's chunk store"
    ):
        paris.save()
    with pytest.raises(errors.ConfigurationInvalid, match='with packs'):
        paris.save(packs=False)
    assert [path.name for path in paris.backup.glob('packs/*')] == [
        each.name for each in backups.read(paris.backup).packs
    ]
    assert backups.read(paris.backup).records == 1


def test_a_store_whose_packs_were_all_rewritten_is_the_same(paris):
    paris.create(IMAGE, data_of(1_200_000))
    paris.save()
    before = paris.store.pack_files()
    paris.store.index.query('UPDATE packs SET live = 1')
    paris.store.open_packs.close()
    paris.store.compact()
    assert not set(before) & set(paris.store.pack_files())
    assert paris.save().packs == 1


# -- as an operator does it --------------------------------------------------
CONF = """\
[DEFAULT]
enabled_backends = geo:geo
[glance_geo]
site_name = paris
metadata_backend = {url}
fence_dir = {folder}
agent_socket = {folder}/none.sock
[geo]
geo_store_datadir = {folder}/chunks
"""


def test_p1_commands_back_up_a_running_node_and_restore_it(paris, tmp_path):
    config = tmp_path / 'glance-api.conf'
    config.write_text(CONF.format(url=paris.url, folder=paris.folder))

    def run(what, *options, ok=True):
        text = command(
            config,
            'backup',
            what,
            str(paris.backup),
            '-f',
            'json',
            *options,
            ok=ok,
        )
        return json.loads(text) if ok else text

    paris.create(IMAGE, data_of(1_200_000))
    killed(config, 2, 'backup', 'create', str(paris.backup))
    assert backups.read(paris.backup) is None
    assert run('create')['records'] == 1
    before = left(paris)
    paris.create(OTHER, data_of(200_000, 2))
    planned = run('restore', '--dry-run')
    assert planned['records'] == 1 and len(planned['blockers']) == 3
    # As a glance-api does that runs still, it would write to files that
    # nobody reads any more.
    records = paris.open_records()
    paris.lose()
    assert f'(process {os.getpid()}) has' in run('restore', ok=False)
    records.backend.close()
    assert run('restore')['images'] == 1
    paris.open()
    assert left(paris) == before
    # The chunk store alone is lost.
    paris.create(THIRD, b'')
    paris.close()
    shutil.rmtree(paris.folder / 'chunks')
    assert run('restore', '--no-metadata')['incarnation'] is None
    paris.open()
    assert IMAGE in {ref.image for ref in paris.store.refs.all()}
    assert paris.records.get('image', THIRD) is not None


# -- damage at the node, in the backup, or in both ---------------------------
def test_p1_a_pack_that_is_damaged_at_the_node_is_not_reported_as_saved(paris):
    data = data_of(900_000, holes=False)
    paris.create(IMAGE, data)
    flip_data(paris.store.directory.packs, data, 400_000)
    done = paris.save()
    assert done.damaged_images == done.not_covered == [IMAGE]


@pytest.mark.parametrize('attempt', range(4))
def test_p1_node_and_backup_are_damaged_in_different_chunks(paris, attempt):
    """The packs have random names, which decide the order of the restore."""
    data = data_of(900_000, holes=False)
    paris.create(IMAGE, data)
    paris.save()
    flip_data(backups.packs_directory(paris.backup), data, 100_000)
    flip_data(paris.store.directory.packs, data, 800_000)
    for _ in range(2):
        done = paris.save()
        assert (done.damaged_images, done.not_covered) == ([IMAGE], [])
    paris.lose()
    paris.restore()
    assert paris.read() == paris.told


def test_a_lost_pack_is_pruned_once_its_image_is_deleted(paris):
    paris.create(IMAGE, data_of(1_500_000, holes=False))
    paris.save()
    for path in paris.store.pack_files():
        path.unlink()
    paris.store.collect()
    assert paris.save().pack_bytes > 1_500_000
    paris.delete(IMAGE)
    paris.store.release_obsolete(IMAGE, frozenset(), deleted=True)
    paris.store.collect()
    done = paris.save()
    assert not done.damaged_images and done.pack_bytes < 1000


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
    done = paris.save()
    assert (done.repaired_packs, done.not_covered) == ([bad.name], [])
    assert bad.stat().st_ino != inode
