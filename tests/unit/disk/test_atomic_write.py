# SPDX-License-Identifier: Apache-2.0
"""Small files are replaced atomically, also by concurrent writers."""

import os

import pytest

from glance_geo.disk.atomic_write import write_file


def test_overlapping_writes_of_one_file_both_succeed(tmp_path, monkeypatch):
    path, fsync = tmp_path / 'marker', os.fsync

    def write_in_between(descriptor):
        monkeypatch.setattr(os, 'fsync', fsync)
        write_file(path, b'started last')

    monkeypatch.setattr(os, 'fsync', write_in_between)
    write_file(path, b'finished last')
    assert path.read_bytes() == b'finished last'
    assert list(tmp_path.iterdir()) == [path]


def test_a_failed_write_leaves_the_file_unchanged(tmp_path, monkeypatch):
    path = tmp_path / 'marker'
    write_file(path, b'old')

    def fail(descriptor):
        raise OSError('no space left')

    monkeypatch.setattr(os, 'fsync', fail)
    with pytest.raises(OSError, match='no space'):
        write_file(path, b'new')
    assert path.read_bytes() == b'old'
    assert list(tmp_path.iterdir()) == [path]
