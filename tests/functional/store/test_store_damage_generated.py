# SPDX-License-Identifier: Apache-2.0
"""Generated damage to every kind of file and row of a chunk store (P1, P2,
P8).

The target is bit-flipped, truncated, emptied, rolled back or removed, and then
garbage collection and compaction run. Only the damaged data may be lost, and
the loss is reported. All other images stay readable, or the store stops and
its index can be rebuilt.
"""

import dataclasses
import io
import os
import random
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.store import body
from glance_geo.store.chunks import check, compact, packs, rebuild
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.references import COPY
from glance_geo.store.download import ImageReader, NoSource
from glance_geo.store.upload import upload
from tests.support.harness import seeds
from tests.support.image_data.packs import copied, flip

pytestmark = pytest.mark.faults

TABLES = (
    'chunks',
    'packs',
    'scopes',
    'refs',
    'sessions',
    'checks',
    'damaged',
    'unsettled',
    'counts',
    'meta',
)
FILES = (
    'pack',
    'index.db',
    'folded index.db',
    'index.db-wal',
    'index.db-shm',
    'format',
    'owner',
    'collect.lock',
    'session',
    'kept index',
)
PARTS = ('magic', 'header', 'data', 'part', 'reference')
CASES = [
    *((f'pack {part}', 'flip') for part in PARTS),
    *(
        (file, how)
        for file in FILES
        for how in ('flip', 'truncate', 'empty', 'older', 'lose')
        if (file, how) != ('pack', 'flip')
    ),
    *(
        (table, how)
        for table in TABLES
        for how in ('row flipped', 'row lost', 'rows lost', 'rows older')
    ),
]


@dataclasses.dataclass
class Image:
    """What was stored, and is to be read back."""

    id: str
    manifest: bytes
    project: str
    nonce: str
    data: bytes
    names: frozenset[bytes]

    @property
    def expected(self):
        return check.ExpectedReplica(
            self.id, frozenset({self.id}), self.manifest, True
        )

    @property
    def listed(self):
        return rebuild.ListedLocation(
            self.id, self.manifest, self.nonce, self.project
        )

    def reads(self, store):
        try:
            return (
                b''.join(
                    ImageReader(
                        store, self.id, self.manifest, NoSource()
                    ).read()[0]
                )
                == self.data
            )
        except errors.GeoError:
            return False


def small(patch):
    patch.setattr(packs, 'PACK_MAXIMUM', 150_000)
    patch.setattr(compact, '_SMALL', 40_000)
    patch.setattr(compact, '_SMALL_PACKS', 3)
    patch.setattr(body, 'BLOCK', 64 * 1024)


class SampleStore:
    """A store with every kind of content, and an older snapshot of it."""

    def __init__(self, directory, seed):
        self.seed = seed
        self._rng = random.Random(seed)
        self._shared = self._rng.randbytes(60_000)
        self.now, self.older = directory / 'now', directory / 'older'
        self._count = 0
        with pytest.MonkeyPatch.context() as patch:
            small(patch)
            self._make(directory)

    def _upload(self, store, project, deleted=False):
        self._count += 1
        id = f'{self._count:036d}'
        data = (
            self._rng.choice((b'', self._shared))
            + self._rng.randbytes(self._rng.randrange(20_000, 180_000))
            + self._shared
        )
        nonce = f'{self._count:016d}'
        stored = upload(
            store, id, nonce, io.BytesIO(data), 0, 'sha512', project=project
        )
        if deleted:
            store.release_obsolete(id, frozenset(), deleted=True)
        view = store.view([id], stored.manifest)
        return Image(
            id,
            stored.manifest,
            project,
            nonce,
            data,
            frozenset(name for names, _ in view.walk() for name in names),
        )

    def _make(self, directory):
        live, other = directory / 'live', ChunkStore(directory / 'other')
        store = ChunkStore(live, 'geo at paris/paris')
        self.images = [
            self._upload(store, project) for project in ('red', 'red', 'blue')
        ]
        self._upload(store, 'red', deleted=True)
        shutil.copytree(live, self.older)
        store.collect()
        self.images += [
            self._upload(store, project) for project in ('', 'blue')
        ]
        store.share(self.images[0].id, '')
        self.images[0].project = ''
        replica = self._upload(other, '')
        replica.nonce = COPY
        copied(other, store, replica.manifest, replica.id, replica.id)
        self.images.append(replica)
        self._upload(store, 'red', deleted=True)
        store.collect()
        store.compact()
        self._upload(store, 'blue', deleted=True)
        store.refs.queue_check(self.images[1].id, bytes(32), 'x')
        # A chunk that was found damaged, and fetched again.
        (name, place), *_ = store.index.locate(
            sorted(self.images[2].names), [store.index.dedup_domain('blue')]
        ).items()
        data = store.view([self.images[2].id], self.images[2].manifest).read(
            name
        )
        store.damaged.quarantine(name, place, 'a test')
        session = store.session('blue')
        session.put(name, *compression.compress(data), len(data))
        session.commit()
        (store.directory.sessions / ('0' * 32)).write_bytes(b'')
        (live / 'index.db.20260101T000000').write_bytes(b'quarantined')
        # Copy with the write-ahead log, as after a crash.
        shutil.copytree(live, self.now)
        for each in (store, other):
            each.close()


class Damage:
    """Damage applied to a copy of the store.

    :ivar what: description for the test output
    :ivar lost: IDs of the images that may be lost; None if the index file is
        damaged
    """

    def __init__(self, made, directory, rng):
        self._made, self.directory, self._rng = made, directory, rng
        shutil.copytree(made.now, directory)
        self.lost = set()
        self.what = ''

    def do(self, target, how):
        if target in TABLES:
            self._rows(target, how)
        elif target.startswith('pack'):
            self._pack(target, how)
        else:
            self._file(target, how)

    def _needing(self, names):
        return {image.id for image in self._made.images if image.names & names}

    def _pack(self, target, how):
        part = target.partition(' ')[2]
        kinds = {'part': packs.PART, 'reference': packs.REFERENCE}
        # Sort by content, because pack names are random.
        entries = [
            (path, entry)
            for path in sorted(
                (self.directory / 'packs').iterdir(), key=Path.read_bytes
            )
            for entry in packs.entries(path)
            if part not in kinds or entry.kind == kinds[part]
        ]
        path, entry = self._rng.choice(entries)
        names = frozenset(e.name for p, e in entries if p == path)
        start = 0
        if how == 'flip':
            if part == 'magic':
                at, names = self._rng.randrange(8), frozenset()
            elif part == 'header':
                at = entry.offset - 1 - self._rng.randrange(packs.HEADER_BYTES)
                names = frozenset()
            else:
                at = entry.offset + self._rng.randrange(entry.stored)
                names = frozenset({entry.name})
            flip(path, at, 1 << self._rng.randrange(8))
            start = at
        elif how == 'truncate':
            start = self._rng.randrange(path.stat().st_size)
            with open(path, 'r+b') as file:
                file.truncate(start)
            names = frozenset(
                e.name
                for p, e in entries
                if p == path and e.offset + e.stored > start
            )
        elif how == 'empty':
            path.write_bytes(b'')
        elif how == 'older':
            # Combine the packs of a backup with a newer index.
            older = self._made.older / 'packs'
            names = frozenset(
                e.name for p, e in entries if not (older / p.name).exists()
            )
            shutil.rmtree(path.parent)
            shutil.copytree(older, path.parent)
        else:
            path.unlink()
        self.lost = self._needing(names)
        self.what = f'{path.name}: {how} {part} {start}'

    def _file(self, target, how):
        name = {
            'session': f'sessions/{"0" * 32}',
            'folded index.db': 'index.db',
            'kept index': 'index.db.20260101T000000',
        }.get(target, target)
        if target.startswith('folded'):
            # Checkpoint, so that the log masks no damaged page.
            self._fold()
        path, older = self.directory / name, self._made.older / name
        size = path.stat().st_size if path.exists() else 0
        at = self._rng.randrange(size) if size else 0
        self.what = f'{name}: {how} at {at} of {size}'
        if how == 'flip' and size:
            flip(path, at, 1 << self._rng.randrange(8))
        elif how == 'truncate' and size:
            with open(path, 'r+b') as file:
                file.truncate(at)
        elif how == 'empty' and size:
            path.write_bytes(b'')
        elif how == 'older' and older.exists():
            shutil.copy(older, path)
        elif how == 'lose':
            path.unlink(missing_ok=True)
        if name.startswith('index.db'):
            self.lost = None

    def _fold(self):
        with closing(sqlite3.connect(self.directory / 'index.db')) as database:
            database.execute('PRAGMA wal_checkpoint(TRUNCATE)')

    def _rows(self, table, how):
        database = sqlite3.connect(self.directory / 'index.db')
        rows = database.execute(f'SELECT * FROM {table}').fetchall()
        columns = [
            row[1] for row in database.execute(f'PRAGMA table_info({table})')
        ]
        chosen = (
            rows
            if how.startswith('rows')
            else [self._rng.choice(rows)]
            if rows
            else []
        )
        if how == 'row flipped' and rows:
            (row,) = chosen
            place = self._rng.randrange(len(row))
            where, match = self._where(columns, row)
            database.execute(
                f'UPDATE OR REPLACE {table} SET {columns[place]} = ? WHERE '
                f'{where}',
                (self._other(row[place]), *match),
            )
            self.what = f'{table}: {columns[place]} of {row}'
        elif how == 'rows older':
            database.execute(f'DELETE FROM {table}')
            with sqlite3.connect(self._copied_older()) as older:
                old = older.execute(f'SELECT * FROM {table}').fetchall()
            database.executemany(
                f'INSERT INTO {table} VALUES ({",".join("?" * len(columns))})',
                old,
            )
            chosen = [row for row in rows if row not in old]
            self.what = f'{table}: as it was'
        else:
            for row in chosen:
                where, match = self._where(columns, row)
                database.execute(f'DELETE FROM {table} WHERE {where}', match)
            self.what = f'{table}: {how} {chosen[:1]}'
        database.commit()
        database.close()
        if table == 'chunks':
            self.lost = self._needing({row[0] for row in chosen})
        elif table == 'refs':
            # References can be recovered from packs, except those of replicas.
            self.lost = {
                row[0]
                for row in chosen
                if row[2] == COPY or how == 'row flipped'
            }

    def _copied_older(self):
        copy = self.directory.with_name(f'{self.directory.name}-older')
        shutil.copytree(self._made.older, copy)
        return copy / 'index.db'

    @staticmethod
    def _where(columns, row):
        return (' AND '.join(f'{column} IS ?' for column in columns), row)

    def _other(self, value):
        if isinstance(value, bytes):
            at = self._rng.randrange(len(value))
            return value[:at] + bytes([value[at] ^ 4]) + value[at + 1 :]
        if isinstance(value, int):
            flipped = value ^ (
                1
                << self._rng.choice(
                    [self._rng.randrange(12), self._rng.randrange(64)]
                )
            )
            return (flipped + 2**63) % 2**64 - 2**63
        if isinstance(value, str):
            return value[:-1] + '~'
        return 0


def check_losses(made, damage):
    """Run garbage collection and compaction, check the losses and describe
    them.
    """
    index_lost = damage.lost is None
    allowed = damage.lost or set()
    try:
        store = ChunkStore(damage.directory, 'geo at paris/paris')
        for work in (store.collect, store.compact) * 2:
            work()
        stopped = None
    except errors.StoreUnusable as error:
        stopped = str(error)
    if stopped is None:
        lost = {image.id for image in made.images if not image.reads(store)}
        problems = list(
            check.check(
                store, 1.0, expected=[image.expected for image in made.images]
            )
        )
        assert lost <= {problem.subject for problem in problems} or any(
            problem.kind in ('index', 'pack') for problem in problems
        )
        store.close()
        if not index_lost:
            assert lost <= allowed
        if not lost:
            return 'nothing is lost'
    # Nothing was destroyed, so the index can be rebuilt.
    for name, text in (
        ('format', 'glance_geo chunk store 2\n'),
        ('owner', 'geo at paris/paris\n'),
    ):
        Path(damage.directory / name).write_text(text)
    rebuild.rebuild(
        damage.directory,
        'geo at paris/paris',
        [image.listed for image in made.images],
    )
    store = ChunkStore(damage.directory, 'geo at paris/paris')
    store.collect()
    lost = {image.id for image in made.images if not image.reads(store)}
    store.close()
    assert lost <= allowed or (
        index_lost and stopped is None and len(lost) < len(made.images)
    ), (stopped, lost)
    return f'stopped: {stopped}' if stopped else f'lost: {sorted(lost)}'


@pytest.fixture(scope='module')
def made(request, tmp_path_factory):
    return SampleStore(
        tmp_path_factory.mktemp('made'),
        int(
            os.environ.get('GLANCE_GEO_TEST_STORE_SEED')
            or seeds.seed_of(request.node.nodeid)
        ),
    )


@pytest.fixture(autouse=True)
def _small(monkeypatch, made):
    small(monkeypatch)
    # Print in every test, so that a failure shows the seed.
    print(f'GLANCE_GEO_TEST_STORE_SEED={made.seed}')


def test_undamaged_store_loses_nothing(made, tmp_path, rng):
    assert (
        check_losses(made, Damage(made, tmp_path / 'c', rng))
        == 'nothing is lost'
    )


@pytest.mark.parametrize('target, how', CASES, ids=map(' '.join, CASES))
def test_p1_p8_damage_costs_nothing_else(made, tmp_path, rng, target, how):
    damage = Damage(made, tmp_path / 'c', rng)
    damage.do(target, how)
    print(damage.what)
    print(check_losses(made, damage))


@pytest.mark.long
@pytest.mark.parametrize('turn', range(40))
def test_p1_p8_much_damage_costs_nothing_else(made, tmp_path, rng, turn):
    for number, (target, how) in enumerate(CASES):
        damage = Damage(made, tmp_path / str(number), rng)
        damage.do(target, how)
        print(target, how, damage.what)
        print(check_losses(made, damage))
        shutil.rmtree(damage.directory)
