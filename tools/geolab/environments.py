# SPDX-License-Identifier: Apache-2.0
"""Install Python code that labs run in addition to this checkout.

This covers other commits of glance_geo, and tools whose requirements conflict
with Glance's.
"""

import os
import subprocess
import sys
from pathlib import Path

from geolab import processes

TOP = Path(__file__).resolve().parents[2]


def installed(folder, requirements):
    """Return the ``bin`` directory of a virtual environment.

    The environment is created if it is missing or incomplete, or if the
    requirements have changed.

    :raises LabError: the requirements cannot be installed
    """
    required, stamp = requirements.read_text(), folder / '.installed'
    if not stamp.exists() or stamp.read_text() != required:
        print(f'Installing {requirements.name} in {folder}', file=sys.stderr)
        processes.check([sys.executable, '-m', 'venv', folder])
        processes.check([folder / 'bin/pip', 'install', '-qr', requirements])
        stamp.write_text(required)
    return folder / 'bin'


def of_commit(commit, folder):
    """Install a commit of glance_geo; return the directory for ``Lab.code``.

    :raises LabError: the commit does not exist or cannot be installed
    """
    folder.mkdir(parents=True, exist_ok=True)
    source = folder / 'source.tar'
    archive = ['git', '-C', TOP, 'archive', '--prefix=source/', '-o', source]
    processes.check([*archive, commit])
    pip = [sys.executable, '-m', 'pip', 'install', '-q', '--no-deps']
    processes.check(
        [*pip, '--target', folder / 'code', source],
        # Commits before 0.9.0 use pbr, which finds no version in an archive.
        {**os.environ, 'PBR_VERSION': '0.0.1'},
    )
    return folder / 'code'


def commit():
    """Return ``git describe`` of this checkout, or ``unknown``."""
    describe = ['git', '-C', str(TOP), 'describe', '--always', '--dirty']
    result = subprocess.run(describe, capture_output=True, text=True)
    return result.stdout.strip() or 'unknown'
