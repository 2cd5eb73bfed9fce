# SPDX-License-Identifier: Apache-2.0
"""The location key file can change while processes run, and the operator can
see the progress of a rotation.
"""

import itertools
import json
import os
import re
import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from glance_geo.cmd import location_keys as command
from glance_geo.conf import location_keys
from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.core.status import to_document
from glance_geo.replication.cluster import membership, site_record
from tests.support.records.stored_records import memory_store
from tests.support.sites.commands import run

IMAGE = '11111111-2222-3333-4444-555555555555'
KEYS = {
    name: f'{number:02x}' * 32
    for number, name in enumerate(('k1', 'k2', 'k3'), 1)
}


def text(*names):
    return ''.join(f'{name} {KEYS[name]}\n' for name in names)


@pytest.fixture
def path(tmp_path):
    key_file = tmp_path / 'location.keys'
    key_file.write_text(text('k1'))
    return key_file


@pytest.fixture
def keys(path):
    return location_keys.LocationKeys(str(path))


@pytest.fixture
def clock(monkeypatch):
    """A clock for the keys that a test can advance."""

    class Clock:
        passed = 0.0

        def time(self):
            return time.time() + self.passed

        def strftime(self, form):
            return '2026-01-31'

    fake_clock = Clock()
    monkeypatch.setattr(location_keys, 'time', fake_clock)
    return fake_clock


def signed(name='k1'):
    return location.issue(
        'geo', IMAGE, bytes(32), '0' * 16, name, bytes.fromhex(KEYS[name])
    )


def test_changed_file_takes_effect_at_the_next_use(path, keys):
    assert keys.signing() == ('k1', bytes.fromhex(KEYS['k1']))
    with pytest.raises(errors.LocationInvalid):
        keys.verify(signed('k2'))
    path.write_text(text('k2', 'k1'))
    keys.verify(signed('k2'))
    keys.verify(signed('k1'))
    assert keys.signing()[0] == 'k2'


def test_p7_removed_key_is_rejected_after_a_grace_period(path, keys, clock):
    """A location that it has just signed may not be in the metadata yet."""
    keys.verify(signed('k1'))
    path.write_text(text('k2'))
    keys.verify(signed('k1'))
    assert keys.signing()[0] == 'k2'
    clock.passed = 61
    with pytest.raises(errors.LocationInvalid):
        keys.verify(signed('k1'))
    path.write_text(text('k2') + '# touched\n')  # does not restore the key
    with pytest.raises(errors.LocationInvalid):
        keys.verify(signed('k1'))


def test_p7_a_process_that_notices_late_refuses_it_too(path, keys, clock):
    keys.all()
    path.write_text(text('k2'))
    clock.passed = 61
    with pytest.raises(errors.LocationInvalid):
        keys.verify(signed('k1'))


@pytest.mark.parametrize(
    'spoil',
    [
        lambda path: path.unlink(),
        lambda path: path.write_text(''),
        lambda path: path.write_text(text('k2')[:40]),
        lambda path: path.write_text('k2 no key\n'),
        lambda path: path.write_text(text('k2', 'k2')),
        lambda path: path.write_bytes(b'\xff\xfe'),
        lambda path: (path.unlink(), path.mkdir()),
    ],
    ids=itertools.count(),
)
def test_p1_unusable_file_keeps_the_previous_keys(path, keys, spoil, caplog):
    keys.all()
    spoil(path)
    for _ in range(3):
        assert keys.signing()[0] == 'k1'
        keys.verify(signed())
    assert len(caplog.records) == 1  # logged once, without the keys
    message = keys.status()[1]
    assert str(path) in message and message in caplog.text
    assert KEYS['k2'][:20] not in caplog.text
    if path.is_dir():
        path.rmdir()
    path.write_text(text('k3'))
    assert keys.signing()[0] == 'k3' and keys.status()[1] is None


def test_without_a_file_nothing_is_signed_or_accepted(tmp_path):
    keys = location_keys.LocationKeys(str(tmp_path / 'none'))
    with pytest.raises(errors.ConfigurationInvalid, match='site init'):
        keys.signing()
    with pytest.raises(errors.LocationInvalid) as refused:
        keys.verify(signed())
    assert str(tmp_path) not in str(refused.value)  # users see this message
    assert keys.status()[0] == {}


@settings(max_examples=50)
@given(
    st.lists(
        st.lists(st.sampled_from(sorted(KEYS)), min_size=1, unique=True),
        min_size=1,
        max_size=6,
    ),
    st.data(),
)
def test_signed_locations_stay_valid_while_the_file_is_copied(
    tmp_path_factory, files, data
):
    """Uploads in progress finish despite partial and repeated copies."""
    path = tmp_path_factory.mktemp('keys') / 'location.keys'
    path.write_text(text(*files[0]))
    keys = location_keys.LocationKeys(str(path))
    keys.all()
    issued = []
    for names in files:
        complete = text(*names)
        path.write_text(complete[: data.draw(st.integers(0, len(complete)))])
        issued.append(
            location.issue('geo', IMAGE, bytes(32), '0' * 16, *keys.signing())
        )
        path.write_text(complete)
        for signed_location in issued:
            keys.verify(signed_location)


# -- key fingerprints published by sites --
PRINTS = {
    name: location.fingerprint(bytes.fromhex(key))
    for name, key in KEYS.items()
}


def prints(*names):
    return {name: PRINTS[name] for name in names}


@given(
    st.dictionaries(st.sampled_from('abc'), st.sampled_from('12')),
    st.dictionaries(st.sampled_from('abc'), st.sampled_from('12')),
)
def test_two_sites_see_the_same_difference(one, other):
    forward = site_record.difference(one, other)
    remote = site_record.difference(other, one)
    assert bool(forward) == bool(remote) == (one != other)
    assert forward.get('missing') == remote.get('extra')
    assert forward.get('different') == remote.get('different')


def test_p9_status_lists_sites_with_different_keys():
    records = memory_store('paris')
    accepted = prints('k2', 'k1')
    own = site_record.SiteKeys('paris', records, lambda: (accepted, None))
    own.announce()
    before = records.replication.vector()
    own.announce()
    assert (
        records.replication.vector() == before
    )  # unchanged keys cause no write
    for site, remote in (
        ('same', prints('k1', 'k2')),
        ('rennes', prints('k1')),
        ('nantes', prints('k2', 'k1', 'k3')),
        ('lyon', {**prints('k2'), 'k1': PRINTS['k3']}),
        ('gone', prints('k1')),
    ):
        site_record.SiteKeys(
            site, records, lambda t=remote: (t, None)
        ).announce()
    records.update(
        'site', 'before', lambda present: {'site': {'name': 'before'}}
    )
    records.update(
        'site', 'gone', lambda present: {'retired': {'by': 'paris', 'at': 1}}
    )
    assert membership.retired(records.get('site', 'gone'))
    assert to_document(own.status()) == {
        'accepted': ['k2', 'k1'],
        'error': None,
        'mismatches': {
            'before': {'unreported': True},
            'lyon': {'different': ['k1']},
            'nantes': {'extra': ['k3']},
            'rennes': {'missing': ['k2']},
        },
    }


def test_p7_status_does_not_reveal_the_keys(keys):
    fingerprints, _ = keys.status()
    assert fingerprints == prints('k1')
    assert not any(part in str(fingerprints) for part in (KEYS['k1'][:8],))


# -- the command ------------------------------------------------------------
def rotate(path, *arguments):
    return run(
        command.KeysRotate,
        '--ca-dir',
        str(path.parent),
        '-f',
        'json',
        *arguments,
    )


def parse_output(output):
    return json.loads(output[1])


def test_command_rotates_the_ca_key_file_in_steps(path, clock):
    path.write_text('# of the operator\n' + text('k1'))
    path.chmod(0o640)
    first = parse_output(rotate(path))
    assert first['accepted'] == [first['signing_key'], 'k1']
    assert first['signing_key'].startswith('2026-01-31-')
    assert '--remove k1' in first['next_step']
    assert parse_output(rotate(path)) == first  # the command is idempotent
    last = parse_output(rotate(path, '--remove', 'k1'))
    assert (
        last['accepted'] == [first['signing_key']]
        and 'Copy' in last['next_step']
    )
    assert '# of the operator\n' in path.read_text()
    assert os.stat(path).st_mode & 0o777 == 0o640
    assert [entry.name for entry in path.parent.iterdir()] == [path.name]
    second = parse_output(rotate(path))
    assert second['accepted'] == [second['signing_key'], first['signing_key']]


@pytest.mark.parametrize(
    'arguments, expected_text',
    [(('--remove', 'k1'), 'only key'), (('--remove', 'k9'), 'no key k9')],
)
def test_the_command_leaves_a_usable_file(path, arguments, expected_text):
    with pytest.raises(errors.ConfigurationInvalid, match=expected_text):
        rotate(path, *arguments)
    assert path.read_text() == text('k1')


def test_command_explains_an_unusable_file(path):
    path.unlink()
    with pytest.raises(errors.ConfigurationInvalid, match='No such file'):
        rotate(path)
    path.write_text('nonsense')
    with pytest.raises(errors.ConfigurationInvalid, match='line 1'):
        rotate(path)


@pytest.mark.parametrize(
    'standing, expected_text',
    [
        ({'accepted': ['k1']}, 'Nothing'),
        ({'accepted': ['k2', 'k1']}, '--remove k1'),
        (
            {'accepted': ['k2'], 'mismatches': {'rennes': {'extra': ['k1']}}},
            'sites that differ',
        ),
        (
            {
                'accepted': ['k1'],
                'mismatches': {
                    'lyon': {'unreported': True},
                    'rennes': {'missing': ['k1']},
                },
            },
            '"unreported" first',
        ),
        ({'accepted': [], 'error': 'no file'}, 'no file'),
    ],
)
def test_p9_at_a_site_the_command_shows_the_next_step(
    monkeypatch, standing, expected_text
):
    complete = {'error': None, 'mismatches': {}, **standing}

    class Agent:
        def call(self, call, body):
            return {'site': 'paris', 'location_keys': complete}

    monkeypatch.setattr(command.local, 'local_agent', lambda conf: Agent())
    shown = parse_output(run(command.KeysRotate, '-f', 'json'))
    assert shown['accepted'] == complete['accepted']
    assert re.search(expected_text, shown['next_step']), shown
