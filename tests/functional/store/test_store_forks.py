# SPDX-License-Identifier: Apache-2.0
"""A chunk store that is opened before a fork, as with preloaded workers (P1).

SQLite's locks belong to the process that opened the database. After it exits,
the next process removes the write-ahead log unless the children hold their own
locks.
"""

import os
import select
import signal
import subprocess
import sys

import pytest

from glance_geo.store.chunks import check
from glance_geo.store.chunks.chunkstore import ChunkStore

pytestmark = pytest.mark.faults

_MASTER = """
import ctypes, io, os, random, signal, sys
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.upload import upload

directory, forks, end = sys.argv[1:4]
acks, go, die = map(int, sys.argv[4:])


def acknowledged(number):
    upload(store, f'{number:036d}', '0' * 16, io.BytesIO(
        random.Random(number).randbytes(30_000)), 0, 'sha512')
    os.write(acks, b'.')


store = ChunkStore(directory)
if forks == 'with hooks':
    acknowledged(0)
    pid = os.fork()
else:       # as uWSGI forks once the application is loaded
    pid = ctypes.PyDLL(None).fork()
if pid == 0:
    acknowledged(1)
    os.read(go, 1)      # the master has exited, and another process has run
    for number in range(2, 8):
        acknowledged(number)
    os.kill(os.getpid(), signal.SIGKILL)
if forks == 'without hooks':
    acknowledged(0)
os.read(die, 1)
if end == 'closes':
    store.close()
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.parametrize('end', ['dies', 'closes'])
@pytest.mark.parametrize('forks', ['with hooks', 'without hooks'])
def test_p1_a_child_keeps_what_it_acknowledged(tmp_path, forks, end):
    acks, ack_writer = os.pipe()
    go, go_writer = os.pipe()
    die, end_it = os.pipe()
    with subprocess.Popen(
        [
            sys.executable,
            '-c',
            _MASTER,
            str(tmp_path / 'c'),
            forks,
            end,
            str(ack_writer),
            str(go),
            str(die),
        ],
        pass_fds=(ack_writer, go, die),
    ) as master:
        for descriptor in (ack_writer, go, die):
            os.close(descriptor)
        seen = b''
        while len(seen) < 2:
            more = select.select([acks], [], [], 30)[0] and os.read(acks, 1)
            if not more:
                master.kill()
            assert more, 'the master, or its child, failed'
            seen += more
        os.write(end_it, b'.')
        assert master.wait(30) == -signal.SIGKILL
    subprocess.run(
        [
            sys.executable,
            '-c',
            (
                'import sys\n'
                'from glance_geo.store.chunks.chunkstore import ChunkStore\n'
                'store = ChunkStore(sys.argv[1])\n'
                'assert len(store.refs.all()) == 2\nstore.close()\n'
            ),
            str(tmp_path / 'c'),
        ],
        check=True,
    )
    os.write(go_writer, b'.')
    while more := os.read(acks, 10):  # ends with the child
        seen += more
    for descriptor in (acks, go_writer, end_it):
        os.close(descriptor)
    assert len(seen) == 8
    store = ChunkStore(tmp_path / 'c')
    assert len(store.refs.all()) == 8
    store.close()


# Runs in a separate process, because a fork that bypasses Python's hooks can
# deadlock a process with threads.
_REFUSED = """
import ctypes, io, os, random, sys
from glance_geo.core import errors
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.upload import upload


def put(number):
    upload(store, f'{number:036d}', '0' * 16, io.BytesIO(
        random.Random(number).randbytes(30_000)), 0, 'sha512')


store = ChunkStore(sys.argv[1])
put(0)
pid = ctypes.PyDLL(None).fork()
if pid == 0:
    try:
        store.refs.all() if sys.argv[2] == 'reads' else put(1)
    except errors.StoreUnusable as error:
        text = str(error)
        is_explained = 'lazy-apps' in text and 'rebuild-index' not in text
        os._exit(7 if is_explained else 8)
    finally:
        os._exit(9)
assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7
put(2)
store.close()
"""


@pytest.mark.parametrize('call', ['reads', 'writes'])
def test_p1_store_in_use_at_a_fork_without_hooks_is_rejected(tmp_path, call):
    """The child would not hold the locks that it assumes it holds."""
    subprocess.run(
        [
            sys.executable,
            '-W',
            'ignore',
            '-c',
            _REFUSED,
            str(tmp_path / 'c'),
            call,
        ],
        check=True,
        timeout=60,
    )
    store = ChunkStore(tmp_path / 'c')
    assert len(store.refs.all()) == 2
    store.close()


_BOTH = """
import os, random, sys
from glance_geo.store.chunks.chunkstore import ChunkStore


def put(number, meanwhile=lambda: None):
    session = store.session()
    meanwhile()
    name = session.put_blob(random.Random(number).randbytes(30_000))
    session.commit((f'{number:036d}', name, '0' * 16))


def meet():
    os.write(outgoing, b'.')
    os.read(incoming, 1)


store = ChunkStore(sys.argv[1])
put(0)
ours, theirs = os.pipe(), os.pipe()
pid = os.fork()
incoming, outgoing = (ours[0], theirs[1]) if pid else (theirs[0], ours[1])
put(1 if pid else 2, meet)
if pid:
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
store.close()
"""


def test_p1_parent_and_child_do_not_write_into_one_pack(tmp_path):
    subprocess.run(
        [sys.executable, '-W', 'ignore', '-c', _BOTH, str(tmp_path / 'c')],
        check=True,
        timeout=60,
    )
    store = ChunkStore(tmp_path / 'c')
    assert len(store.refs.all()) == 3
    assert not [
        problem
        for problem in check.check(store, sample_fraction=1.0)
        if problem.kind != 'image'
    ]  # these have no manifests
    store.close()
