# SPDX-License-Identifier: Apache-2.0
"""Checks the versions of Python, SQLite, Glance and the required libraries.

The checks run at startup, so that an unusable installation is reported before
a user's request fails. This module imports none of the libraries that it
checks. ``doc/source/operator/releases.rst`` lists all requirements.
"""

import importlib.util
import logging
import os
import sys
from collections.abc import Collection, Iterator
from importlib import metadata

from packaging.requirements import Requirement
from packaging.version import InvalidVersion, Version

from glance_geo.core import errors

LOG = logging.getLogger(__name__)

PYTHON = (3, 11)
SQLITE = (3, 35)
"""The first SQLite version that supports ``RETURNING``."""
NEWEST_GLANCE = 33
"""The newest release that glance_geo was tested with."""
AGENT_LIBRARIES = ('tornado', 'prometheus-client', 'XStatic-D3')
"""Libraries that only the agent loads; Glance's processes do not need them."""


def check(unused: Collection[str] = ()) -> None:
    """Check that Python, SQLite and the required libraries are recent enough.

    :param unused: names of libraries that this process does not need
    :raises ConfigurationInvalid: lists each missing or unsupported component
        with its version
    """
    if problems := [*_python_problems(), *_library_problems(unused)]:
        raise errors.ConfigurationInvalid(
            f'{"; ".join(problems)}. See "Installing and removing" in the '
            'operator guide'
        )


def _dotted(numbers: tuple[object, ...]) -> str:
    return '.'.join(map(str, numbers))


def _python_problems() -> Iterator[str]:
    if sys.version_info < PYTHON:
        yield (
            f'Python is {_dotted(sys.version_info[:3])}, and '
            f'{_dotted(PYTHON)} or later is needed'
        )
    for module in ('_sqlite3', '_ssl'):
        if importlib.util.find_spec(module) is None:
            yield f'{sys.executable} was built without {module[1:]}'
            return
    import sqlite3

    if sqlite3.sqlite_version_info < SQLITE:
        yield (
            f'SQLite is {sqlite3.sqlite_version}, and {_dotted(SQLITE)} or '
            f'later is needed'
        )


def _version(name: str) -> Version | None:
    """Return a package's installed version, or None if it cannot be parsed.

    :raises PackageNotFoundError: the package is not installed
    """
    try:
        return Version(metadata.version(name))
    except InvalidVersion:
        return None  # Linux distributions may use their own version format.


def _library_problems(unused: Collection[str]) -> Iterator[str]:
    """Yield a message for each entry of ``requirements.txt`` that is not met.

    pip may have been run with ``--no-deps``, and libraries can be replaced
    after installation.
    """
    for requirement in map(Requirement, metadata.requires('glance_geo') or ()):
        if requirement.marker or requirement.name in unused:
            continue  # Optional dependencies are checked where they are used.
        try:
            installed = _version(requirement.name)
        except metadata.PackageNotFoundError:
            yield f'{requirement} is needed, and is not installed'
            continue
        # Builds from git have pre-release numbers, so compare the base
        # version.
        if installed and installed.base_version not in requirement.specifier:
            yield (
                f'{requirement.name} is {installed}, and {requirement} is '
                'needed'
            )


def is_glance_newer() -> bool:
    """Return True if the installed Glance is newer than any tested release."""
    installed = _version('glance')
    return installed is not None and installed.major > NEWEST_GLANCE


def warn_if_glance_duplicated() -> None:
    """Log a warning if Glance is installed more than once on the Python
    path.
    """
    versions = {
        os.path.realpath(
            str(distribution.locate_file(''))
        ): distribution.version
        for distribution in metadata.distributions(name='glance')
    }
    if len(versions) > 1:
        LOG.warning(
            'Glance is installed more than once: %s. The first installation '
            "is used. If pip installed it over your distribution's "
            'package, remove it with pip',
            ', '.join(
                f'{version} in {path}' for path, version in versions.items()
            ),
        )
