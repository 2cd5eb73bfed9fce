# SPDX-License-Identifier: Apache-2.0
"""Showing on a terminal, in place, what changes."""

import os
import shutil

_UP = '\x1b[{}F\x1b[J'
# A line that is too long would take two, and the next picture begin too low.
_NO_WRAP, _WRAP = '\x1b[?7l', '\x1b[?7h'


class Screen:
    """Shows one picture in place of the one before."""

    def __init__(self, stream):
        self._stream = stream
        self._lines = 0

    @staticmethod
    def fits(stream):
        """Say whether a stream is a terminal that can do it."""
        return stream.isatty() and os.environ.get('TERM', 'dumb') != 'dumb'

    def show(self, text):
        """Show a text of some lines; as many as there is room for."""
        room = shutil.get_terminal_size().lines - 1
        lines = text.splitlines()
        if len(lines) > room:
            lines = [*lines[: room - 1], '…']
        self.clear()
        self._stream.write(
            _NO_WRAP + ''.join(f'{line}\n' for line in lines) + _WRAP
        )
        self._stream.flush()
        self._lines = len(lines)

    def clear(self):
        """Take away what is shown."""
        if self._lines:
            self._stream.write(_UP.format(self._lines))
            self._lines = 0
