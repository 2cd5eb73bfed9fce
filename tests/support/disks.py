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

    def mount(self, folder, size):
        """Mount an empty disk of ``size`` MiB, creating the mount point."""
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
    """Return a function that mounts a disk, given its name and size in MiB."""
    if os.geteuid() != 0:
        pytest.skip('mounting a tmpfs needs root')
    disks = SmallDisks()
    yield lambda name, size: disks.mount(tmp_path / name, size)
    disks.close()


def fill(folder, left):
    """Fill a disk until ``left`` bytes are free; return the filler file."""
    path = folder / 'something else'
    with open(path, 'wb') as file:
        os.posix_fallocate(file.fileno(), 0, free_space.free(folder) - left)
    return path
