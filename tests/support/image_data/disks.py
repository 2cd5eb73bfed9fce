# SPDX-License-Identifier: Apache-2.0
"""Small tmpfs disks that tests can really fill."""

import os
import subprocess

import pytest

from glance_geo.disk import free_space

MB = 1_000_000


class SmallDisks:
    """Disks that are mounted, until ``close``. Needs root."""

    def __init__(self):
        self._mounted = []

    def mount(self, directory, size):
        """Mount an empty disk of ``size`` MiB, creating the mount point."""
        directory.mkdir(parents=True, exist_ok=True)
        subprocess.run(
            [
                'mount',
                '-t',
                'tmpfs',
                '-o',
                f'size={size}m',
                'tmpfs',
                str(directory),
            ],
            check=True,
        )
        self._mounted.append(directory)
        return directory

    def close(self):
        for directory in self._mounted:
            subprocess.run(['umount', '-l', str(directory)], check=True)


@pytest.fixture
def disk(tmp_path):
    """Return a function that mounts a disk, given its name and size in MiB."""
    if os.geteuid() != 0:
        pytest.skip('mounting a tmpfs needs root')
    disks = SmallDisks()
    yield lambda name, size: disks.mount(tmp_path / name, size)
    disks.close()


def fill(directory, left):
    """Fill a disk until ``left`` bytes are free; return the filler file."""
    path = directory / 'something else'
    with open(path, 'wb') as file:
        os.posix_fallocate(file.fileno(), 0, free_space.free(directory) - left)
    return path
