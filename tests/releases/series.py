# SPDX-License-Identifier: Apache-2.0
"""A virtual environment for each series, kept in ``.cache/releases``."""

import functools
import os
import shutil
import sys
from pathlib import Path

from geolab import processes

from tests.support.documents import ROOT

HERE = Path(__file__).parent
GLANCE = {'2025.1': 30, '2025.2': 31, '2026.1': 32, '2026.2': 33}
_PYTHON = {'2026.1': 'python3.12'}
"""Where it is at hand; otherwise, and for the others, that of the tests."""


def _python(name):
    found = name in _PYTHON and shutil.which(_PYTHON[name])
    works = found and not processes.run([found, '-V']).returncode
    return found if works else sys.executable


def installed(folder: Path) -> set[str]:
    """Return name==version of all that is in an environment."""
    pip = [folder / 'bin/pip', 'list', '--format', 'freeze']
    return set(processes.check(pip).split())


def pip(name, *arguments):
    """Install in the environment of a series, under its pins."""
    program = ROOT / '.cache/releases' / name / 'bin/pip'
    pins = HERE / 'pins' / f'{name}.txt'
    processes.check([program, 'install', '-qc', pins, *arguments], os.environ)


@functools.cache
def environment(name: str) -> Path:
    """Return the folder of a series' environment, which has this checkout."""
    folder = ROOT / '.cache/releases' / name
    if not folder.exists():
        processes.check([_python(name), '-m', 'venv', folder])
    needs = HERE / 'requirements.txt'
    pip(name, '-r', needs, '-e', ROOT, '-e', ROOT / 'client')
    return folder
