# SPDX-License-Identifier: Apache-2.0
"""Every writer of a file gets its turn, whoever else dies, stops or crowds."""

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
from tests.support.servers import until

PROCESSES = 8
WRITES = 1600
FORK = multiprocessing.get_context('fork')


@pytest.fixture
def path(tmp_path):
    return str(tmp_path / 'm.db-queue')


def _write(url, number, begin, counts):
    engine = open_backend(url)
    begin.wait()
    while sum(counts) < WRITES:
        engine.put(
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
    # Without turns, some write a tenth of it. A busy machine takes its part.
    assert min(counts) >= 0.5 * sum(counts) / PROCESSES, list(counts)


def _waiting(queue):
    return len(queue._queues.get()._waiting)


def _is_blocked_on_lock(path):
    """Return whether this process has opened the file and waits to lock it."""
    request = rf'-> FLOCK .* {os.getpid()} \S+:{os.stat(path).st_ino} '
    with open('/proc/locks') as locks:
        return bool(re.search(request, locks.read()))


def test_threads_write_in_the_order_in_which_they_came(path):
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


def _hold(path, has):
    with WriteQueue(path, 60).turn():
        has.set()
        signal.pause()


@pytest.fixture
def holder(path):
    """A process that has the turn and does not go on."""
    has = FORK.Event()
    process = FORK.Process(target=_hold, args=(path, has))
    process.start()
    has.wait()
    yield process
    process.kill()
    process.join()


def _has_a_turn(queue):
    file = queue._enter()
    if file is not None:
        _ProcessQueue.release(file)
    return file is not None


def test_a_writer_that_is_killed_in_its_turn_holds_up_nobody(path, holder):
    queue = WriteQueue(path, 60)
    waiter = threading.Thread(target=_has_a_turn, args=(queue,))
    waiter.start()
    until(lambda: _waiting(queue) == 1)
    holder.kill()
    waiter.join()
    assert _has_a_turn(queue)


def test_who_is_behind_a_stopped_writer_writes_without_a_turn(path, holder):
    os.kill(holder.pid, signal.SIGSTOP)
    queue = WriteQueue(path, 0.2)
    assert not _has_a_turn(queue)
    # Who comes later does not wait once more for what is known to be stuck.
    until(lambda: queue._queues.get()._is_stuck(0.2))
    queue._timeout = 3600
    queue._queues.get()._since -= 3601
    assert not _has_a_turn(queue)
    holder.kill()
    until(lambda: _has_a_turn(queue))


def test_of_a_thousand_that_wait_none_is_left_behind(path, holder):
    queue, answers = WriteQueue(path, 1), []
    crowd = [
        threading.Thread(target=lambda: answers.append(_has_a_turn(queue)))
        for _ in range(1000)
    ]
    for thread in crowd:
        thread.start()
    for thread in crowd:
        thread.join()
    assert answers == [False] * 1000 and not _waiting(queue)
    holder.kill()
    until(lambda: _has_a_turn(queue))


def test_a_folder_that_goes_away_ends_the_waiting(path, holder):
    queue, answers = WriteQueue(path, 60), []
    waiters = [
        threading.Thread(target=lambda: answers.append(_has_a_turn(queue)))
        for _ in range(2)
    ]
    for number, waiter in enumerate(waiters):
        waiter.start()
        until(lambda: _waiting(queue) == number + 1)  # noqa: B023
    until(lambda: _is_blocked_on_lock(path))
    os.rename(os.path.dirname(path), f'{os.path.dirname(path)}.away')
    holder.kill()  # whose lock the first has waited for
    for waiter in waiters:
        waiter.join()
    assert sorted(answers) == [False, True]


def test_a_clock_that_jumps_changes_nothing(path, monkeypatch):
    monkeypatch.setattr(time, 'time', lambda: -1e9)
    assert _has_a_turn(WriteQueue(path, 60))


def test_without_locks_writers_are_told_once_and_write(
    tmp_path, monkeypatch, caplog
):
    def refuse(*_):
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    monkeypatch.setattr(fcntl, 'flock', refuse)
    engine = open_backend(f'sqlite:///{tmp_path}/m.db')
    engine.put('image/1', b'x', None, ())
    assert engine.get('image/1').values == (b'x',)
    (line,) = [
        record
        for record in caplog.records
        if 'Cannot queue writers' in record.getMessage()
    ]
    assert 'm.db' in line.getMessage()
