# SPDX-License-Identifier: Apache-2.0
"""Finding the processes that have files open."""

import subprocess

from glance_geo.disk import open_files


def test_only_processes_with_those_files_open_are_listed(tmp_path):
    """Deleted files count, and directories with a similar name do not."""
    directory, other = tmp_path / 'chunks', tmp_path / 'chunks-old'
    for path in (directory, other):
        path.mkdir()
        (path / 'pack').touch()
    with open(directory / 'pack') as file:
        running = subprocess.Popen(
            ['cat'], stdin=subprocess.PIPE, stdout=file, text=True
        )
    try:
        (directory / 'pack').unlink()
        (open_file,) = open_files.find_open_files([str(directory)])
        assert open_file == (running.pid, 'cat', str(directory / 'pack'))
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
