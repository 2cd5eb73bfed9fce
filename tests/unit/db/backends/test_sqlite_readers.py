# SPDX-License-Identifier: Apache-2.0
"""A read-only connection to SQLite must not make writers lose commits (P1).

A process loses all its locks on a file when it closes any descriptor of that
file, and a connection without locks assumes that it is the last one. In both
cases the write-ahead log is removed while a writer still uses it.
"""

import contextlib
import shutil
import subprocess
import sys

import pytest

from glance_geo.disk import sqlite
from glance_geo.store.chunks.database import IndexDatabase
from tests.support.image_data import disks

pytestmark = pytest.mark.faults

disk = disks.disk  # a fixture

_ALL = 'SELECT n FROM t'
_OTHER = f"""\
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1])
print(*(n for (n,) in connection.execute({_ALL!r})))
connection.close()
"""


def seen_by_another_process(path):
    return subprocess.check_output(
        [sys.executable, '-S', '-c', _OTHER, path], text=True
    ).split()


def write(database, number):
    with database.transaction() as connection:
        connection.execute('CREATE TABLE IF NOT EXISTS t (n)')
        connection.execute('INSERT INTO t VALUES (?)', (number,))


def as_on_a_full_disk(database):
    return database._read_only(_ALL, ())


def as_an_export(database):
    with contextlib.closing(sqlite.read_only(str(database.path))) as reader:
        return reader.execute(_ALL).fetchall()


@pytest.mark.parametrize('log', ['commits', 'empty', 'torn'])
@pytest.mark.parametrize('read', [as_on_a_full_disk, as_an_export])
def test_p1_writes_after_a_read_only_access_are_kept(tmp_path, read, log):
    with contextlib.closing(IndexDatabase(tmp_path / 'index')) as database:
        write(database, 1)
        if log != 'commits':
            database.query('PRAGMA wal_checkpoint(TRUNCATE)')
        if log == 'torn':  # as left by a write to a full disk
            (tmp_path / 'index-wal').write_bytes(bytes(100))
        assert read(database) == [(1,)]
        assert seen_by_another_process(database.path) == ['1']
        write(database, 2)
        assert seen_by_another_process(database.path) == ['1', '2']


@pytest.mark.parametrize('fault', ['full', 'read-only'])
@pytest.mark.parametrize('left', [['-wal'], ['-wal', '-shm']], ids=''.join)
def test_p3_the_log_of_a_crash_is_read_where_nothing_can_be_written(
    tmp_path, disk, left, fault
):
    directory = disk('disk', 1)
    with contextlib.closing(IndexDatabase(tmp_path / 'index')) as crashed:
        write(crashed, 1)
        for end in ('', *left):
            shutil.copy(f'{crashed.path}{end}', directory)
    if fault == 'full':
        filler = disks.fill(directory, 0)
    else:
        subprocess.run(['mount', '-o', 'remount,ro', directory], check=True)
    with contextlib.closing(IndexDatabase(directory / 'index')) as database:
        assert database.query(_ALL) == [(1,)]
        if fault == 'full':
            filler.unlink()
            write(database, 2)
            assert seen_by_another_process(database.path) == ['1', '2']
