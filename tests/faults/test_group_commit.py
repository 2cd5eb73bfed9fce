# SPDX-License-Identifier: Apache-2.0
"""Group commit in the SQLite backend (P1).

Each put is applied at most once, whenever a writer dies, and each writer
receives its own result.
"""

import contextlib
import errno
import multiprocessing
import os
import signal
import threading
import time

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Term
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.sqlite import pending_writes, puts
from glance_geo.disk import sqlite
from tests.support.servers import until

FORK = multiprocessing.get_context('fork')
WRITERS = 6


@pytest.fixture
def url(tmp_path):
    return f'sqlite:///{tmp_path}/m.db'


@pytest.fixture
def engine(url):
    backend = open_backend(url)
    yield backend
    backend.close()


def put(engine, key, value=b'x', token=None, generation=None):
    return engine.put(
        key,
        value,
        token,
        (Term('images', key.encode()),),
        numbered=True,
        generation=generation or engine.generation(),
    )


def together(engine, calls, meanwhile=lambda: None):
    """Queue the calls in threads for one group commit; return their results in
    order.
    """
    results = [None] * len(calls)

    def run(number):
        try:
            results[number] = calls[number]()
        except Exception as error:
            results[number] = error

    line = engine._connections._queue._queues.get()
    threads = [
        threading.Thread(target=run, args=(number,))
        for number in range(len(calls))
    ]
    with engine._connections.turn():
        for number, thread in enumerate(threads):
            thread.start()
            until(lambda: len(line._waiting) == number + 1)  # noqa: B023
        meanwhile()
    for thread in threads:
        thread.join()
    return results


@pytest.fixture
def commits(monkeypatch):
    """Count the transactions that change something."""
    counted = []
    real = sqlite.transaction

    @contextlib.contextmanager
    def transaction(connection):
        before = connection.total_changes
        with real(connection):
            yield
        if connection.total_changes > before:
            counted.append(connection)

    monkeypatch.setattr(sqlite, 'transaction', transaction)
    return counted


def test_lock_holder_commits_pending_puts(engine, commits):
    stored = together(
        engine,
        [lambda n=n: put(engine, f'image/{n}').number for n in range(20)],
    )
    assert sorted(stored) == list(range(1, 21))
    assert len(commits) == 1
    assert [engine.get(f'image/{n}').stamp for n in range(20)] == stored


def test_each_writer_gets_its_own_result(engine):
    put(engine, 'image/there')
    generation = engine.generation()
    results = together(
        engine,
        [
            lambda: put(engine, 'image/1'),
            lambda: put(engine, 'image/there'),  # it has a token
            lambda: put(engine, 'image/2', generation='another'),
            lambda: engine.put(
                'image/3', None, None, (), numbered=True, generation=generation
            ),  # no value
            lambda: put(engine, 'image/4'),
        ],
    )
    assert isinstance(results[1], errors.StaleToken)
    assert isinstance(results[2], errors.StaleToken)
    assert isinstance(results[3], TypeError)
    assert engine.get('image/1').stamp == results[0].number
    assert engine.get('image/4').stamp == results[4].number
    assert engine.last_number() == 3


def test_put_larger_than_a_slot_commits_separately(engine):
    large = b'x' * (pending_writes.SLOT_BYTES + 1)
    results = together(
        engine,
        [lambda n=n: put(engine, f'image/{n}', large) for n in range(3)],
    )
    assert sorted(stored.number for stored in results) == [1, 2, 3]


def test_more_may_wait_than_there_are_slots(engine):
    count = pending_writes.SLOTS + 10
    results = together(
        engine, [lambda n=n: put(engine, f'image/{n}') for n in range(count)]
    )
    assert sorted(stored.number for stored in results) == list(
        range(1, count + 1)
    )


def publish_pending(engine, key, generation=None):
    """Publish a pending put, as a waiting writer does."""
    return engine._puts._pending.publish(
        puts.msgpack.packb(
            puts.Put(
                key, b'x', None, [], True, generation or engine.generation()
            )
        )
    )


def _die_while_waiting(engine, key, generation):
    """Die while waiting."""
    with publish_pending(engine, key, generation):
        os.kill(os.getpid(), signal.SIGKILL)


def _abandon_put(engine, key, generation):
    process = FORK.Process(
        target=_die_while_waiting, args=(engine, key, generation)
    )
    process.start()
    process.join()


def test_put_of_dead_writer_is_applied_at_most_once(engine, monkeypatch):
    _abandon_put(engine, 'image/left', engine.generation())
    put(engine, 'image/1')
    assert engine.get('image/left')
    engine.delete('image/left')
    put(engine, 'image/2')
    assert not engine.get('image/left')


def test_put_pending_before_a_restore_is_dropped(engine):
    _abandon_put(engine, 'image/left', engine.generation())
    engine.renew_generation()
    put(engine, 'image/1')
    assert not engine.get('image/left')


def test_expired_put_of_dead_writer_is_dropped(engine, monkeypatch):
    _abandon_put(engine, 'image/left', engine.generation())
    now = time.clock_gettime(time.CLOCK_BOOTTIME)
    monkeypatch.setattr(time, 'clock_gettime', lambda _: now + 1000)
    put(engine, 'image/1')
    assert not engine.get('image/left')


def test_slots_that_are_damaged_change_nothing(engine, url, rng):
    path = url.removeprefix('sqlite:///') + '-queue'
    for number in range(20):
        _abandon_put(engine, f'image/left{number}', engine.generation())
        with open(path, 'r+b') as file:
            file.seek(rng.randrange(200))
            file.write(rng.randbytes(rng.choice((1, 100, 20_000))))
            if number % 5 == 4:
                file.truncate(rng.randrange(20_000))
        put(engine, f'image/{number}')
        assert engine.get(f'image/{number}').values == (b'x',)
        left = engine.get(f'image/left{number}')
        assert left is None or left.values == (b'x',)


@pytest.fixture
def impatient(engine, url):
    """A second backend on the same file that does not wait for the writer
    queue.
    """
    backend = open_backend(url)
    backend._connections._queue._timeout = 0
    yield backend
    backend.close()


def test_stalled_lock_holder_does_not_repeat_puts(
    engine, impatient, monkeypatch
):
    waiting = contextlib.ExitStack()
    waiting.enter_context(publish_pending(engine, 'image/waiting'))
    real = sqlite.transaction

    def stopped(connection):
        monkeypatch.setattr(sqlite, 'transaction', real)
        put(impatient, 'image/1')
        assert engine.get('image/waiting')
        waiting.close()
        impatient.delete('image/waiting')
        with contextlib.ExitStack() as others:  # fill all slots
            for number in range(pending_writes.SLOTS):
                others.enter_context(
                    publish_pending(engine, f'image/other{number}')
                )
            put(impatient, 'image/2')
        return real(connection)

    monkeypatch.setattr(sqlite, 'transaction', stopped)
    put(engine, 'image/stopped')
    assert engine.get('image/stopped')
    assert not engine.get('image/waiting')


def test_writer_gets_its_result_while_another_is_stalled(engine, impatient):
    with contextlib.ExitStack() as stopped:

        def stop():
            put(impatient, 'image/1')  # also commits the pending put
            stopped.enter_context(impatient._connections.write())

        (stored,) = together(
            engine, [lambda: put(engine, 'image/waiting')], stop
        )
    assert stored.number == 2


def test_writer_gets_its_result_after_slots_are_removed(
    engine, impatient, url
):
    def remove():
        put(impatient, 'image/1')  # also commits the pending put
        os.unlink(url.removeprefix('sqlite:///') + '-queue')
        put(impatient, 'image/2')
        with contextlib.ExitStack() as others:
            for number in range(pending_writes.SLOTS):
                others.enter_context(
                    publish_pending(engine, f'image/other{number}')
                )
            put(impatient, 'image/3')

    (stored,) = together(
        engine, [lambda: put(engine, 'image/waiting')], remove
    )
    assert engine.get('image/waiting').stamp == stored.number == 2


def test_slots_are_free_again_after_a_burst_and_a_full_disk(
    engine, url, monkeypatch
):
    together(
        engine,
        [
            lambda n=n: put(engine, f'image/{n}')
            for n in range(pending_writes.SLOTS + 1)
        ],
    )

    def full(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patched:
        patched.setattr(os, 'pwrite', full)
        for _ in range(pending_writes.SLOTS):
            with publish_pending(engine, 'image/full'):
                pass
    another = open_backend(url)
    with contextlib.ExitStack() as waiting:
        assert all(
            [
                waiting.enter_context(publish_pending(another, 'image/x'))
                for _ in range(pending_writes.SLOTS)
            ]
        )
    another.close()


def test_no_file_stays_open(url, monkeypatch):
    def write(number):
        engine = open_backend(url)
        together(
            engine,
            [lambda n=n: put(engine, f'image/{number}/{n}') for n in range(2)],
        )
        engine.close()

    write(0)
    before = os.listdir('/proc/self/fd')
    write(1)
    assert os.listdir('/proc/self/fd') == before


def test_a_backup_without_the_done_table_is_restored_meanwhile(engine):
    put(engine, 'image/there')
    with engine._connections.write() as connection:
        connection.execute('DROP TABLE done')
    stored = together(
        engine,
        [lambda n=n: put(engine, f'image/{n}').number for n in range(3)],
    )
    assert sorted(stored) == [2, 3, 4]


def _count(url, number, acked_values):
    """Increment this writer's key for ever and publish the acknowledged
    value.
    """
    engine = open_backend(url)
    generation = engine.generation()
    entry = engine.get(f'image/{number}')
    token, value = (entry.token, int(entry.values[0])) if entry else (None, 0)
    while True:
        value += 1
        put(engine, f'image/{number}', b'%d' % value, token, generation)
        acked_values[number] = value
        token = engine.get(f'image/{number}').token


def _rounds(url, rng, rounds):
    """Kill writers at random times and replace them."""
    acked_values = FORK.Array('q', WRITERS, lock=False)

    def start(number):
        process = FORK.Process(target=_count, args=(url, number, acked_values))
        process.start()
        return process

    processes = [start(number) for number in range(WRITERS)]
    backend = open_backend(url)
    for number in range(rounds):
        before = list(acked_values)
        until(lambda: sum(acked_values) > sum(before) + 5)  # noqa: B023
        time.sleep(rng.random() / 100)
        victim = rng.randrange(WRITERS)
        assert processes[victim].exitcode is None  # no writer got StaleToken
        processes[victim].kill()
        processes[victim].join()
        # Commit the victim's pending put before its successor reads the key.
        put(backend, f'round/{number}')
        acknowledged = acked_values[victim]
        entry = backend.get(f'image/{victim}')
        assert (
            int(entry.values[0]) >= acknowledged
            if entry
            else (not acknowledged)
        )
        processes[victim] = start(victim)
    for process in processes:
        process.kill()
        process.join()
    put(backend, 'round/last')
    counts = [
        int(entry.values[0])
        for entry in backend.get_many(
            [f'image/{number}' for number in range(WRITERS)]
        ).values()
    ]
    # Each put incremented a counter once and used one sequence number.
    assert backend.last_number() == sum(counts) + rounds + 1
    backend.close()


def test_p1_killed_writers_lose_and_repeat_no_put(url, rng):
    open_backend(url).close()
    _rounds(url, rng, 40)


@pytest.mark.long
def test_p1_killed_writers_lose_no_put_in_a_thousand_rounds(url, rng):
    open_backend(url).close()
    _rounds(url, rng, 1000)
