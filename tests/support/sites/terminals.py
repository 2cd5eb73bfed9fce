# SPDX-License-Identifier: Apache-2.0
"""Run a program on a pseudo-terminal."""

import contextlib
import os
import pty
import re
import select
import signal
import subprocess
import termios
import time

from tests.support.harness import preloaded

_TIMEOUT_SECONDS = 180
_ERASE = '\x1b[K'


class Terminal(contextlib.AbstractContextManager):
    """Runs a program; ``text`` is all that it has written so far."""

    def __init__(self, argv, environment):
        self._ours, child_end = pty.openpty()
        termios.tcsetwinsize(child_end, (50, 160))
        self._written = b''
        environment = {**environment, 'TERM': 'xterm'}
        environment.pop('NO_COLOR', None)
        self._process = preloaded.start(
            argv, subprocess.DEVNULL, child_end, child_end, environment
        )
        os.close(child_end)

    def __exit__(self, *error):
        if self._process.poll() is None:
            os.kill(self._process.pid, signal.SIGKILL)
            self._process.wait()
        os.close(self._ours)

    @property
    def text(self):
        return self._written.decode(errors='replace')

    def _read(self, deadline):
        """Read the next output; return False once the program has exited."""
        left = deadline - time.monotonic()
        assert left > 0, self.text
        assert select.select([self._ours], [], [], left)[0], self.text
        try:
            self._written += os.read(self._ours, 65536)
        except OSError:
            return False
        return True

    def expect(self, pattern):
        """Wait until the output matches a regular expression."""
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while not re.search(pattern, self.text):
            assert self._read(deadline), self.text

    def wait(self):
        """Read the remaining output; return the exit status."""
        deadline = time.monotonic() + _TIMEOUT_SECONDS
        while self._read(deadline):
            pass
        return self._process.wait()

    def interrupt(self):
        """Press Ctrl-C; return the exit code."""
        os.kill(self._process.pid, signal.SIGINT)
        return self.wait()

    def lines(self):
        """Return the visible lines, after carriage returns and erasures."""
        seen = []
        for line in self.text.split('\n'):
            left = ''
            for part in line.split('\r'):
                if part.startswith(_ERASE):
                    left, part = '', part.removeprefix(_ERASE)
                left = part + left[len(part) :]
            seen.append(left.rstrip())
        return [line for line in seen if line]
