# SPDX-License-Identifier: Apache-2.0
"""Redrawing of a text in place on a terminal, for ``--watch``."""

import os
import shutil

_ERASE_LINES = '\x1b[{}F\x1b[J'
# A wrapped line would take two rows, and the next frame would start too low.
_DISABLE_WRAP = '\x1b[?7l'
# Restores the terminal's default after each frame.
_ENABLE_WRAP = '\x1b[?7h'


class Screen:
    """An area of a terminal in which each text replaces the previous text."""

    def __init__(self, stream):
        self._stream = stream
        self._line_count = 0

    @staticmethod
    def is_supported(stream):
        """Return True if a stream is a terminal that can move its cursor."""
        return stream.isatty() and os.environ.get('TERM', 'dumb') != 'dumb'

    def show(self, text):
        """Replace the displayed text, truncated to the terminal's height."""
        max_lines = shutil.get_terminal_size().lines - 1
        lines = text.splitlines()
        if len(lines) > max_lines:
            lines = [*lines[: max_lines - 1], '...']
        self.clear()
        frame = ''.join(f'{line}\n' for line in lines)
        self._stream.write(_DISABLE_WRAP + frame + _ENABLE_WRAP)
        self._stream.flush()
        self._line_count = len(lines)

    def clear(self):
        """Erase the displayed text."""
        if self._line_count:
            self._stream.write(_ERASE_LINES.format(self._line_count))
            self._line_count = 0
