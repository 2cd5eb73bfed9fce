# SPDX-License-Identifier: Apache-2.0
"""Earlier releases, from this repository's history, loaded beside this one:
each as a package of another name."""

import atexit
import functools
import importlib
import io
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

_TOP = Path(__file__).parents[2]
BEFORE = '0dfa188838533c5ddac2db5bdd8f74125b2fc334'
"""The release before: the last commit before the packages were given their
present names. Its sites exchange with all others, and whole vectors; it has
neither rounds nor ranges, and its hints don't say what is new."""
BEFORE_THAT = '0973a78fbb2fd1474e262aca2e9a33a2717f2cd7'
"""The one before that. Its records have no checksums, nobody says whom it lets
in, and all that is newer comes in one answer."""
EARLIER = (BEFORE, BEFORE_THAT)
_IMPORT = re.compile(r'^(\s*(?:from|import)) glance_geo\b', re.MULTILINE)


class ReleaseAbsent(RuntimeError):
    """This copy of the history does not have it."""


@functools.cache
def _package(commit: str) -> str:
    """Make a release's modules importable; return their package's name.

    :raises ReleaseAbsent: they are not here
    """
    archived = subprocess.run(
        ['git', 'archive', commit, 'glance_geo'], cwd=_TOP, capture_output=True
    )
    if archived.returncode:
        raise ReleaseAbsent(f'commit {commit} is not in this history')
    folder = Path(tempfile.mkdtemp(prefix='geo-release-'))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    with tarfile.open(fileobj=io.BytesIO(archived.stdout)) as archive:
        archive.extractall(folder)
    name = f'glance_geo_{commit[:7]}'
    (folder / 'glance_geo').rename(folder / name)
    for file in (folder / name).rglob('*.py'):
        file.write_text(_IMPORT.sub(rf'\1 {name}', file.read_text()))
    sys.path.append(str(folder))
    return name


def module(commit: str, name: str) -> Any:
    """Return a release's module, by its name within the package.

    :raises ReleaseAbsent: this copy of the history lacks the release
    """
    return importlib.import_module(f'{_package(commit)}.{name}')
