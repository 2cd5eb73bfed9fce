# SPDX-License-Identifier: Apache-2.0
"""Reports a missing client library with the command that installs it."""

import contextlib
import os
import shlex
import sys
from collections.abc import Iterator
from importlib import metadata

from packaging.requirements import Requirement

from glance_geo.core import errors


def pip_install(*arguments: str) -> str:
    """Return the shell command that runs ``pip install`` for this Python."""
    # Under uWSGI and mod_wsgi, sys.executable can be the web server.
    name = f'python{sys.version_info.major}.{sys.version_info.minor}'
    python = os.path.join(sys.prefix, 'bin', name)
    return shlex.join([python, '-m', 'pip', 'install', *arguments])


def _requirements(extra: str) -> list[str]:
    """Return the requirements of one of glance_geo's pip extras.

    glance_geo is not on PyPI, so ``glance_geo[extra]`` would not install them.
    """
    requirements = [
        f'{requirement.name}{requirement.specifier}'
        for requirement in map(
            Requirement, metadata.requires('glance_geo') or ()
        )
        if requirement.marker and requirement.marker.evaluate({'extra': extra})
    ]
    if extra == 'cockroachdb':
        # The newest dialect would otherwise upgrade Glance's SQLAlchemy.
        requirements.append(f'SQLAlchemy=={metadata.version("SQLAlchemy")}')
    return requirements


@contextlib.contextmanager
def required(extra: str, subject: str) -> Iterator[None]:
    """Convert an ``ImportError`` in the block to a configuration error.

    :param extra: the pip extra that provides the library, such as ``riak``
    :param subject: the setting that needs the library; begins the message
    :raises ConfigurationInvalid: the library cannot be imported
    """
    try:
        yield
    except ImportError as error:
        text = f'{subject} needs a client library ({error})'
        if requirements := _requirements(extra):
            text += f'. Install it with: {pip_install(*requirements)}'
        raise errors.ConfigurationInvalid(text) from error
