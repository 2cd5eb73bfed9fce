# SPDX-License-Identifier: Apache-2.0
"""Concurrent writers of the SQLite backend lose and repeat no put."""

import contextlib
import multiprocessing
import time

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Term
from glance_geo.db.backends import open_backend
from glance_geo.disk import sqlite
from tests.support.harness.tiers import variants
from tests.support.servers.servers import until

pytestmark = pytest.mark.faults

FORK = multiprocessing.get_context('fork')
WRITERS = 6


@pytest.fixture
def url(tmp_path):
    return f'sqlite:///{tmp_path}/m.db'


def put(engine, key, value=b'x', token=None, generation=None):
    return engine.put(
        key,
        value,
        token,
        (Term('images', key.encode()),),
        numbered=True,
        generation=generation or engine.generation(),
    )


def test_a_put_that_timed_out_never_commits(url, tmp_path, monkeypatch):
    monkeypatch.setattr(sqlite, 'BUSY_SECONDS', 0.01)
    with contextlib.closing(open_backend(url)) as backend:
        with (
            contextlib.closing(sqlite.connect(tmp_path / 'm.db')) as other,
            sqlite.transaction(other),
            pytest.raises(errors.BackendUnavailable, match='locked'),
        ):
            put(backend, 'image/late')
        put(backend, 'image/next')
        assert backend.get('image/late') is None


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


@pytest.mark.parametrize('rounds', variants((40, 1000), (40,)))
def test_p1_killed_writers_lose_and_repeat_no_put(url, rng, rounds):
    """Kill writers at random times and replace them."""
    open_backend(url).close()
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
