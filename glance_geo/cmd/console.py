# SPDX-License-Identifier: Apache-2.0
"""Error messages and log output of ``glance-geo`` on standard error.

An operator sees one line that begins with "Error:" instead of a traceback.
The log messages of libraries are hidden unless ``--debug`` is given.
"""

import errno
import logging

from glance_geo.cmd import progress_bars
from glance_geo.core import errors

_RUN_AS_OWNER = 'run the command as the user that glance-api runs as'
_ADVICE = {
    errno.EACCES: _RUN_AS_OWNER,
    errno.EPERM: _RUN_AS_OWNER,
    errno.ENOENT: 'check the path',
    errno.ENOTDIR: 'check the path',
    errno.EISDIR: 'give the path of a file',
    errno.ENOSPC: 'free some space, and run the command again',
    errno.EDQUOT: 'free some space, and run the command again',
    errno.EROFS: 'choose a writable file system',
}


def printable(text: str, multiline: bool = False) -> str:
    """Replace the control characters in a text with ``?``.

    Tenants and peers choose names, and must not be able to control the
    operator's terminal with them.

    :param multiline: keep line breaks
    """
    return ''.join(
        char if char.isprintable() or (multiline and char == '\n') else '?'
        for char in text
    )


def _describe(error: Exception) -> str:
    """Return the cause of an error, with advice on how to fix it."""
    if isinstance(error, errors.AgentUnavailable):
        return (
            f'{error}. Check that the agent is running ("systemctl status '
            f'glance-geo-agent"), and {_RUN_AS_OWNER}'
        )
    if isinstance(error, errors.GeoError):
        return str(error)
    if isinstance(error, OSError) and error.errno in _ADVICE:
        path = f'{error.filename}: ' if error.filename else ''
        return f'{path}{error.strerror}: {_ADVICE[error.errno]}'
    text = ' '.join(str(error).split())
    return (
        f'{text} ({type(error).__name__}): run the command with --debug to '
        f'see where it failed'
    ).lstrip()


def format_error(error: Exception | str) -> str:
    """Return the message for an error: "Error:", the cause, and any advice.

    Control characters are replaced, so the message is safe for a terminal.
    """
    text = error if isinstance(error, str) else _describe(error)
    return f'Error: {printable(text, multiline=True)}'


class ConsoleFormatter(logging.Formatter):
    """Formats a log record as its message, with "Error:" before an error."""

    def format(self, record: logging.LogRecord) -> str:
        if isinstance(record.msg, Exception):
            return format_error(record.msg)
        if record.levelno >= logging.ERROR:
            return format_error(record.getMessage())
        return printable(record.getMessage(), multiline=True)


class ConsoleHandler(logging.StreamHandler):
    """Writes glance_geo's warnings and errors, without immediate repeats.

    Messages of libraries are dropped. Libraries warn about things that an
    operator cannot change, and log errors that they also raise.

    :param program: the name of the logger with which cliff reports errors
    """

    def __init__(self, stream, program: str):
        super().__init__(stream)
        self.setLevel(logging.WARNING)
        self.setFormatter(ConsoleFormatter())
        self._program = program
        self._last_message: str | None = None

    def emit(self, record: logging.LogRecord) -> None:
        package = record.name.partition('.')[0]
        if record.name != self._program and package != 'glance_geo':
            return
        message = self.format(record)
        if message != self._last_message:
            self._last_message = message
            with progress_bars.suspended():
                super().emit(record)
