# SPDX-License-Identifier: Apache-2.0
"""Kills and power cuts during writes, reads, garbage collection and compaction
(P1, P2, P8).

Acknowledged images read back with the right hash, and one garbage collection
removes all leftovers.
"""

import multiprocessing
import multiprocessing.resource_sharer
import os
import shutil
import subprocess
import threading
import time

import pytest

from glance_geo.store.chunks import check
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource
from tests.support.harness.tiers import variants
from tests.support.image_data import storeworkers

pytestmark = pytest.mark.faults

_FORK = multiprocessing.get_context('forkserver')
_FORK.set_forkserver_preload(['tests.support.image_data.storeworkers'])


class Workers:
    """The worker processes and their reports.

    :ivar acknowledged: (manifest, data seed) by image ID
    :ivar deleted: images whose deletion has started
    """

    def __init__(self, directory, rng):
        self._directory, self._rng = directory, rng
        self.acknowledged, self.deleted, self.bad = {}, set(), []
        self._out, self._in = os.pipe()
        self._drained = threading.Semaphore(0)
        threading.Thread(target=self._listen, daemon=True).start()
        self._running = [
            (role, self._start(role)) for role in storeworkers.ROLES
        ]

    def _start(self, role):
        process = _FORK.Process(
            target=_run,
            daemon=True,
            args=(
                role,
                str(self._directory),
                multiprocessing.reduction.DupFd(self._in),
                self._rng.randrange(2**32),
            ),
        )
        process.start()
        return process

    def _listen(self):
        with os.fdopen(self._out) as lines:
            for line in lines:
                kind, image, *rest = line.split(None, 2)
                if kind == 'ack':
                    manifest, number = rest[0].split()
                    self.acknowledged[image] = (
                        bytes.fromhex(manifest),
                        int(number),
                    )
                elif kind == 'del':
                    self.deleted.add(image)
                elif kind == 'drain':
                    self._drained.release()
                else:
                    self.bad.append(line)

    def drain(self):
        """Wait until all reports that were sent so far have been read."""
        os.write(self._in, b'drain -\n')
        assert self._drained.acquire(timeout=60)

    def kill_one(self):
        place = self._rng.randrange(len(self._running))
        role, process = self._running[place]
        process.kill()
        process.join()
        self._running[place] = role, self._start(role)

    def stop(self):
        for _, process in self._running:
            process.kill()
            process.join()
        self.drain()
        os.close(self._in)
        # Closes the copies of the pipe that killed workers never picked up.
        multiprocessing.resource_sharer.stop()

    def expected(self):
        # A copy: another thread adds to it.
        return {
            image: entry
            for image, entry in self.acknowledged.copy().items()
            if image not in self.deleted
        }


def _run(role, directory, pipe, seed):
    storeworkers.run(role, directory, pipe.detach(), seed)


def read_back(store, expected):
    for image, (manifest, number) in expected.items():
        pieces, _ = ImageReader(store, image, manifest, NoSource()).read()
        is_equal = b''.join(pieces) == storeworkers.data_of(number)
        assert is_equal, image


def nothing_left(store):
    for ref in store.refs.all():
        store.refs.drop(ref.image, ref.manifest, ref.nonce)
    store.collect()
    assert store.index.totals()[0] == 0
    assert store.pack_files() == []
    assert not list(store.directory.sessions.iterdir())
    for table in ('sessions', 'packs', 'damaged', 'refs', 'chunks'):
        assert store.index.query(f'SELECT * FROM {table}') == []  # noqa: S608


@pytest.mark.parametrize('kills', variants((30, 550), (30,)))
def test_p1_p8_kills_of_everything_that_uses_the_store(tmp_path, rng, kills):
    directory = tmp_path / 'chunks'
    workers = Workers(directory, rng)
    try:
        for number in range(kills):
            # Ensure enough writes between kills, even on a busy machine.
            # Each of the two writers may be about to delete one image.
            deadline = time.monotonic() + 60
            while len(workers.expected()) <= number / 8 + 2:
                assert time.monotonic() < deadline and not workers.bad
                time.sleep(0.01)
            # The random instant is what this test is about.
            time.sleep(rng.random() * 0.25)
            workers.kill_one()
    finally:
        workers.stop()
    assert not workers.bad
    store = ChunkStore(directory)
    expected = workers.expected()
    assert len(expected) > kills / 10, 'hardly anything was written'
    read_back(store, expected)
    store.collect()
    assert list(check.check(store, sample_fraction=1.0)) == []
    read_back(store, expected)
    nothing_left(store)
    store.close()


class Disk:
    """A disk whose power can be cut: what was not synced is lost then.

    An ext4 file system in a file on Btrfs, which copies files at an instant.
    """

    def __init__(self, directory):
        self.directory = directory
        self._mounts = []
        outer = self._mount(
            self._file(directory / 'outer.img', 4096, 'btrfs'), 'outer'
        )
        self._image = self._file(outer / 'disk.img', 256, 'ext4')
        self.path = self._mount(self._image, 'disk')
        self._cuts = 0

    @staticmethod
    def _file(path, mib, kind):
        with open(path, 'wb') as file:
            file.truncate(mib << 20)
        quiet = {'btrfs': ['-q'], 'ext4': ['-q', '-F']}[kind]
        subprocess.run(
            [f'mkfs.{kind}', *quiet, str(path)],
            check=True,
            capture_output=True,
            env={
                **os.environ,
                'PATH': f'{os.environ["PATH"]}:/sbin:/usr/sbin',
            },
        )
        return path

    def _mount(self, image, name):
        point = self.directory / name
        point.mkdir()
        subprocess.run(
            ['mount', '-o', 'loop', str(image), str(point)], check=True
        )
        self._mounts.append(point)
        return point

    def after_a_cut(self):
        """Return the disk as it would be had the power been cut now."""
        self._cuts += 1
        copy = self._image.with_name(f'cut{self._cuts}.img')
        subprocess.run(
            ['cp', '--reflink=always', str(self._image), str(copy)], check=True
        )
        return self._mount(copy, f'cut{self._cuts}')

    def forget_cut(self):
        point = self._mounts.pop()
        subprocess.run(['umount', str(point)], check=True)
        self._image.with_name(f'{point.name}.img').unlink()

    def close(self):
        for point in reversed(self._mounts):
            subprocess.run(['umount', '-l', str(point)], check=False)


@pytest.fixture
def disk(tmp_path):
    if os.geteuid() != 0:
        pytest.skip('mounting needs root')
    if not shutil.which('mkfs.btrfs', path='/sbin:/usr/sbin:/usr/bin'):
        pytest.skip('needs btrfs-progs')
    try:
        made = Disk(tmp_path)
    except (subprocess.CalledProcessError, OSError) as error:
        pytest.skip(f'this machine mounts no files: {error}')
    yield made
    made.close()


@pytest.mark.parametrize('cuts', variants((4, 60), (4,)))
def test_p1_power_cuts_lose_nothing_acknowledged(disk, rng, cuts):
    workers = Workers(disk.path / 'chunks', rng)
    seen = 0
    try:
        for _ in range(cuts):
            before = len(workers.acknowledged)
            deadline = time.monotonic() + 60
            while len(workers.acknowledged) < before + 2:
                assert time.monotonic() < deadline
                time.sleep(0.01)
            time.sleep(rng.random() * 0.3)
            # Images acknowledged so far must survive, unless their deletion
            # starts before the cut.
            expected = workers.expected()
            after = disk.after_a_cut()
            workers.drain()
            expected = {
                image: entry
                for image, entry in expected.items()
                if image not in workers.deleted
            }
            store = ChunkStore(after / 'chunks')
            read_back(store, expected)
            store.collect()
            assert list(check.check(store, sample_fraction=1.0)) == []
            read_back(store, expected)
            nothing_left(store)
            store.close()
            disk.forget_cut()
            seen += len(expected)
    finally:
        workers.stop()
    assert not workers.bad
    assert seen >= cuts
