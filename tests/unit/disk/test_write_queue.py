# SPDX-License-Identifier: Apache-2.0
"""Every SQLite writer gets its turn, even if others die, freeze or compete."""

import errno
import fcntl
import multiprocessing
import os
import re
import signal
import threading
import time

import pytest

from glance_geo.core.interfaces.backend import Term
from glance_geo.db.backends import open_backend
from glance_geo.disk.write_queue import WriteQueue, _ProcessQueue
from tests.support.servers.servers import until

PROCESSES = 8
WRITES = 1600
FORK = multiprocessing.get_context('fork')


@pytest.fixture
def path(tmp_path):
    return str(tmp_path / 'm.db-queue')


def _write(url, number, begin, counts):
    backend = open_backend(url)
    begin.wait()
    while sum(counts) < WRITES:
        backend.put(
            f'image/{number}/{counts[number]}',
            b'x' * 500,
            None,
            (Term('images', b'%d' % counts[number]),),
            numbered=True,
        )
        counts[number] += 1


def test_every_process_writes_its_share(tmp_path):
    url = f'sqlite:///{tmp_path}/m.db'
    open_backend(url).close()
    begin = FORK.Barrier(PROCESSES)
    counts = FORK.Array('i', PROCESSES, lock=False)
    processes = [
        FORK.Process(target=_write, args=(url, n, begin, counts))
        for n in range(PROCESSES)
    ]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    assert [process.exitcode for process in processes] == [0] * PROCESSES
    # Without the queue, some get a tenth of their share. Half allows for a
    # busy machine.
    assert min(counts) >= 0.5 * sum(counts) / PROCESSES, list(counts)


def _waiting(queue):
    return len(queue._queues.get()._waiting)


def _is_blocked_on_lock(path):
    """Return whether this process has opened the file and waits to lock it."""
    request = rf'-> FLOCK .* {os.getpid()} \S+:{os.stat(path).st_ino} '
    with open('/proc/locks') as locks:
        return bool(re.search(request, locks.read()))


def test_threads_write_in_arrival_order(path):
    queue, order = WriteQueue(path, 60), []

    def write(number):
        with queue.turn():
            order.append(number)

    threads = [threading.Thread(target=write, args=(n,)) for n in range(20)]
    with queue.turn():
        for number, thread in enumerate(threads):
            thread.start()
            until(lambda: _waiting(queue) == number + 1)  # noqa: B023
    for thread in threads:
        thread.join()
    assert order == list(range(20))


def _hold(path, acquired):
    with WriteQueue(path, 60).turn():
        acquired.set()
        signal.pause()


@pytest.fixture
def holder(path):
    """Start a process that takes its turn and never releases it."""
    acquired = FORK.Event()
    process = FORK.Process(target=_hold, args=(path, acquired))
    process.start()
    acquired.wait()
    yield process
    process.kill()
    process.join()


def _has_a_turn(queue):
    file = queue._enter()
    if file is not None:
        _ProcessQueue.release(file)
    return file is not None


def test_a_killed_writer_does_not_block_the_queue(path, holder):
    queue = WriteQueue(path, 60)
    waiter = threading.Thread(target=_has_a_turn, args=(queue,))
    waiter.start()
    until(lambda: _waiting(queue) == 1)
    holder.kill()
    waiter.join()
    assert _has_a_turn(queue)


def test_writers_bypass_a_frozen_writer(path, holder):
    os.kill(holder.pid, signal.SIGSTOP)
    queue = WriteQueue(path, 0.2)
    assert not _has_a_turn(queue)

    def is_stuck():
        # The helper thread blocks on the lock only if it runs while a writer
        # is still waiting.
        assert not _has_a_turn(queue)
        return queue._queues.get()._is_stuck(0.2)

    # Later writers do not wait for a queue that is known to be stuck.
    until(is_stuck)
    queue._timeout = 3600
    queue._queues.get()._since -= 3601
    assert not _has_a_turn(queue)
    holder.kill()
    until(lambda: _has_a_turn(queue))


def test_a_thousand_waiters_all_time_out(path, holder):
    queue, results = WriteQueue(path, 1), []
    threads = [
        threading.Thread(target=lambda: results.append(_has_a_turn(queue)))
        for _ in range(1000)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert results == [False] * 1000 and not _waiting(queue)
    holder.kill()
    until(lambda: _has_a_turn(queue))


def test_removing_the_directory_ends_the_wait(path, holder):
    queue, results = WriteQueue(path, 60), []
    waiters = [
        threading.Thread(target=lambda: results.append(_has_a_turn(queue)))
        for _ in range(2)
    ]
    for number, waiter in enumerate(waiters):
        waiter.start()
        until(lambda: _waiting(queue) == number + 1)  # noqa: B023
    until(lambda: _is_blocked_on_lock(path))
    os.rename(os.path.dirname(path), f'{os.path.dirname(path)}.away')
    holder.kill()  # the first waiter is blocked on its lock
    for waiter in waiters:
        waiter.join()
    assert sorted(results) == [False, True]


def test_a_clock_that_jumps_changes_nothing(path, monkeypatch):
    monkeypatch.setattr(time, 'time', lambda: -1e9)
    assert _has_a_turn(WriteQueue(path, 60))


def test_without_locks_writes_succeed_with_one_warning(
    tmp_path, monkeypatch, caplog
):
    def refuse(*_):
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    monkeypatch.setattr(fcntl, 'flock', refuse)
    backend = open_backend(f'sqlite:///{tmp_path}/m.db')
    backend.put('image/1', b'x', None, ())
    assert backend.get('image/1').values == (b'x',)
    (line,) = [
        record
        for record in caplog.records
        if 'Cannot queue writers' in record.getMessage()
    ]
    assert 'm.db' in line.getMessage()
