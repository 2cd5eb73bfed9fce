# SPDX-License-Identifier: Apache-2.0
"""Small disks, in memory, which get full for real."""

import os
import subprocess

import pytest

from glance_geo.disk import free_space

MB = 1_000_000


class SmallDisks:
    """Disks that are mounted, until ``close``. Needs root."""

    def __init__(self):
        self._mounted = []

    def mount(self, folder, size):
        """Mount an empty disk of so many MiB at a folder, made if need be."""
        folder.mkdir(parents=True, exist_ok=True)
        subprocess.run(
            [
                'mount',
                '-t',
                'tmpfs',
                '-o',
                f'size={size}m',
                'tmpfs',
                str(folder),
            ],
            check=True,
        )
        self._mounted.append(folder)
        return folder

    def close(self):
        for folder in self._mounted:
            subprocess.run(['umount', '-l', str(folder)], check=True)


@pytest.fixture
def disk(tmp_path):
    """Return what makes a small disk, given its name and MiB."""
    if os.geteuid() != 0:
        pytest.skip('mounting a tmpfs needs root')
    disks = SmallDisks()
    yield lambda name, size: disks.mount(tmp_path / name, size)
    disks.close()


def fill(folder, left):
    """Take all of a disk but so many bytes, as something else might; return
    the file that does."""
    path = folder / 'something else'
    with open(path, 'wb') as file:
        os.posix_fallocate(file.fileno(), 0, free_space.free(folder) - left)
    return path
