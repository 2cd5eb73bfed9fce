# SPDX-License-Identifier: Apache-2.0
"""P1 where one writer's commit takes others' puts along: each put is made
once, whoever dies when, and each writer hears what came of its own."""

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
    made = open_backend(url)
    yield made
    made.close()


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
    """Make calls in threads that all wait for one turn; return what came of
    them, in order."""
    found = [None] * len(calls)

    def run(number):
        try:
            found[number] = calls[number]()
        except Exception as error:
            found[number] = error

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
    return found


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


def test_who_has_the_turn_takes_along_what_others_want(engine, commits):
    stored = together(
        engine,
        [lambda n=n: put(engine, f'image/{n}').number for n in range(20)],
    )
    assert sorted(stored) == list(range(1, 21))
    assert len(commits) == 1
    assert [engine.get(f'image/{n}').stamp for n in range(20)] == stored


def test_each_hears_what_came_of_its_own(engine):
    put(engine, 'image/there')
    generation = engine.generation()
    found = together(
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
    assert isinstance(found[1], errors.StaleToken)
    assert isinstance(found[2], errors.StaleToken)
    assert isinstance(found[3], TypeError)
    assert engine.get('image/1').stamp == found[0].number
    assert engine.get('image/4').stamp == found[4].number
    assert engine.last_number() == 3


def test_a_put_that_is_too_large_to_show_waits_for_its_own_turn(engine):
    large = b'x' * (pending_writes.SLOT_BYTES + 1)
    found = together(
        engine,
        [lambda n=n: put(engine, f'image/{n}', large) for n in range(3)],
    )
    assert sorted(stored.number for stored in found) == [1, 2, 3]


def test_more_may_wait_than_there_are_slots(engine):
    count = pending_writes.SLOTS + 10
    found = together(
        engine, [lambda n=n: put(engine, f'image/{n}') for n in range(count)]
    )
    assert sorted(stored.number for stored in found) == list(
        range(1, count + 1)
    )


def shown(engine, key, generation=None):
    """Show a put as one who waits."""
    return engine._puts._pending.publish(
        puts.msgpack.packb(
            puts.Put(
                key, b'x', None, [], True, generation or engine.generation()
            )
        )
    )


def _leave(engine, key, generation):
    """Die while waiting."""
    with shown(engine, key, generation):
        os.kill(os.getpid(), signal.SIGKILL)


def _left(engine, key, generation):
    process = FORK.Process(target=_leave, args=(engine, key, generation))
    process.start()
    process.join()


def test_what_the_dead_wanted_is_made_once_or_not(engine, monkeypatch):
    _left(engine, 'image/left', engine.generation())
    put(engine, 'image/1')
    assert engine.get('image/left')
    engine.delete('image/left')
    put(engine, 'image/2')
    assert not engine.get('image/left')


def test_what_was_wanted_before_a_backup_was_put_back_is_not_made(engine):
    _left(engine, 'image/left', engine.generation())
    engine.renew_generation()
    put(engine, 'image/1')
    assert not engine.get('image/left')


def test_what_the_dead_wanted_long_ago_is_not_made(engine, monkeypatch):
    _left(engine, 'image/left', engine.generation())
    now = time.clock_gettime(time.CLOCK_BOOTTIME)
    monkeypatch.setattr(time, 'clock_gettime', lambda _: now + 1000)
    put(engine, 'image/1')
    assert not engine.get('image/left')


def test_slots_that_are_damaged_change_nothing(engine, url, rng):
    path = url.removeprefix('sqlite:///') + '-queue'
    for number in range(20):
        _left(engine, f'image/left{number}', engine.generation())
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
    """The same data, written without a turn where somebody else has it."""
    made = open_backend(url)
    made._connections._queue._timeout = 0
    yield made
    made.close()


def test_who_was_stopped_in_its_turn_makes_nothing_again(
    engine, impatient, monkeypatch
):
    waiting = contextlib.ExitStack()
    waiting.enter_context(shown(engine, 'image/waiting'))
    real = sqlite.transaction

    def stopped(connection):
        monkeypatch.setattr(sqlite, 'transaction', real)
        put(impatient, 'image/1')
        assert engine.get('image/waiting')
        waiting.close()
        impatient.delete('image/waiting')
        with contextlib.ExitStack() as others:  # in all slots
            for number in range(pending_writes.SLOTS):
                others.enter_context(shown(engine, f'image/other{number}'))
            put(impatient, 'image/2')
        return real(connection)

    monkeypatch.setattr(sqlite, 'transaction', stopped)
    put(engine, 'image/stopped')
    assert engine.get('image/stopped')
    assert not engine.get('image/waiting')


def test_a_writer_hears_its_own_outcome_though_another_is_stopped(
    engine, impatient
):
    with contextlib.ExitStack() as stopped:

        def stop():
            put(impatient, 'image/1')  # takes along what waits
            stopped.enter_context(impatient._connections.write())

        (stored,) = together(
            engine, [lambda: put(engine, 'image/waiting')], stop
        )
    assert stored.number == 2


def test_a_writer_hears_its_own_outcome_though_the_slots_were_removed(
    engine, impatient, url
):
    def remove():
        put(impatient, 'image/1')  # takes along what waits
        os.unlink(url.removeprefix('sqlite:///') + '-queue')
        put(impatient, 'image/2')
        with contextlib.ExitStack() as others:
            for number in range(pending_writes.SLOTS):
                others.enter_context(shown(engine, f'image/other{number}'))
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
            with shown(engine, 'image/full'):
                pass
    another = open_backend(url)
    with contextlib.ExitStack() as waiting:
        assert all(
            [
                waiting.enter_context(shown(another, 'image/x'))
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


def _count(url, number, told):
    """Count up at a key of one's own; say how far that was acknowledged."""
    engine = open_backend(url)
    generation = engine.generation()
    entry = engine.get(f'image/{number}')
    token, value = (entry.token, int(entry.values[0])) if entry else (None, 0)
    while True:
        value += 1
        put(engine, f'image/{number}', b'%d' % value, token, generation)
        told[number] = value
        token = engine.get(f'image/{number}').token


def _rounds(url, rng, rounds):
    """Kill writers at any moment, start others in their place."""
    told = FORK.Array('q', WRITERS, lock=False)

    def start(number):
        process = FORK.Process(target=_count, args=(url, number, told))
        process.start()
        return process

    processes = [start(number) for number in range(WRITERS)]
    made = open_backend(url)
    for number in range(rounds):
        before = list(told)
        until(lambda: sum(told) > sum(before) + 5)  # noqa: B023
        time.sleep(rng.random() / 100)
        victim = rng.randrange(WRITERS)
        assert processes[victim].exitcode is None  # none was told "stale"
        processes[victim].kill()
        processes[victim].join()
        # Takes along what the victim wanted, before another reads its key.
        put(made, f'round/{number}')
        acknowledged = told[victim]
        entry = made.get(f'image/{victim}')
        assert (
            int(entry.values[0]) >= acknowledged
            if entry
            else (not acknowledged)
        )
        processes[victim] = start(victim)
    for process in processes:
        process.kill()
        process.join()
    put(made, 'round/last')
    counts = [
        int(entry.values[0])
        for entry in made.get_many(
            [f'image/{number}' for number in range(WRITERS)]
        ).values()
    ]
    # Each put counted one up, and had one number.
    assert made.last_number() == sum(counts) + rounds + 1
    made.close()


def test_p1_killed_writers_take_nothing_back_and_do_nothing_twice(url, rng):
    open_backend(url).close()
    _rounds(url, rng, 40)


@pytest.mark.long
def test_p1_killed_writers_take_nothing_back_in_a_thousand_rounds(url, rng):
    open_backend(url).close()
    _rounds(url, rng, 1000)
