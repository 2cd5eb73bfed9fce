# SPDX-License-Identifier: Apache-2.0
"""Python code that labs run beside this checkout's: tools whose requirements
clash with Glance's, and other commits."""

import os
import subprocess
import sys
from pathlib import Path

from geolab import processes

TOP = Path(__file__).resolve().parents[2]


def installed(folder, requirements):
    """Return the ``bin`` of a virtual environment; it is made if it is
    missing, half made, or of other requirements.

    :raises LabError: they can't be installed
    """
    wanted, stamp = requirements.read_text(), folder / '.installed'
    if not stamp.exists() or stamp.read_text() != wanted:
        print(f'Installing {requirements.name} in {folder}', file=sys.stderr)
        processes.check([sys.executable, '-m', 'venv', folder])
        processes.check([folder / 'bin/pip', 'install', '-qr', requirements])
        stamp.write_text(wanted)
    return folder / 'bin'


def of_commit(commit, folder):
    """Install glance_geo of a commit; return the folder, for ``Lab.code``.

    :raises LabError: there is no such commit, or it can't be installed
    """
    folder.mkdir(parents=True, exist_ok=True)
    source = folder / 'source.tar'
    archive = ['git', '-C', TOP, 'archive', '--prefix=source/', '-o', source]
    processes.check([*archive, commit])
    pip = [sys.executable, '-m', 'pip', 'install', '-q', '--no-deps']
    processes.check(
        [*pip, '--target', folder / 'code', source],
        {**os.environ, 'PBR_VERSION': '0.0.1'},
    )
    return folder / 'code'


def commit():
    """Return what this checkout is, for a report."""
    describe = ['git', '-C', str(TOP), 'describe', '--always', '--dirty']
    done = subprocess.run(describe, capture_output=True, text=True)
    return done.stdout.strip() or 'unknown'
