# SPDX-License-Identifier: Apache-2.0
"""A child process that handles one JSON request per line."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from benchlib import Unavailable


class Helper:
    """Runs a module of this package, which prints "ready" after start-up.

    :param log: file for the process's standard error
    :raises Unavailable: from ``wait``, if the process exits before it is ready
    """

    def __init__(self, module: str, *arguments: str, log: Path):
        self._log = log
        self._process = subprocess.Popen(
            [sys.executable, '-m', module, *arguments],
            cwd=Path(__file__).resolve().parents[1],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            stderr=open(log, 'w'),
        )
        assert self._process.stdin and self._process.stdout
        self._asks, self._answers = self._process.stdin, self._process.stdout

    def wait(self) -> None:
        if self._answers.readline().strip() != 'ready':
            text = self._log.read_text().strip().splitlines()
            raise Unavailable(f'{self._log}: {text[-1:]}')

    def ask(self, question: Any) -> Any:
        self._asks.write(json.dumps(question) + '\n')
        self._asks.flush()
        return json.loads(self._answers.readline())

    def stop(self) -> None:
        self._asks.close()
        self._process.wait(30)
