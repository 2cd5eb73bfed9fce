# SPDX-License-Identifier: Apache-2.0
"""Who has files open."""

import subprocess

from glance_geo.disk import open_files


def test_only_who_has_those_files_open_is_named(tmp_path):
    """Also if they were removed since, and not for a name that is alike."""
    folder, other = tmp_path / 'chunks', tmp_path / 'chunks-old'
    for each in (folder, other):
        each.mkdir()
        (each / 'pack').touch()
    with open(folder / 'pack') as file:
        running = subprocess.Popen(
            ['cat'], stdin=subprocess.PIPE, stdout=file, text=True
        )
    try:
        (folder / 'pack').unlink()
        (found,) = open_files.find_open_files([str(folder)])
        assert found == (running.pid, 'cat', str(folder / 'pack'))
        assert (
            list(
                open_files.find_open_files(
                    [str(other), str(tmp_path / 'chunk')]
                )
            )
            == []
        )
    finally:
        running.communicate()
