# SPDX-License-Identifier: Apache-2.0
"""Install tools whose requirements conflict with Glance's, and identify the
commit of this checkout.
"""

import subprocess
import sys
from pathlib import Path

from geolab import processes

TOP = Path(__file__).resolve().parents[2]


def installed(directory, requirements):
    """Return the ``bin`` directory of a virtual environment.

    The environment is created if it is missing or incomplete, or if the
    requirements have changed.

    :raises LabError: the requirements cannot be installed
    """
    required, stamp = requirements.read_text(), directory / '.installed'
    if not stamp.exists() or stamp.read_text() != required:
        print(
            f'Installing {requirements.name} in {directory}', file=sys.stderr
        )
        processes.check([sys.executable, '-m', 'venv', directory])
        processes.check(
            [directory / 'bin/pip', 'install', '-qr', requirements]
        )
        stamp.write_text(required)
    return directory / 'bin'


def commit():
    """Return ``git describe`` of this checkout, or ``unknown``."""
    describe = ['git', '-C', str(TOP), 'describe', '--always', '--dirty']
    result = subprocess.run(describe, capture_output=True, text=True)
    return result.stdout.strip() or 'unknown'
