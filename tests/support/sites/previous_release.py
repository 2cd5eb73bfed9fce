# SPDX-License-Identifier: Apache-2.0
"""The source of the previous release of glance_geo, from the git history."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests import ROOT

VERSION = '0.10.0'
# This release has no tag.
_COMMIT = 'ace7eb8fb36fa0270e398f0a1b9c210d9c3d2a65'


def archive() -> bytes:
    """Return a tar archive with the prefix ``glance_geo/``, or skip."""
    command = ['git', 'archive', '--prefix=glance_geo/', _COMMIT]
    content = subprocess.run(command, cwd=ROOT, capture_output=True).stdout
    if not content:
        pytest.skip(f'{VERSION} is not in the history: use a full git clone')
    return content


def unpack(directory: Path) -> Path:
    """Unpack the source into a directory; return a value for ``Lab.code``.

    The lab imports the package from there, with this environment's programs
    and libraries.
    """
    subprocess.run(['tar', '-x'], input=archive(), cwd=directory, check=True)
    source = directory / 'glance_geo'
    (source / 'bin').symlink_to(Path(sys.executable).parent)
    return source
