# SPDX-License-Identifier: Apache-2.0
"""Conformance tests for metadata backends.

To test a new backend, add it to
``tests/support/servers/metadata_backends.py``. A test is skipped only if the
backend lacks a trait.
"""

import contextlib
import threading

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Repair, Term, Trait
from glance_geo.core.interfaces.backend_state import BackendState, read_state
from glance_geo.db.backends import open_backend
from tests.support.harness import tiers
from tests.support.harness.threads import run_threads
from tests.support.servers import cockroach, metadata_backends
from tests.support.servers.metadata_backends import NAMES


@pytest.fixture(params=tiers.variants([*NAMES, 'galera'], NAMES))
def engine(request, tmp_path):
    backend = open_backend(metadata_backends.url(request.param, tmp_path))
    yield backend
    backend.close()


def needs(backend, trait):
    if trait not in backend.traits:
        pytest.skip(f'does not apply: the backend has no {trait.value}')


def test_a_missing_key_is_none(engine):
    assert engine.get('a') is None
    assert engine.get_many(['a', 'b']) == {}


def test_put_and_get(engine):
    engine.put('a', b'1', None, ())
    engine.put('b', b'\0\xff', None, ())
    assert engine.get('a').values == (b'1',)
    assert {
        k: e.values for k, e in engine.get_many(['a', 'b', 'c']).items()
    } == {'a': (b'1',), 'b': (b'\0\xff',)}


def test_reads_return_more_keys_than_fit_into_one_page(engine):
    keys = [f'k{n}' for n in range(1200)]
    terms = {
        key: [
            Term('i', b'\x00%04d' % n, descends=True),
            Term(f'j{n % 3}', b'\xff'),
        ]
        for n, key in enumerate(keys)
    }
    terms['without an index'] = []
    for key, key_terms in terms.items():
        engine.put(key, key.encode(), None, key_terms)
    entries = engine.get_many(list(terms))
    assert all(entries[key].values == (key.encode(),) for key in terms)
    listed = list(engine.entries())
    assert len(listed) == len(terms) and dict(listed) == entries
    assert [key for _, key in engine.scan('i')] == keys
    page = engine.scan('i', b'\x000990', limit=20)
    assert [key for _, key in page] == keys[990:1010]
    assert sorted(engine.postings()) == sorted(
        (*posting, key)
        for key, key_terms in terms.items()
        for posting in engine.postings_of(key_terms, 0)
    )


def test_fully_replicated_keys_need_no_propagation(engine):
    engine.put('a', b'1', None, [Term('i', b'1')])
    assert engine.propagate([]) == engine.propagate(['a', 'b']) == []
    assert engine.scan('i') == [(b'1', 'a')]


def test_a_new_key_must_be_new(engine):
    needs(engine, Trait.COMPARE_AND_SET)
    engine.put('a', b'1', None, ())
    with pytest.raises(errors.StaleToken):
        engine.put('a', b'2', None, ())


def test_a_stale_token_changes_nothing(engine):
    needs(engine, Trait.COMPARE_AND_SET)
    last = engine.last_number()
    engine.put('a', b'1', None, [Term('i', b'1')])
    token = engine.get('a').token
    engine.put('a', b'2', token, [Term('i', b'2')])
    with pytest.raises(errors.StaleToken):
        engine.put('a', b'3', token, [Term('i', b'3')], numbered=True)
    assert engine.get('a').values == (b'2',)
    assert engine.scan('i') == [(b'2', 'a')]
    assert engine.last_number() == last


def test_a_deleted_key_does_not_take_an_old_token(engine):
    needs(engine, Trait.COMPARE_AND_SET)
    engine.put('a', b'1', None, ())
    token = engine.get('a').token
    engine.delete('a')
    engine.put('a', b'2', None, ())
    with pytest.raises(errors.StaleToken):
        engine.put('a', b'3', token, ())


def test_numbers_rise_and_reach_stamped_terms(engine):
    needs(engine, Trait.COMPARE_AND_SET)
    first = engine.put('a', b'1', None, [Term('s', b'x', True)], True).number
    second = engine.put('b', b'1', None, [Term('s', b'', True)], True).number
    assert second > first > 0
    assert engine.get('a').stamp == first
    assert engine.last_number() == second
    assert set(engine.scan('s')) == {
        (b'x%016x' % first, 'a'),
        (b'%016x' % second, 'b'),
    }


def test_a_put_with_an_old_generation_is_rejected(engine):
    needs(engine, Trait.COMPARE_AND_SET)
    generation = engine.generation()
    engine.put('a', b'1', None, (), True, generation)
    engine.renew_generation()
    assert engine.generation() != generation
    with pytest.raises(errors.StaleToken):
        engine.put('a', b'2', engine.get('a').token, (), True, generation)
    engine.put('a', b'2', engine.get('a').token, (), True, engine.generation())


def test_no_put_gets_a_number_that_is_skipped(engine):
    needs(engine, Trait.COMPARE_AND_SET)
    last = engine.put('a', b'1', None, (), True).number
    for number in (last + 7, last + 3, 0):
        engine.skip(number)
        assert engine.last_number() == last + 7
    assert (
        engine.put('b', b'1', None, [Term('s', b'', True)], True).number
        == last + 8
    )
    assert engine.scan('s') == [(b'%016x' % (last + 8), 'b')]


def test_concurrent_puts_become_siblings(engine):
    needs(engine, Trait.SIBLINGS)
    engine.put('a', b'0', None, [Term('i', b'0')])
    token = engine.get('a').token
    assert engine.put('a', b'1', token, [Term('i', b'1')]).entry is None
    entry = engine.put('a', b'2', token, [Term('i', b'2')]).entry
    assert set(entry.values) == {b'1', b'2'}
    assert set(engine.get('a').values) == {b'1', b'2'}
    assert {term for term, _ in engine.scan('i')} == {b'1', b'2'}
    assert engine.put('a', b'3', entry.token, [Term('i', b'3')]).entry is None
    assert engine.get('a').values == (b'3',)
    assert engine.scan('i') == [(b'3', 'a')]


def test_the_change_feed_reports_a_put(engine):
    needs(engine, Trait.CHANGE_FEED)
    before = engine.last_number()
    assert engine.wait(before, 0.05) == before
    numbers = []
    waiter = threading.Thread(
        target=lambda: numbers.append(engine.wait(before, 30))
    )
    waiter.start()
    engine.put('a', b'1', None, (), True)
    waiter.join(timeout=20)
    assert numbers and numbers[0] > before


def test_scan_orders_limits_and_reverses(engine):
    for n in (3, 1, 2):
        engine.put(
            f'k{n}', b'v%d' % n, None, [Term('i', b'%d' % n, descends=True)]
        )
    assert engine.scan('i') == [(b'1', 'k1'), (b'2', 'k2'), (b'3', 'k3')]
    assert engine.scan('i', b'2') == [(b'2', 'k2'), (b'3', 'k3')]
    assert engine.scan('i', None, b'3') == [(b'1', 'k1'), (b'2', 'k2')]
    assert engine.scan('i', reverse=True, limit=2) == [
        (b'3', 'k3'),
        (b'2', 'k2'),
    ]
    assert engine.scan('i', b'2', b'3', reverse=True) == [(b'2', 'k2')]
    assert engine.scan('other') == []
    assert [
        (term, key, entry.values)
        for term, key, entry in engine.fetch('i', b'2', reverse=True, limit=1)
    ] == [(b'3', 'k3', (b'v3',))]


def test_terms_order_bytewise_whatever_bytes_they_hold(engine):
    terms = [
        b'',
        b'\0',
        b'\0\0',
        b'\0\xff',
        b'\1',
        b'a',
        b'a\0',
        b'a\0b',
        b'a\xff',
        b'ab',
        b'b',
        b'\x7f',
        b'\x80',
        b'\xfe',
        b'\xff',
        b'\xff\xff',
    ]
    for n, term in enumerate(terms):
        engine.put(f'k{n:02}', b'', None, [Term('i', term, descends=True)])
    assert [term for term, _ in engine.scan('i')] == sorted(terms)
    assert [term for term, _ in engine.scan('i', reverse=True)] == sorted(
        terms, reverse=True
    )
    for start in terms:
        for stop in terms:
            expected = sorted(t for t in terms if start <= t < stop)
            assert [t for t, _ in engine.scan('i', start, stop)] == expected
            assert [
                t for t, _ in engine.scan('i', start, stop, reverse=True)
            ] == expected[::-1]


def test_one_index_does_not_show_in_another(engine):
    for index in ('i', 'i/', 'i/x', 'i0', 'ii'):
        engine.put(f'k{index}', b'', None, [Term(index, b'1')])
    assert engine.scan('i') == [(b'1', 'ki')]
    assert engine.scan('i/') == [(b'1', 'ki/')]


def test_a_put_replaces_the_terms_of_its_key(engine):
    engine.put('a', b'', None, [Term('i', b'1'), Term('i', b'2')])
    engine.put(
        'a', b'', engine.get('a').token, [Term('i', b'2'), Term('j', b'3')]
    )
    assert engine.scan('i') == [(b'2', 'a')]
    needs(engine, Trait.COMPARE_AND_SET)
    assert engine.indexes('') == ['i', 'j']
    assert engine.indexes('j') == ['j']


def test_delete_is_idempotent(engine):
    engine.put('a', b'', None, [Term('i', b'1')])
    engine.delete('a')
    engine.delete('a')
    assert engine.get('a') is None and engine.scan('i') == []
    assert engine.fetch('i') == []


def test_p1_a_deletion_keeps_a_concurrent_write(engine):
    engine.put('a', b'1', None, [Term('i', b'1')])
    token = engine.get('a').token
    engine.put('a', b'2', token, [Term('i', b'2')])
    must_refuse = Trait.COMPARE_AND_SET in engine.traits
    expect = pytest.raises if must_refuse else contextlib.suppress
    with expect(errors.StaleToken):
        engine.delete('a', token)
    assert engine.get('a').values == (b'2',)
    assert engine.scan('i') == [(b'2', 'a')]
    engine.delete('a', engine.get('a').token)
    assert engine.get('a') is None and engine.scan('i') == []


def test_repair_makes_postings_match_an_entry(engine):
    now = (Term('i', b'2', descends=True), Term('j', b'3', descends=True))
    engine.put('a', b'x', None, [Term('i', b'1')])
    engine.put('b', b'y', None, [Term('i', b'1')])
    before = engine.get('a')
    due = engine.postings_of(now, 0)
    orphans = frozenset(
        (index, term) for index, term, key in engine.postings() if key == 'a'
    )
    repair = Repair('a', before, due, orphans, due, now)
    assert engine.repair(repair)
    after = engine.get('a')
    assert after.values == (b'x',)
    assert engine.scan('i') == [(b'1', 'b'), (b'2', 'a')]
    assert engine.scan('j', reverse=True) == [(b'3', 'a')]
    # The next put removes all postings that the repair added.
    engine.put('a', b'z', after.token, [Term('k', b'4')])
    assert engine.scan('i') == [(b'1', 'b')] and engine.scan('j') == []
    needs(engine, Trait.COMPARE_AND_SET)
    assert engine.indexes('') == ['i', 'k']
    assert not engine.repair(repair)
    assert not engine.repair(Repair('a', None, due, orphans, due, now))
    assert engine.scan('k') == [(b'4', 'a')]


def test_reset_removes_everything(engine):
    engine.put('a', b'', None, [Term('i', b'1')])
    engine.reset()
    assert engine.get('a') is None and engine.scan('i') == []


def test_of_concurrent_writers_one_wins_each_round(engine):
    needs(engine, Trait.COMPARE_AND_SET)
    last = engine.last_number()
    engine.put('n', b'0', None, ())

    def add():
        for _ in range(25):
            while True:
                entry = engine.get('n')
                try:
                    engine.put(
                        'n',
                        b'%d' % (int(entry.values[0]) + 1),
                        entry.token,
                        (),
                        True,
                    )
                    break
                except errors.StaleToken:
                    continue

    run_threads(4, add)
    assert engine.get('n').values == (b'100',)
    assert engine.last_number() == last + 100


def test_sqlite_refuses_a_second_node(tmp_path):
    url = f'sqlite:///{tmp_path}/m.db'
    open_backend(url, node='paris/one').close()
    open_backend(url, node='paris/one').close()
    with pytest.raises(errors.ConfigurationInvalid, match='paris/one'):
        open_backend(url, node='paris/two')


@pytest.mark.parametrize('url', ['nosuch://x', 'sqlite://host/x', 'plain'])
def test_a_bad_url_is_one_clear_error(url):
    with pytest.raises(errors.ConfigurationInvalid, match='metadata_backend'):
        open_backend(url)


def test_p1_sqlite_keeps_acknowledged_writes(tmp_path):
    url = f'sqlite:///{tmp_path}/m.db'
    first = open_backend(url)
    first.put('a', b'1', None, ())
    second = open_backend(url)  # as after a crash: nothing was closed
    assert second.get('a').values == (b'1',)
    ((mode,),) = second._query('PRAGMA synchronous')
    assert mode == 2  # FULL


@pytest.mark.parametrize(
    'name, turns',
    [('sqlite', 20), ('mariadb', 2), ('postgresql', 2), (cockroach.NAME, 3)],
)
def test_concurrent_clients_can_create_a_new_database(tmp_path, name, turns):
    """The processes of a node do this when they first start."""

    def begin(url, start):
        start.wait()
        open_backend(url).close()

    for _ in range(turns):
        url = metadata_backends.url(name, tmp_path)
        run_threads(6, begin, url, threading.Barrier(6))


def test_the_state_equals_separate_reads(engine):
    needs(engine, Trait.COMPARE_AND_SET)
    before = read_state(engine, 'a')
    assert before == BackendState(engine.generation(), None, 0)
    engine.put('a', b'\0\xff', None, (), numbered=True)
    engine.renew_generation()
    after = read_state(engine, 'a')
    assert after.generation != before.generation
    assert after == BackendState(
        engine.generation(), engine.get('a'), engine.last_number()
    )
