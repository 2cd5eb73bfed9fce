# SPDX-License-Identifier: Apache-2.0
"""A backup manifest decodes to the backup that was encoded, or is rejected."""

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
def test_manifest_round_trip(backup):
    assert backups.decode(backups.encode(backup)) == backup


@given(BACKUPS, st.data())
def test_p2_a_corrupt_manifest_never_decodes_to_another_backup(backup, data):
    text = bytearray(backups.encode(backup))
    offset = data.draw(st.integers(0, len(text) - 1))
    text[offset] ^= data.draw(st.integers(1, 255))
    try:
        assert backups.decode(bytes(text)) == backup
    except errors.BackupInvalid:
        pass
    with pytest.raises(errors.BackupInvalid):
        backups.decode(bytes(text[:offset]))


@pytest.mark.parametrize('name', ['../x', '/etc/passwd', 'backup.json'])
def test_p7_manifest_file_names_cannot_escape_the_directory(name):
    backup = Backup('a', 'a/a', '', BackupFile(name, 1, ''), 0, {}, None)
    with pytest.raises(errors.BackupInvalid, match='not a valid name'):
        backups.decode(backups.encode(backup))


@given(BACKUPS, BACKUPS)
def test_only_files_of_other_backups_are_stale(one, other):
    def names(backup):
        files = [*(backup.packs or ()), *filter(None, [backup.metadata])]
        return {file.name for file in files}

    file_names = {
        *names(one),
        *names(other),
        'backup.json',
        'lock',
        'mine.geo',
    }
    assert set(backups.stale_files(file_names, one)) == names(other) - names(
        one
    )


def test_files_of_an_interrupted_backup_are_stale():
    backup = Backup('a', 'a/a', '', None, 0, {}, ())
    file = backups.pack_name('0' * 32, 5)
    partial_files = [f'{file}.new', f'metadata-{"0" * 32}.geo.part']
    assert (
        backups.stale_files([*partial_files, 'backup.json.part'], backup)
        == partial_files
    )
    assert dataclasses.replace(backup, packs=None).pack_bytes == 0
