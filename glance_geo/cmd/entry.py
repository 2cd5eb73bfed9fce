# SPDX-License-Identifier: Apache-2.0
"""Where the console scripts begin.

Importing a program takes seconds, in which libraries warn and people press
Ctrl-C. This module sees to both first, and so imports next to nothing.
"""

import importlib
import logging
import sys

INTERRUPTED = 130
"""The exit code after Ctrl-C, as shells have it: 128 and SIGINT's number."""


def _is_installed(program: str) -> bool:
    from glance_geo.conf import installation
    from glance_geo.core import errors

    try:
        installation.check()
    except errors.ConfigurationInvalid as error:
        print(f'{program}: {error}', file=sys.stderr)
        return False
    return True


def _run(program: str, module: str) -> int:
    # Warnings become log records, which go nowhere until a log is set up.
    logging.captureWarnings(not sys.warnoptions)
    try:
        if not _is_installed(program):
            return 1
        code = importlib.import_module(module).main()
    except KeyboardInterrupt:
        code = INTERRUPTED
    if code == INTERRUPTED:
        # On a terminal the line takes the place of the "^C" that is echoed,
        # and of a bar that was interrupted before it noted its length.
        start = '\r\x1b[K' if sys.stderr.isatty() else ''
        print(f'{start}{program}: interrupted', file=sys.stderr)
    return code


def command() -> int:
    """Run ``glance-geo``; return its exit code."""
    return _run('glance-geo', 'glance_geo.cmd.main')


def agent() -> int:
    """Run ``glance-geo-agent``; return its exit code."""
    return _run('glance-geo-agent', 'glance_geo.cmd.agent')
