# SPDX-License-Identifier: Apache-2.0
"""Numbering of writes while the incarnation changes."""

import os
import sys
import threading

import pytest

from glance_geo.core.records.record import NO_SITE, covers
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records import sibling_writer
from glance_geo.db.records.record_store import RecordStore
from glance_geo.db.records.sibling_writer import SiblingWriter
from glance_geo.replication.sync import gc
from tests.support.servers import metadata_backends

DELETED = {'status': 'deleted', 'deleted': True, 'deleted_at': 1}


def dots(store):
    return [
        dot
        for record in store.everything()
        for siblings in record.fields.values()
        for dot in siblings
        if not dot[0].startswith(NO_SITE)
    ]


def renew_behind(store, times):
    """Renew the incarnation between building and storing the next writes."""
    put = store.replication.writer.put

    def late(*arguments):
        if times:
            times.pop()
            store.rollbacks.renew_incarnation()
        return put(*arguments)

    store.replication.writer.put = late


@pytest.mark.parametrize('name', ('memory', 'sqlite', 'redis'))
@pytest.mark.parametrize('write', ('create', 'update'))
def test_p4_a_write_built_before_a_renewal_is_in_the_vector(
    name, write, tmp_path
):
    """Regression test: the write got the old incarnation and a number beyond
    its last one, so every pull resent it and its tombstone was never
    collected.
    """
    store = RecordStore(
        open_backend(metadata_backends.url(name, str(tmp_path))), 'paris'
    )
    try:
        store.create('image', 'i', lambda present: {'name': 'x'})
        renew_behind(store, [1, 2])
        getattr(store, write)('image', 'j', lambda present: {'name': 'y'})
        store.update('image', 'j', lambda present: {'deletion': DELETED})
        vector = store.replication.vector()
        assert all(covers(vector, dot) for dot in dots(store)), (
            vector,
            dots(store),
        )
        assert not list(store.replication.newer(vector))
        store.rounds.join_round(None, begin=True)
        stats = gc.TombstoneStats()
        gc.collect_tombstones(store, ['paris'], stats)
        assert (stats.waiting, stats.collected) == (0, 1)
    finally:
        store.backend.close()


def test_p4_no_number_is_reused_after_a_fork(monkeypatch):
    """Regression test: a child used the parent's counter for its first write
    and later reused that number.
    """
    writer = SiblingWriter(MemoryBackend(), 'paris')
    names = [writer.name() for _ in range(3)]
    parent = os.getpid()
    monkeypatch.setattr(os, 'getpid', lambda: parent + 1)
    names += [writer.name() for _ in range(6)]
    assert len(set(names)) == 9
    assert [name.counter for name in names] == [1, 2, 3, 1, 2, 3, 4, 5, 6]


def between_lines(first, other):
    """Call ``first``, and run ``other`` in a thread before each line of the
    writer module unless a lock blocks it.
    """
    threads = []

    def trace(frame, event, _):
        if frame.f_globals['__name__'] != sibling_writer.__name__:
            return None
        if event == 'line':
            threads.append(threading.Thread(target=other))
            threads[-1].start()
            threads[-1].join(0.02)
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        first()
    finally:
        sys.settrace(before)
    for thread in threads:
        thread.join()
    assert threads


@pytest.mark.parametrize('renewing', ('first', 'other'))
def test_p4_incarnation_and_number_are_assigned_atomically(renewing):
    """Otherwise a number is used twice: the context of the first write covers
    the dot of the second, and both vanish when they merge.
    """
    writer = SiblingWriter(MemoryBackend(), 'paris')
    names = []

    def take():
        names.append(writer.name())

    for _ in range(3):
        take()
    if renewing == 'first':
        between_lines(writer.refresh, take)
    else:
        between_lines(take, writer.refresh)
    for _ in range(20):
        take()
    assert len({name.incarnation for name in names}) > 1
    assert len(set(names)) == len(names)
    counters = {}
    for name in names:
        counters.setdefault(name.incarnation, []).append(name.counter)
    for counted in counters.values():
        assert sorted(counted) == list(range(1, len(counted) + 1))


@pytest.mark.parametrize(
    'value', (b'', b'\xff\xfe', b'qaris.0123456789ab ', b'paris.x')
)
def test_p4_damaged_incarnation_is_replaced(value):
    backend = MemoryBackend()
    store = RecordStore(backend, 'paris')
    store.create('image', 'i', lambda present: {'name': 'x'})
    key = 'local/paris/identity'
    backend.put(key, value, backend.get(key).token, ())
    again = RecordStore(backend, 'paris')
    assert again.replication.incarnation.startswith('paris.')
    assert again.replication.incarnation != store.replication.incarnation
    again.create('image', 'j', lambda present: {'name': 'x'})
    assert set(again.replication.vector()) == {again.replication.incarnation}


def test_p4_an_ended_incarnation_gets_no_number_of_the_next_one(monkeypatch):
    """Two processes notice a failover, and one writes before the other ends
    the old incarnation. A peer may have a lost write with the same number.
    """
    backend = MemoryBackend()
    slow, fast = RecordStore(backend, 'paris'), RecordStore(backend, 'paris')
    (old,) = slow.create('image', 'i', lambda present: {'name': 'x'}).context
    backend.renew_generation()
    read = backend.last_number

    def overtaken():
        monkeypatch.undo()
        fast.create('image', 'j', lambda present: {'name': 'x'})
        return read()

    monkeypatch.setattr(backend, 'last_number', overtaken)
    assert slow.replication.vector() == {
        old: 1,
        fast.replication.incarnation: 2,
    }
