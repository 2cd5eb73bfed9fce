# SPDX-License-Identifier: Apache-2.0
"""Marks that skip a test if the machine lacks something."""

import os
import shutil

import pytest

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason='needs root')


def needs_fuse(*programs):
    """Return a mark for a test that mounts FUSE and runs some programs."""
    programs = ('fusermount3', *programs)
    return pytest.mark.skipif(
        os.geteuid() != 0
        or not os.path.exists('/dev/fuse')
        or not all(map(shutil.which, programs)),
        reason=f'needs root, /dev/fuse, {", ".join(programs)}',
    )
