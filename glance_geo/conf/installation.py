# SPDX-License-Identifier: Apache-2.0
"""Whether what is installed can serve: looked at when a process starts, so
that no user is the first to find out.

This module imports none of the libraries that it looks at.
``doc/source/operator/releases.rst`` lists all that the code counts on.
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
"""The first with ``RETURNING``."""
NEWEST_GLANCE = 33
"""The newest release that glance_geo was tested with."""
OF_THE_AGENT = ('tornado', 'prometheus-client', 'XStatic-D3')
"""Libraries that Glance's processes never load."""


def check(unused: Collection[str] = ()) -> None:
    """Look at Python, SQLite and the libraries; may be repeated.

    :param unused: libraries that this process does without
    :raises ConfigurationInvalid: naming each that can't serve, and its version
    """
    if wrong := [*_of_python(), *_of_libraries(unused)]:
        raise errors.ConfigurationInvalid(
            f'{"; ".join(wrong)}. Install as the guide says under '
            f'"Installing and removing"'
        )


def _dotted(numbers: tuple[object, ...]) -> str:
    return '.'.join(map(str, numbers))


def _of_python() -> Iterator[str]:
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
    """:raises PackageNotFoundError: it is not installed"""
    try:
        return Version(metadata.version(name))
    except InvalidVersion:
        return None  # A distribution may write it in a way of its own.


def _of_libraries(unused: Collection[str]) -> Iterator[str]:
    """Hold them against ``requirements.txt``, as pip would: it may have been
    told not to, and libraries are also replaced later."""
    for wanted in map(Requirement, metadata.requires('glance_geo') or ()):
        if wanted.marker or wanted.name in unused:
            continue  # An extra is looked for by what needs it.
        try:
            found = _version(wanted.name)
        except metadata.PackageNotFoundError:
            yield f'{wanted} is needed, and is not installed'
            continue
        # Builds from git are numbered as what comes before their release.
        if found and found.base_version not in wanted.specifier:
            yield f'{wanted.name} is {found}, and {wanted} is needed'


def is_glance_newer() -> bool:
    """Say whether Glance is of a release that came after this one's tests."""
    found = _version('glance')
    return found is not None and found.major > NEWEST_GLANCE


def warn_of_two_glances() -> None:
    """Say in the log if one installation of Glance hides another."""
    found = {
        os.path.realpath(str(each.locate_file(''))): each.version
        for each in metadata.distributions(name='glance')
    }
    if len(found) > 1:
        LOG.warning(
            'Glance is installed more than once: %s. The first one runs. If '
            "pip put it over your distribution's, remove it with pip",
            ', '.join(f'{its} in {where}' for where, its in found.items()),
        )
