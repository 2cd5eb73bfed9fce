# SPDX-License-Identifier: Apache-2.0
"""A virtual environment for each series, kept in ``.cache/releases``."""

import functools
import os
import shutil
import sys
from pathlib import Path

from geolab import processes

from tests import ROOT

HERE = Path(__file__).parent
GLANCE = {'2025.1': 30, '2025.2': 31, '2026.1': 32, '2026.2': 33}
_PYTHON = {'2026.1': 'python3.12'}
"""Preferred interpreter per series; the default is that of the tests."""


def _python(name):
    interpreter = name in _PYTHON and shutil.which(_PYTHON[name])
    works = interpreter and not processes.run([interpreter, '-V']).returncode
    return interpreter if works else sys.executable


def installed(directory: Path) -> set[str]:
    """Return name==version for each package in an environment."""
    pip = [directory / 'bin/pip', 'list', '--format', 'freeze']
    return set(processes.check(pip).split())


def pip(name, *arguments):
    """Install in the environment of a series, under its pins."""
    program = ROOT / '.cache/releases' / name / 'bin/pip'
    pins = HERE / 'pins' / f'{name}.txt'
    processes.check([program, 'install', '-qc', pins, *arguments], os.environ)


@functools.cache
def environment(name: str) -> Path:
    """Install this checkout in a series' environment; return its directory."""
    directory = ROOT / '.cache/releases' / name
    if not directory.exists():
        processes.check([_python(name), '-m', 'venv', directory])
    needs = HERE / 'requirements.txt'
    pip(name, '-r', needs, '-e', ROOT, '-e', ROOT / 'client')
    return directory
