# SPDX-License-Identifier: Apache-2.0
"""The cost of periodic and per-request work does not grow with the amount of
data.

No statement scans a whole table, and an idle node does about as much work with
100 images as with 10.
"""

import collections
import io
import re
import sqlite3
import time

import pytest
from benchlib import inprocess
from geolab import uploads

from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends.sqlite import backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.agent import Agent
from glance_geo.replication.replicas import release
from glance_geo.replication.replicas.chunk_backend import (
    ChunkBackend,
    ReplicaSettings,
)
from glance_geo.replication.replicas.inventory import ReplicaChanges
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.settings import AgentSettings
from glance_geo.replication.sync import anti_entropy, gc
from glance_geo.store.chunks import chunkstore, compact, directory, packs
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.database import IndexDatabase
from glance_geo.store.upload import upload
from tests.support.agents.lease_requests import grant_lease
from tests.support.agents.report_helpers import watch

BIG = (
    'chunks',
    'refs',
    'packs',
    'counts',
    'checks',
    'damaged',
    'entries',
    'terms',
)
"""Tables that grow with the amount of data."""


def image_id(number):
    return f'11111111-2222-3333-4444-{number:012d}'


class Node:
    """The agent of one node. It is not started: tests call its parts."""

    def __init__(self, directory, name='paris', limit=0, trash_days=0):
        directory.mkdir(exist_ok=True)
        self.records = RecordStore(
            backend.open_backend(f'sqlite:///{directory}/{name}.db'),
            name,
            trash_days=trash_days,
        )
        self.store = ChunkStore(directory / f'{name}-chunks', limit=limit)
        self.agent = Agent(
            Runtime.system(),
            AgentSettings(name, f'{name}/{name}'),
            self.records,
            self.store,
            {},
            inprocess.no_transport,
        )

    def create(
        self, number, data=None, home='paris', manifest=None, under=None
    ):
        id = image_id(number)
        if manifest is None:
            manifest = upload(
                self.store, id, '0' * 16, io.BytesIO(data), len(data), 'sha512'
            ).manifest
        named = id if under is None else image_id(under)
        self.records.create(
            'image',
            id,
            lambda present: uploads.fields(home, named, manifest, 1),
        )
        return manifest

    def delete(self, number, at=1):
        self.records.update(
            'image',
            image_id(number),
            lambda present: {
                'deletion': {
                    'deleted': True,
                    'deleted_at': at,
                    'status': 'deleted',
                }
            },
        )

    def close(self):
        self.agent.runtime.stop()
        self.store.close()
        self.records.backend.close()


class SQLiteSpy:
    """Observes all new SQLite connections of chunk stores and backends.

    :ivar statements: the executed statements, keyed by database file
    """

    def __init__(self, monkeypatch):
        self.statements, self._steps = collections.defaultdict(set), 0
        for kind in (IndexDatabase, backend.SQLiteBackend):
            monkeypatch.setattr(kind, '_connect', self._spy(kind._connect))

    def _spy(self, connect):
        def connect_and_observe(database):
            connection = connect(database)
            *_, path = connection.execute('PRAGMA database_list').fetchone()
            connection.set_trace_callback(
                lambda statement: self.statements[path].add(statement)
            )
            connection.set_progress_handler(self._step, 1)
            return connection

        return connect_and_observe

    def _step(self):
        self._steps += 1

    def steps_of(self, act):
        """Return the number of SQLite's instructions that a function costs."""
        before = self._steps
        act()
        return self._steps - before

    def scans_of(self, act):
        """Return a function's full scans of large tables, as ``scans``."""
        self.statements.clear()
        act()
        return [
            scan
            for path, executed in self.statements.items()
            for scan in scans(path, executed)
        ]


@pytest.fixture
def sqlite(monkeypatch):
    return SQLiteSpy(monkeypatch)


def scans(path, executed):
    """Return (table, statement) for each full scan of a large table."""
    bad = []
    with sqlite3.connect(path) as connection:
        for statement in sorted(executed):
            if not re.match(
                r'SELECT|INSERT|UPDATE|DELETE|REPLACE|WITH', statement
            ):
                continue
            for *_, detail in connection.execute(
                f'EXPLAIN QUERY PLAN {statement}'
            ):
                read = re.match(r'SCAN (\w+)', detail)
                if read and read[1] in BIG:
                    bad.append((read[1], statement))
    return bad


def frequent_operations(node, manifest):
    """Yield (name, function) for each per-request or frequent operation."""
    agent, store, id = node.agent, node.store, image_id(1)
    chunk_backend = node.agent.chunks
    view = store.view([id], manifest)
    yield 'read', lambda: view.load([manifest])
    yield 'mark as used', lambda: store.refs.mark_used(id, manifest)
    yield 'check space', store.check_space
    yield 'capacity', store.capacity
    yield 'check disk pressure', chunk_backend.maintenance.check_disk_pressure
    yield (
        'add a replica',
        lambda: store.add_replica(image_id(2), manifest, 'red'),
    )
    yield 'drop a replica', lambda: store.drop_replica(image_id(2), manifest)
    yield 'share', lambda: store.share(id, 'red')
    yield 'check', lambda: store.refs.queue_check(id, manifest, 'x')
    yield 'release', lambda: chunk_backend._releaser.release(id)
    yield ('grant a lease', lambda: grant_lease(agent, id, manifest))
    yield (
        'quarantine a chunk',
        lambda: store.damaged.quarantine(
            *next(iter(view.locate([manifest]).items())), 'a test'
        ),
    )
    yield (
        'restore a chunk',
        lambda: [
            store.damaged.restore(*entry)
            for entry in [*store.damaged.all()][:1]
        ],
    )
    yield 'upload', lambda: node.create(4, b'four' * 5000)
    yield 'watch an upload', node.agent.storage.watcher.run_once
    yield (
        'report',
        lambda: (
            chunk_backend.inventory.mark_changed(id, manifest),
            chunk_backend.inventory.report_touched(),
        ),
    )
    yield 'delete', lambda: node.delete(4)
    yield 'watch a deletion', node.agent.storage.watcher.run_once
    yield 'status', agent.status
    yield 'sites', agent.peer_table.members
    yield (
        'tombstones',
        lambda: gc.collect_tombstones(
            node.records,
            agent.peer_table.members(),
            agent.sync_service.tombstones,
        ),
    )
    records = node.records
    yield 'round', lambda: records.rounds.join_round(None, begin=True)
    yield (
        'newer',
        lambda: list(records.replication.newer(records.replication.vector())),
    )
    yield (
        'page',
        lambda: list(records.replication.newer_page({}, 2, b'').records),
    )
    request = DigestRequest(index='kind/image', after=b'1')
    yield 'count', lambda: anti_entropy.answer(records, request)
    yield 'digests', lambda: records.audit.list_digests('kind/image', b'1', 9)
    yield 'states', lambda: list(records.states([f'image/{id}']))
    yield 'images', lambda: list(records.walk('image.name', b'a', b'z'))
    yield 'by location', lambda: records.images_of(id)
    yield (
        'list quarantined records',
        lambda: list(records.quarantine.pending(10)),
    )


def test_frequent_operations_scan_no_large_table(tmp_path, sqlite):
    node = Node(tmp_path, limit=1 << 40)
    manifest = node.create(1, b'one' * 5000)
    for operation, act in frequent_operations(node, manifest):
        # Quarantined chunks are rare, and are listed only on request.
        allowed = {'damaged'} if operation == 'restore a chunk' else set()
        found = dict(sqlite.scans_of(act))
        assert found.keys() <= allowed, (operation, found)
    node.close()


def test_an_idle_gc_scans_only_the_packs_table(tmp_path, sqlite):
    node = Node(tmp_path, limit=1 << 40)
    node.create(1, b'one' * 5000)
    node.agent.storage.watcher.run_once()
    collect, compact_packs, *_ = periodic_tasks(node)
    collect()
    found = sqlite.scans_of(collect) + sqlite.scans_of(compact_packs)
    node.close()
    # One row per 256 MiB. Each pack file is checked in order to detect its
    # loss.
    assert {table for table, _ in found} == {'packs'}


def periodic_tasks(node):
    """Yield the tasks that run every 600 s, 60 s and 2 s."""
    chunk_backend = node.agent.chunks
    yield lambda: chunk_backend.collector.collect(always=False)
    yield chunk_backend.maintenance.compact
    yield lambda: (
        node.agent.storage.watcher.run_once(),
        chunk_backend.inventory.report_touched(),
        chunk_backend.maintenance.check_disk_pressure(),
    )
    node.records.trash_period_us = 7 * 86_400_000_000
    yield lambda: gc.collect_tombstones(
        node.records, ['paris'], node.agent.sync_service.tombstones
    )


@pytest.mark.parametrize('home', ['paris', 'rennes'])
def test_idle_cost_does_not_grow_with_the_image_count(
    tmp_path, monkeypatch, sqlite, home
):
    monkeypatch.setattr(release, '_PATROL_IMAGES', 3)
    cost = {}
    for count in (10, 100):
        node = Node(tmp_path / f'{count}', limit=1 << 40, trash_days=7)
        for number in range(count):
            manifest = bytes([number]) * 32
            if home == 'rennes':
                node.store.refs.add(image_id(number), manifest, 'copy', 0)
            node.create(
                number,
                b'all equal',
                home,
                manifest if home == 'rennes' else None,
            )
            node.create(1000 + number, home=home, manifest=manifest)
            node.delete(1000 + number, time.time_ns() // 1000)
        node.agent.storage.watcher.run_once()
        for _ in range(2):
            for act in periodic_tasks(node):
                act()
        cost[count] = [sqlite.steps_of(act) for act in periodic_tasks(node)]
        node.close()
    assert cost[10][0] > 0, cost
    for few, many in zip(cost[10], cost[100], strict=True):
        assert many < few * 2 + 200, cost


def new_chunk_backend(node):
    """Return the chunk backend of a newly started agent."""
    return ChunkBackend(
        node.agent.runtime,
        'paris',
        'paris/paris',
        node.records,
        node.store,
        node.agent.transfers.fetcher,
        ReplicaChanges(node.agent.runtime, node.store),
        node.agent.storage.leases,
        node.agent.transfers,
        ReplicaSettings(),
        node.agent.storage.ipfs.reconcile_soon,
        node.agent.transfers.source_finder,
        node.agent.transfers.traffic,
        node.agent.transfers.block_cache,
        'never',
    )


def test_startup_cost_per_image_is_constant(tmp_path, sqlite):
    cost = {}
    for count in (20, 100):
        node = Node(tmp_path / f'{count}')
        for number in range(count):
            manifest = bytes([number]) * 32
            node.store.refs.add(image_id(number), manifest, '0' * 16, 0)
            node.create(number, manifest=manifest)
        node.agent.storage.watcher.run_once()
        again = watch(
            node.agent.runtime, node.records, new_chunk_backend(node)
        )
        cost[count] = sqlite.steps_of(again.run_once) / count
        node.close()
    assert cost[100] < cost[20] * 1.5, cost


def test_p8_late_references_and_deletions_are_reconciled(
    tmp_path, monkeypatch
):
    """Covers a reference added and a deletion requested after the watcher saw
    the record, and a reference with no queued check.
    """
    monkeypatch.setattr(release, '_PATROL_IMAGES', 1)
    node = Node(tmp_path)
    chunk_backend, store = node.agent.chunks, node.store
    manifests = [
        node.create(number, bytes([number]) * 20_000) for number in range(4)
    ]
    node.agent.storage.watcher.run_once()
    chunk_backend.collector.collect(always=False)
    for number in range(3):
        node.delete(number)
    node.agent.storage.watcher.run_once()
    assert [len(store.refs.all(image_id(n))) for n in range(4)] == [0, 0, 0, 1]
    # An upload that ends after its image was deleted.
    upload(store, image_id(0), '0' * 16, io.BytesIO(b'late'), 4, 'sha512')
    chunk_backend.collector.collect(always=False)
    assert not store.refs.all(image_id(0))
    # Glance removes a location before it requests the deletion of its data.
    node.records.update(
        'image',
        image_id(3),
        lambda present: {
            'loc:1': {
                **resolved_values(present)['loc:1'],
                'removed': True,
                'status': 'deleted',
                'deleted_at': 5,
            }
        },
    )
    node.agent.storage.watcher.run_once()
    assert store.refs.all(image_id(3))
    store.refs.queue_check(image_id(3), manifests[3], '0' * 16)
    chunk_backend.collector.collect(always=False)
    assert not store.refs.all(image_id(3))
    # References without a queued check.
    for number in (1, 2):
        store.refs.add(image_id(number), manifests[number], '0' * 16, 0)
    with store.index.transaction() as connection:
        connection.execute('DELETE FROM unsettled')
    for _ in range(4):
        chunk_backend.collector.collect(always=False)
    assert not store.refs.all()
    node.close()


def test_p8_an_unreadable_image_does_not_block_reconciliation(tmp_path):
    node = Node(tmp_path)
    chunk_backend = node.agent.chunks
    for number in range(3):
        node.create(number, bytes([number]) * 20_000)
    node.agent.storage.watcher.run_once()
    node.records.backend._query(
        'UPDATE entries SET value = ? WHERE key = ?',
        (b'', f'image/{image_id(0)}'),
    )
    # An image whose location was issued under the same id blocks nothing
    # either.
    node.create(4, manifest=bytes(32), under=0)
    for number in (1, 2):
        node.delete(number)
    node.agent.storage.watcher.run_once()
    assert [ref.image for ref in node.store.refs.all()] == [image_id(0)]
    assert not node.agent.storage.watcher.run_once(), (
        'the unreadable record is not processed again'
    )
    for always in (False, True):
        chunk_backend.collector.collect(always)
    assert [ref.image for ref in node.store.refs.all()] == [image_id(0)]
    node.close()


# -- counts -------------------------------------------------------------------
class RandomWorkload:
    """A chunk store that receives random operations."""

    def __init__(self, path, rng):
        self.store = ChunkStore(path, limit=1 << 40)
        self._rng, self._live, self.sessions = rng, [], []

    def put(self):
        self._live.append(image_id(len(self._live)))
        upload(
            self.store,
            self._live[-1],
            '0' * 16,
            io.BytesIO(self._rng.randbytes(self._rng.randrange(100_000))),
            0,
            'sha512',
        )

    def delete(self):
        if self._live:
            self.store.release_obsolete(
                self._rng.choice(self._live), frozenset(), deleted=True
            )

    def write(self):
        session = self.store.session()
        for _ in range(self._rng.randrange(9)):
            data = self._rng.randbytes(15_000)
            session.put(chunkstore.name_of(data), 0, data, len(data))
        self.sessions.append(session)

    def end(self):
        if self.sessions:
            session = self.sessions.pop()
            self._rng.choice((session.commit, session.abort))()

    def lose(self):
        pack_files = self.store.pack_files()
        if not self.sessions and pack_files and self._rng.random() < 0.3:
            self._rng.choice(pack_files).unlink()
            self.store.check_consistency()

    def act(self):
        self._rng.choice(
            (
                self.put,
                self.delete,
                self.write,
                self.end,
                self.end,
                self.lose,
                self.store.collect,
                self.store.compact,
            )
        )()
        for session in self.sessions:
            if session._pack:
                session._pack._stream.flush()


def test_used_bytes_are_known_without_reading_pack_sizes(
    tmp_path, rng, monkeypatch
):
    monkeypatch.setattr(packs, 'PACK_MAXIMUM', 60_000)
    monkeypatch.setattr(compact, '_SMALL_PACKS', 2)
    busy = RandomWorkload(tmp_path / 'chunks', rng)
    store, sizes = busy.store, directory.StoreDirectory.pack_sizes
    for _ in range(80):
        busy.act()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(directory.StoreDirectory, 'pack_sizes', None)
            known = store.used_bytes()
            store.check_space()
            assert not store.capacity().is_under_pressure
        assert known == sum(sizes(store.directory).values())
    sessions = busy.sessions
    while sessions:
        sessions.pop().abort()
    # A lost or damaged counter is rebuilt.
    for value in ('DELETE FROM meta', 'UPDATE meta SET value = 7'):
        with store.index.transaction() as connection:
            connection.execute(
                f"{value} WHERE key IN ('pack_bytes', 'damage')"
            )
        store.collect(always=False)
        assert store.damage_count() > 0
        assert store.used_bytes() == sum(sizes(store.directory).values())
    store.close()
