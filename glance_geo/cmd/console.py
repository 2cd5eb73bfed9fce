# SPDX-License-Identifier: Apache-2.0
"""What ``glance-geo`` writes to its standard error, of all that is logged."""

import errno
import logging

from glance_geo.cmd import progress_bars
from glance_geo.core import errors

_AS_OWNER = 'run the command as the user that glance-api runs as'
_ADVICE = {
    errno.EACCES: _AS_OWNER,
    errno.EPERM: _AS_OWNER,
    errno.ENOENT: 'check the path',
    errno.ENOTDIR: 'check the path',
    errno.EISDIR: 'name a file',
    errno.ENOSPC: 'free some space, and run the command again',
    errno.EDQUOT: 'free some space, and run the command again',
    errno.EROFS: 'choose a file system that can be written to',
}


def printable(text: str, multiline: bool = False) -> str:
    """Replace control characters with ``?``: tenants and peers choose names,
    and must not be able to control the operator's terminal.

    :param multiline: keep line breaks
    """
    return ''.join(
        char if char.isprintable() or (multiline and char == '\n') else '?'
        for char in text
    )


def sentence(error: Exception) -> str:
    """Return what to tell of the error that ended a command."""
    if isinstance(error, errors.AgentUnavailable):
        return (
            f'{error}: see that the agent runs ("systemctl status '
            f'glance-geo-agent"), and {_AS_OWNER}'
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


class Console(logging.StreamHandler):
    """Writes each of our messages once, and none of other libraries.

    Libraries warn of what no operator can change, and log the errors that
    they go on to raise.

    :param program: the name of the logger by which cliff reports errors
    """

    def __init__(self, stream, program: str):
        super().__init__(stream)
        self.setLevel(logging.WARNING)
        self._program = program
        self._last: str | None = None

    def format(self, record: logging.LogRecord) -> str:
        if isinstance(record.msg, Exception):
            return printable(sentence(record.msg), multiline=True)
        return printable(record.getMessage(), multiline=True)

    def emit(self, record: logging.LogRecord) -> None:
        package = record.name.partition('.')[0]
        if record.name != self._program and package != 'glance_geo':
            return
        text = self.format(record)
        if text != self._last:
            self._last = text
            with progress_bars.aside():
                super().emit(record)
