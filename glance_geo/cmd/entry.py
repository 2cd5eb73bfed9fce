# SPDX-License-Identifier: Apache-2.0
"""Entry points of the scripts ``glance-geo`` and ``glance-geo-agent``.

Importing either program takes seconds, during which libraries print warnings
and the user may press Ctrl-C. This module handles both before it imports the
program, and therefore imports almost nothing itself.
"""

import importlib
import logging
import sys

INTERRUPTED = 130
"""The exit status after Ctrl-C: 128 plus the signal number, as in shells."""


def _check_installation() -> bool:
    """Return True if the installation is usable; otherwise print the error."""
    from glance_geo.conf import installation
    from glance_geo.core import errors

    try:
        installation.check()
    except errors.ConfigurationInvalid as error:
        print(f'Error: {error}', file=sys.stderr)
        return False
    return True


def _run(program: str, module: str) -> int:
    # Warnings become log records, which are dropped until logging is set up.
    logging.captureWarnings(not sys.warnoptions)
    try:
        if not _check_installation():
            return 1
        exit_code = importlib.import_module(module).main()
    except KeyboardInterrupt:
        exit_code = INTERRUPTED
    if exit_code == INTERRUPTED:
        # On a terminal, erase the echoed "^C" and any progress bar that was
        # interrupted before it recorded its own length.
        erase = '\r\x1b[K' if sys.stderr.isatty() else ''
        print(f'{erase}{program}: interrupted', file=sys.stderr)
    return exit_code


def command() -> int:
    """Run ``glance-geo``, and return its exit status."""
    return _run('glance-geo', 'glance_geo.cmd.main')


def agent() -> int:
    """Run ``glance-geo-agent``, and return its exit status."""
    return _run('glance-geo-agent', 'glance_geo.cmd.agent')
