# SPDX-License-Identifier: Apache-2.0
"""Corruption and loss of data in the metadata backends.

An unreadable record is reported and never treated as absent. Other records and
listings stay available, and a peer's copy repairs the record.
"""

import sqlite3

import msgpack
import pytest

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.sync import gc
from tests.support.harness import seeds
from tests.support.records import audits
from tests.support.records.stored_records import memory_store
from tests.support.records.sync import Peer, pull
from tests.support.servers.redis_states import running

pytestmark = pytest.mark.faults

IDS = [f'i{number:02}' for number in range(40)]
DAMAGED_ID = 'i17'
KEY = f'image/{DAMAGED_ID}'


def fill(backend):
    store = RecordStore(backend, 'paris')
    for id in IDS:
        store.update(
            'image',
            id,
            lambda present, id=id: {
                'name': f'name of {id}',
                'created_at': 1,
                'updated_at': 1,
            },
        )
    return store


def flipped(data, rng):
    at = rng.randrange(len(data))
    return (
        data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]
    )


def check(store, other, readable):
    """Check the invariants that hold after any damage to one record.

    :param other: a peer's copy of the record
    :param readable: whether the damaged record must still be readable
    """
    if readable:
        assert (
            resolved_values(store.get('image', DAMAGED_ID))['name']
            == f'name of {DAMAGED_ID}'
        )
    else:
        with pytest.raises(errors.RecordCorrupt, match=f'image {DAMAGED_ID}'):
            store.get('image', DAMAGED_ID)
        assert list(store.get_keys([KEY])) == []
        assert KEY in store.backend.get_many([KEY])  # it is not absent
    for id in IDS:
        if id != DAMAGED_ID:
            assert (
                resolved_values(store.get('image', id))['name']
                == f'name of {id}'
            )
    listed = {record.id for record in store.list('image')}
    assert listed >= set(IDS) - {DAMAGED_ID}
    store.merge(other)
    store.update('image', DAMAGED_ID, lambda present: {'name': 'new'})
    assert resolved_values(store.get('image', DAMAGED_ID))['name'] == 'new'
    assert [record.id for record in store.list('image')] == IDS
    # No stale index entry remains.
    store.backend.delete(KEY)
    for index in store.backend.indexes(''):
        assert KEY not in {key for _, key in store.backend.scan(index)}


def check_lists(store):
    """Check that listings match the records after an index check."""
    result = store.audit.check_index()
    assert result.missing_entries
    again = store.audit.check_index()
    assert again.entries == result.entries
    assert not (again.missing_entries or again.orphans or again.lost)
    expected = {
        (*posting, key)
        for key, entry in store.backend.entries()
        for posting in store.backend.postings_of(
            store.audit.terms_at(key, entry), entry.stamp
        )
    }
    assert set(store.backend.postings()) == expected
    for id in IDS:
        assert (
            resolved_values(store.get('image', id))['name'] == f'name of {id}'
        )
    for index in ('image.name', 'image.created_at', 'kind/image'):
        assert sorted(key for _, key in store.backend.scan(index)) == [
            f'image/{id}' for id in IDS
        ]
    sent = {record.key for record in store.replication.newer({})}
    assert sent >= {f'image/{id}' for id in IDS}
    # A later write also leaves the index consistent.
    store.update('image', DAMAGED_ID, lambda present: {'name': 'new'})
    assert not store.audit.check_index().orphans


def random_posting(store, rng):
    """Return a random index entry of an image."""
    return rng.choice(
        sorted(
            (index, term, key)
            for index, term, key in store.backend.postings()
            if key.startswith('image/')
        )
    )


# -- SQLite -------------------------------------------------------------------
ROWS = {
    'a value flipped': (
        False,
        lambda row, rng: {'value': flipped(row['value'], rng)},
    ),
    'a value cut': (
        False,
        lambda row, rng: {
            'value': row['value'][: rng.randrange(1, len(row['value']))]
        },
    ),
    'a value emptied': (False, lambda row, rng: {'value': b''}),
    'a value of another type': (False, lambda row, rng: {'value': 'text'}),
    'a value of another row': (
        False,
        lambda row, rng: {'value': row['other']},
    ),
    'another stamp': (False, lambda row, rng: {'stamp': row['stamp'] + 1}),
    'no stamp': (False, lambda row, rng: {'stamp': 'x'}),
    'the sum flipped': (
        False,
        lambda row, rng: {
            'terms': b'\xc1'
            + flipped(row['terms'][1:5], rng)
            + row['terms'][5:]
        },
    ),
    'terms flipped': (
        True,
        lambda row, rng: {
            'terms': row['terms'][:5] + b'\xc1' + row['terms'][6:]
        },
    ),
    'terms emptied': (False, lambda row, rng: {'terms': b''}),
    'the marker of the sum flipped': (
        False,
        lambda row, rng: {
            'terms': flipped(row['terms'][:1], rng) + row['terms'][1:]
        },
    ),
    'the sum missing': (False, lambda row, rng: {'terms': row['terms'][5:]}),
}


@pytest.fixture
def path(tmp_path):
    return tmp_path / 'm.db'


@pytest.fixture
def store(path):
    record_store = fill(open_backend(f'sqlite:///{path}'))
    yield record_store
    record_store.backend.close()


def sql(path, text, arguments=()):
    raw = sqlite3.connect(path, isolation_level=None)
    try:
        return raw.execute(text, arguments).fetchall()
    finally:
        raw.close()


@pytest.mark.parametrize('what', ROWS)
def test_p4_damaged_row_is_reported_and_isolated(store, path, rng, what):
    readable, damage = ROWS[what]
    other = store.get('image', DAMAGED_ID)
    (entry,) = sql(
        path, 'SELECT value, stamp, terms FROM entries WHERE key = ?', (KEY,)
    )
    row = dict(zip(('value', 'stamp', 'terms'), entry, strict=True))
    row['other'] = store.backend.get('image/i18').values[0]
    for column, value in damage(row, rng).items():
        sql(
            path,
            f'UPDATE entries SET {column} = ? WHERE key = ?',
            (value, KEY),
        )
    check(store, other, readable)


@pytest.mark.parametrize(
    'damage',
    [
        'DELETE FROM terms WHERE key = ?',
        "INSERT INTO terms SELECT DISTINCT idx, x'00', 'image/none' "
        'FROM terms WHERE key = ?',
        "INSERT OR IGNORE INTO terms SELECT idx, term, 'image/i00' FROM terms "
        "WHERE key = ? AND idx LIKE 'seen%'",
    ],
)
def test_p4_missing_or_extra_index_entries_hide_no_record(store, path, damage):
    other = store.get('image', DAMAGED_ID)
    sql(path, damage, (KEY,))
    check(store, other, True)


def another_term(row, rng):
    return 'term = ?', (flipped(row[1], rng) if row[1] else b'x',)


POSTINGS = {
    'a term flipped': another_term,
    'a term cut': lambda row, rng: (
        'term = ?',
        (row[1][: rng.randrange(len(row[1]))] if row[1] else b'x',),
    ),
    'a term of another type': lambda row, rng: ('term = ?', ('text',)),
    'a number for a term': lambda row, rng: ('term = ?', (7,)),
    'an index flipped': lambda row, rng: ('idx = ?', (row[0] + 'x',)),
    'another index': lambda row, rng: (
        'idx = ?',
        ('image.id' if row[0] != 'image.id' else 'image.size',),
    ),
    'a key flipped': lambda row, rng: ('key = ?', (row[2] + 'x',)),
    'a key of another kind': lambda row, rng: ('key = ?', (b'x',)),
    'a key that is no text': lambda row, rng: (
        'key = CAST(? AS TEXT)',
        (flipped(row[2].encode(), rng),),
    ),
    'an index that is no text': lambda row, rng: (
        'idx = CAST(? AS TEXT)',
        (b'\xff' + row[0].encode(),),
    ),
    "another record's key": lambda row, rng: (
        'key = ?',
        ('image/i00' if row[2] != 'image/i00' else 'image/i01',),
    ),
}


@pytest.mark.parametrize('what', POSTINGS)
def test_p4_index_check_repairs_sqlite_listings(store, path, rng, what):
    for _ in range(seeds.examples(2, 5)):
        row = random_posting(store, rng)
        column, (value,) = POSTINGS[what](row, rng)
        sql(
            path,
            f'UPDATE OR REPLACE terms SET {column} WHERE idx = ? '
            'AND term = ? AND key = ?',
            (value, *row),
        )
        check_lists(store)
        store.update(
            'image',
            DAMAGED_ID,
            lambda present: {'name': f'name of {DAMAGED_ID}'},
        )


@pytest.mark.parametrize(
    'damage',
    [
        "DELETE FROM terms WHERE key = 'image/i17'",
        "DELETE FROM terms WHERE idx = 'image.name'",
        "DELETE FROM terms WHERE idx LIKE 'seen/%'",
        "DELETE FROM terms WHERE idx = 'kind/image'",
        'DELETE FROM terms WHERE abs(random()) % 2',
        'DELETE FROM terms',
    ],
)
def test_p4_lost_rows_of_sqlites_index_are_restored(store, path, damage):
    sql(path, damage)
    check_lists(store)


def test_p4_outdated_sqlite_index_is_repaired(store, path):
    store.update('image', DAMAGED_ID, lambda present: {'name': 'older'})
    older = sql(path, 'SELECT * FROM terms')
    store.update(
        'image', DAMAGED_ID, lambda present: {'name': f'name of {DAMAGED_ID}'}
    )
    sql(path, 'DELETE FROM terms')
    for row in older:
        sql(path, 'INSERT INTO terms VALUES (?, ?, ?)', row)
    check_lists(store)


def test_p4_index_rebuild_survives_damaged_term_lists(store, path):
    """The per-entry term lists, from which a lost index is rebuilt, are
    damaged too.
    """
    stored = dict(sql(path, 'SELECT key, terms FROM entries'))
    for key, terms in (KEY, stored['image/i18'][5:]), ('image/i19', b'\0'):
        sql(
            path,
            'UPDATE entries SET terms = ? WHERE key = ?',
            (stored[key][:5] + terms, key),
        )
    store.backend.close()
    sql(path, 'DROP TABLE terms')
    again = RecordStore(open_backend(f'sqlite:///{path}'), 'paris')
    check_lists(again)
    again.backend.close()


def test_p4_index_check_restores_quarantine_listing(store, path):
    store.quarantine.add('refused', KEY, 'why', b'1', 'rennes')
    store.quarantine.add('damaged', KEY, 'why', b'2')
    before = sorted(store.quarantine.pending(), key=str)
    sql(path, "DELETE FROM terms WHERE idx LIKE 'aside%'")
    assert list(store.quarantine.pending()) == []
    check_lists(store)
    assert sorted(store.quarantine.pending(), key=str) == before
    for entry in before:
        store.quarantine.discard(entry)
    assert not store.audit.check_index().missing_entries


def test_p4_lost_entry_is_reported_and_restored_by_merge(store, path):
    other = store.get('image', DAMAGED_ID)
    sql(path, 'DELETE FROM entries WHERE key = ?', (KEY,))
    assert store.get('image', DAMAGED_ID) is None
    assert store.audit.check_index().lost == [KEY]
    store.merge(other)
    check(store, other, True)


def test_p4_lost_index_is_rebuilt_from_entries(store, path):
    before = {
        index: store.backend.scan(index) for index in store.backend.indexes('')
    }
    store.backend.close()
    sql(path, 'DROP TABLE terms')
    backend = open_backend(f'sqlite:///{path}')
    assert {
        index: backend.scan(index) for index in backend.indexes('')
    } == before
    backend.close()


def test_p4_a_damaged_page_hides_no_record_on_others(store, path):
    values = [store.backend.get(f'image/{id}').values[0] for id in IDS]
    store.backend.close()
    sql(path, 'VACUUM')  # removes stale copies of moved rows
    raw = bytearray(path.read_bytes())
    pages = [raw.index(value) // 4096 * 4096 for value in values]
    # Choose a leaf page, so that no other page becomes unreachable.
    at = next(
        page
        for page in pages
        if raw[page] == 0x0A and b'local/' not in raw[page : page + 4096]
    )
    raw[at : at + 4096] = b'\xa5' * 4096
    path.write_bytes(raw)
    again = RecordStore(open_backend(f'sqlite:///{path}'), 'paris')
    read, damaged = [], []
    for id in IDS:
        try:
            assert (
                resolved_values(again.get('image', id))['name']
                == f'name of {id}'
            )
            read.append(id)
        except errors.RecordCorrupt as error:
            assert f'image {id}' in str(error)
            damaged.append(id)
    assert damaged and len(read) > len(IDS) // 2
    assert {record.id for record in again.list('image')} == set(read)
    again.backend.close()


FILES = {
    'emptied': lambda path: path.write_bytes(b''),
    'gone': lambda path: path.unlink(),
    'garbage': lambda path: path.write_bytes(b'\xa5' * 8192),
    'its header flipped': lambda path: path.write_bytes(
        b'\xff' + path.read_bytes()[1:]
    ),
    'cut to half': lambda path: path.write_bytes(
        path.read_bytes()[: path.stat().st_size // 8192 * 4096]
    ),
    'cut in its first page': lambda path: path.write_bytes(
        path.read_bytes()[:700]
    ),
    'its number lost': lambda path: sql(path, 'DELETE FROM numbers'),
    'two numbers': lambda path: sql(
        path, 'INSERT INTO numbers SELECT * FROM numbers'
    ),
    'a number that is none': lambda path: sql(
        path, "UPDATE numbers SET put = 'x'"
    ),
    'a revision that is none': lambda path: sql(
        path, "UPDATE numbers SET revision = x'00'"
    ),
    'its entries lost': lambda path: sql(path, 'DROP TABLE entries'),
    'an older schema': lambda path: sql(path, 'PRAGMA user_version=1'),
    'no schema': lambda path: sql(path, 'PRAGMA user_version=0'),
}


@pytest.mark.parametrize('what', FILES)
def test_p1_damaged_file_is_rejected_and_not_reinitialized(store, path, what):
    store.backend.close()
    FILES[what](path)
    for _ in range(2):  # the first attempt creates nothing
        with pytest.raises(errors.ConfigurationInvalid, match='m.db'):
            open_backend(f'sqlite:///{path}').close()


def test_p1_a_log_without_its_database_is_kept(tmp_path):
    path = tmp_path / 'm.db'
    (tmp_path / 'm.db-wal').write_bytes(b'\xa5' * 4096)
    path.touch()
    with pytest.raises(errors.ConfigurationInvalid, match='m.db-wal'):
        open_backend(f'sqlite:///{path}')
    assert (tmp_path / 'm.db-wal').stat().st_size == 4096


def test_another_programs_database_is_left_alone(path):
    sql(path, 'CREATE TABLE images (id)')
    before = path.read_bytes()
    with pytest.raises(errors.ConfigurationInvalid, match="table 'images'"):
        open_backend(f'sqlite:///{path}')
    assert sql(path, 'SELECT name FROM sqlite_master') == [('images',)]
    assert len(path.read_bytes()) == len(before)


# -- Redis --------------------------------------------------------------------
@pytest.fixture(scope='module')
def redis():
    with running('alone') as server:
        yield server


HASHES = {
    'a value emptied': (False, lambda c, e, rng: c.hset(e, 'v', b'')),
    'a value lost': (False, lambda c, e, rng: c.hdel(e, 'v')),
    'a stamp lost': (False, lambda c, e, rng: c.hdel(e, 's')),
    'a stamp flipped': (False, lambda c, e, rng: c.hset(e, 's', b'x')),
    'a digit of a stamp': (
        False,
        lambda c, e, rng: c.hset(
            e, 's', b'%d' % (int(c.hget(e, 's')) + rng.choice((-1, 1, 100)))
        ),
    ),
    'a value flipped': (
        False,
        lambda c, e, rng: c.hset(e, 'v', flipped(c.hget(e, 'v'), rng)),
    ),
    'a value of another entry': (
        False,
        lambda c, e, rng: c.hset(
            e, 'v', c.hget(e.replace(DAMAGED_ID, 'i18'), 'v')
        ),
    ),
    'an older value': (
        False,
        lambda c, e, rng: c.hset(
            e, 'v', codec.encode(codec.decode(c.hget(e, 'v'), 7))
        ),
    ),
    'the checksum flipped': (
        False,
        lambda c, e, rng: c.hset(e, 'c', flipped(c.hget(e, 'c'), rng)),
    ),
    'as an earlier version wrote it': (True, lambda c, e, rng: c.hdel(e, 'c')),
    'a token lost': (True, lambda c, e, rng: c.hdel(e, 't')),
    'a value cut': (
        False,
        lambda c, e, rng: c.hset(e, 'v', c.hget(e, 'v')[:9]),
    ),
    'terms lost': (True, lambda c, e, rng: c.hdel(e, 'x')),
    'terms flipped': (True, lambda c, e, rng: c.hset(e, 'x', b'\xc1')),
    'terms of another kind': (
        True,
        lambda c, e, rng: c.hset(e, 'x', msgpack.packb(7)),
    ),
}


@pytest.mark.parametrize('what', HASHES)
def test_p4_damaged_hash_is_reported_and_isolated(redis, rng, what):
    prefix = f'hurt-{what.replace(" ", "-")}'
    store = fill(open_backend(f'{redis.url}?prefix={prefix}'))
    other = store.get('image', DAMAGED_ID)
    readable, damage = HASHES[what]
    damage(redis.client(), f'{{{prefix}}}:e:{KEY}', rng)
    check(store, other, readable)
    store.backend.close()


def test_p4_an_entry_that_is_no_hash_stops_no_list(redis):
    store = fill(open_backend(f'{redis.url}?prefix=kind'))
    redis.client().delete(f'{{kind}}:e:{KEY}')
    redis.client().set(f'{{kind}}:e:{KEY}', b'x')
    with pytest.raises(errors.RecordCorrupt, match=f'image {DAMAGED_ID}'):
        store.get('image', DAMAGED_ID)
    assert len(list(store.list('image'))) == len(IDS) - 1
    store.backend.close()


def test_p4_next_write_restores_lost_redis_index_entries(redis):
    store = fill(open_backend(f'{redis.url}?prefix=positions'))
    before = store.backend.indexes('')
    redis.client().delete('{positions}:indexes')
    assert store.backend.indexes('') == before
    for index in before:
        for term, key in store.backend.scan(index):
            if key == KEY:
                redis.client().zrem(
                    f'{{positions}}:i:{index}', term + b'\0' + key.encode()
                )
    check(store, store.get('image', DAMAGED_ID), True)
    store.backend.close()


COUNTERS = {
    'all lost': lambda c, n: c.delete(n),
    'of another kind': lambda c, n: (c.delete(n), c.set(n, b'x')),
    **{
        f'{name} {how}': lambda c, n, name=name, value=value: (
            c.hdel(n, name) if value is None else c.hset(n, name, value)
        )
        for name in ('put', 'token', 'life', 'born')
        for how, value in (
            ('lost', None),
            ('garbage', b'4x'),
            ('empty', b''),
            ('older', b'3'),
        )
    },
}


@pytest.mark.parametrize('what', COUNTERS)
def test_p4_damaged_counters_never_reuse_a_sequence_number(redis, what):
    prefix = f'counters-{what.replace(" ", "-")}'
    url = f'{redis.url}?prefix={prefix}'
    store = fill(open_backend(url))
    other = memory_store('rennes')
    gc.exchange_round(other, Peer(store))
    pull(other, store)
    COUNTERS[what](redis.client(), f'{{{prefix}}}:n')
    store.backend.close()
    again = RecordStore(open_backend(url), 'paris')
    for id in ('j1', 'j2'):
        again.rollbacks.force_writes()
        again.update('image', id, lambda present: {'name': 'new'})
    pull(again, other)
    again.update('image', 'j3', lambda present: {'name': 'new'})
    pull(other, again)
    audits.audit(other, Peer(again))
    assert (
        {record.id for record in other.list('image')}
        == {*IDS, 'j1', 'j2', 'j3'}
        == {record.id for record in again.list('image')}
    )
    for id in (*IDS, 'j1', 'j2', 'j3'):
        assert other.get('image', id) == again.get('image', id)
    again.backend.close()


INDEXES = {
    'an index lost': lambda c, at, member, rng: c.delete(at),
    'a member lost': lambda c, at, member, rng: c.zrem(at, member),
    'a member flipped': lambda c, at, member, rng: (
        c.zrem(at, member),
        c.zadd(at, {flipped(member, rng): 0}),
    ),
    'a member cut': lambda c, at, member, rng: (
        c.zrem(at, member),
        c.zadd(at, {member[: rng.randrange(len(member))]: 0}),
    ),
    'a score': lambda c, at, member, rng: c.zadd(at, {member: 7}),
    'an index of another kind': lambda c, at, member, rng: (
        c.delete(at),
        c.set(at, b'x'),
    ),
    'its name lost': lambda c, at, member, rng: (
        c.delete(at),
        c.zrem(at.partition(b'}')[0] + b'}:indexes', at),
    ),
    'all names lost': lambda c, at, member, rng: (
        c.zrem(at, member),
        c.delete(at.partition(b'}')[0] + b'}:indexes'),
    ),
    'names of another kind': lambda c, at, member, rng: (
        c.zrem(at, member),
        c.delete(at.partition(b'}')[0] + b'}:indexes'),
        c.set(at.partition(b'}')[0] + b'}:indexes', b'x'),
    ),
}


@pytest.mark.parametrize('what', INDEXES)
def test_p4_index_check_repairs_redis_listings(redis, rng, what):
    prefix = f'lists-{what.replace(" ", "-")}'
    store = fill(open_backend(f'{redis.url}?prefix={prefix}'))
    client = redis.client()
    for _ in range(seeds.examples(2, 5)):
        at = f'{{{prefix}}}:i:{random_posting(store, rng)[0]}'.encode()
        member = rng.choice(client.zrange(at, 0, -1))
        INDEXES[what](client, at, member, rng)
        check_lists(store)
        store.update(
            'image',
            DAMAGED_ID,
            lambda present: {'name': f'name of {DAMAGED_ID}'},
        )
    store.backend.close()
