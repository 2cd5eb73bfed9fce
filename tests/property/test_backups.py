# SPDX-License-Identifier: Apache-2.0
"""A backup's manifest says what was written, or nothing."""

import dataclasses

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import backups, errors
from glance_geo.core.backups import Backup, BackupFile

HEX = st.text('0123456789abcdef', min_size=32, max_size=32)
SIZES = st.integers(0, 2**40)
PACKS = st.builds(
    lambda file, size, digest: BackupFile(
        backups.pack_name(file, size), size, digest
    ),
    HEX,
    SIZES,
    HEX,
)
METADATA = st.builds(
    lambda name, size, digest: BackupFile(
        f'metadata-{name}.geo', size, digest
    ),
    HEX,
    SIZES,
    HEX,
)
BACKUPS = st.builds(
    Backup,
    site=st.just('paris'),
    node=st.just('paris/a'),
    made=st.just('2026-12-23T20:31:50Z'),
    metadata=st.none() | METADATA,
    records=SIZES,
    vector=st.dictionaries(
        st.sampled_from(['paris.1-0123456789ab', 'rennes.', 'rennes.7-ff']),
        st.integers(1, 2**62),
    ),
    packs=st.none() | st.lists(PACKS, max_size=4).map(tuple),
)


@given(BACKUPS)
def test_a_manifest_is_read_as_it_was_written(backup):
    assert backups.decode(backups.encode(backup)) == backup


@given(BACKUPS, st.data())
def test_p2_a_damaged_manifest_never_says_something_else(backup, data):
    text = bytearray(backups.encode(backup))
    place = data.draw(st.integers(0, len(text) - 1))
    text[place] ^= data.draw(st.integers(1, 255))
    try:
        assert backups.decode(bytes(text)) == backup
    except errors.BackupInvalid:
        pass
    with pytest.raises(errors.BackupInvalid):
        backups.decode(bytes(text[:place]))


@pytest.mark.parametrize('name', ['../x', '/etc/passwd', 'backup.json'])
def test_p7_no_name_in_a_manifest_leads_out_of_the_folder(name):
    made = Backup('a', 'a/a', '', BackupFile(name, 1, ''), 0, {}, None)
    with pytest.raises(errors.BackupInvalid, match='not a valid name'):
        backups.decode(backups.encode(made))


@given(BACKUPS, BACKUPS)
def test_only_files_of_other_backups_are_stale(one, other):
    def names(backup):
        files = [*(backup.packs or ()), *filter(None, [backup.metadata])]
        return {file.name for file in files}

    found = {*names(one), *names(other), 'backup.json', 'lock', 'mine.geo'}
    assert set(backups.stale_files(found, one)) == names(other) - names(one)


def test_what_a_backup_left_when_it_was_cut_off_is_stale():
    made = Backup('a', 'a/a', '', None, 0, {}, ())
    file = backups.pack_name('0' * 32, 5)
    left = [f'{file}.new', f'metadata-{"0" * 32}.geo.part']
    assert backups.stale_files([*left, 'backup.json.part'], made) == left
    assert dataclasses.replace(made, packs=None).pack_bytes == 0
