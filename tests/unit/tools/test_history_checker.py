# SPDX-License-Identifier: Apache-2.0
"""The history checker finds real violations and reports no false ones."""

import shutil

import pytest
from studylib.history import checker, events, register
from studylib.history.events import OK, REFUSED, UNKNOWN, Event

from tests import ROOT
from tests.support.records import history_faults

DATA = ROOT / 'tests/data' / 'histories'
SOUND = [events.read(path) for path in sorted(DATA.glob('sound-*'))]


def needs_go():
    if not shutil.which('go'):
        pytest.skip('needs Go, for porcupine')


def at(second, kind, site, value=None, **more):
    return Event(kind, site, 'A', second, second + 0.5, value=value, **more)


def showing(*notes, checksum=None):
    return {'status': '', 'checksum': checksum, 'tags': [], 'notes': [*notes]}


def broken(*history, ends):
    finals = [at(99, 'final', site, shown=ends) for site in 'pr']
    violations = checker.violations([at(0, 'create', 'p'), *history, *finals])
    return {entry.rule for entry in violations}


@pytest.mark.parametrize('fault, rule', history_faults.FAULTS)
def test_a_planted_fault_is_found(fault, rule):
    judge, limit = checker, None
    if rule not in checker.RULES:
        needs_go()
        judge, limit = register, 3  # each check starts a program
    assert not any(judge.violations(history) for history in SOUND)
    assert sum(
        history_faults.check_found(entry, fault, rule, limit)
        for entry in SOUND
    )


@pytest.mark.parametrize(
    'first, second, is_wrong',
    [(OK, OK, True), (UNKNOWN, OK, True), (OK, UNKNOWN, False)],
)
def test_a_shared_backend_shows_the_last_acknowledged_write_everywhere(
    first, second, is_wrong
):
    history = [
        at(1, 'set', 'p', 'old', outcome=first),
        at(2, 'set', 'p', 'new', outcome=second),
        at(3, 'show', 'r', shown=showing('old')),
        at(4, 'final', 'r', shown=showing('new')),
    ]
    assert not checker.violations(history)
    assert bool(checker.violations(history, is_shared=True)) == is_wrong


def test_the_writes_that_real_sites_once_lost_are_found():
    violations = checker.violations(
        events.read(DATA / 'undone-by-a-save.jsonl')
    )
    assert [entry.rule for entry in violations] == ['lost write'] * 2


def test_p4_writes_on_both_sides_of_a_partition_must_be_kept():
    writes = at(2, 'set', 'p', 'one'), at(4, 'set', 'r', 'two')
    cut = Event('cut', 'p', '', 1, 9)
    assert not broken(*writes, ends=showing('two'))
    assert broken(*writes, ends=showing('one')) == {'lost write'}
    assert broken(cut, *writes, ends=showing('two')) == {'lost write'}
    assert not broken(cut, *writes, ends=showing('two', 'one'))


def test_a_write_without_an_answer_may_have_an_effect_or_none():
    unknown = at(2, 'set', 'p', 'one', outcome=UNKNOWN)
    assert not broken(unknown, ends=showing())
    assert not broken(unknown, at(4, 'set', 'p', 'two'), ends=showing('one'))
    seen = at(3, 'show', 'r', shown=showing('one'))
    assert broken(unknown, seen, ends=showing()) == {'lost write'}
    refused = at(2, 'set', 'p', 'one', outcome=REFUSED)
    assert broken(refused, ends=showing('one')) == {'made up'}


def test_only_other_sites_may_lag():
    write = at(2, 'set', 'p', 'one')
    for site, rules in ('r', set()), ('p', {'lost write'}):
        stale = at(3, 'show', site, shown=showing())
        assert broken(write, stale, ends=showing('one')) == rules


@pytest.mark.parametrize(
    'kind, status, deleted_at, is_lost',
    [
        ('set', 'deleted', 3, False),
        ('set', 'pending_delete', 3, False),
        ('tag', 'active', 3, False),
        ('set', 'active', 3, True),
        ('upload', 'deleted', 3, True),
        ('set', 'deleted', 4, True),
        ('tag', 'active', 4, True),
    ],
)
def test_a_read_may_see_half_of_a_deletion(kind, status, deleted_at, is_lost):
    read = at(3, 'show', 'p', shown=showing() | {'status': status})
    history = at(2, kind, 'p', 'one'), read, at(deleted_at, 'delete', 'r')
    assert broken(*history, ends=None) == (
        {'lost write'} if is_lost else set()
    )


def test_an_upload_without_an_answer_wins_or_loses_but_not_both():
    needs_go()
    unknown = at(1, 'upload', 'p', 'x', outcome=UNKNOWN)
    seen = at(2, 'show', 'p', shown=showing(checksum='x'))
    other = at(3, 'upload', 'r', 'y')
    assert not register.violations([unknown, seen])
    assert not register.violations([unknown, other])
    assert register.violations([unknown, seen, other])
