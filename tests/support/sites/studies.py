# SPDX-License-Identifier: Apache-2.0
"""Run ``tools/study`` as a subprocess."""

import json
import subprocess
import sys

from tests.support.sites.labs import TOOLS


def command(*arguments):
    return [sys.executable, TOOLS / 'study', *arguments, '-f', 'json']


def study(*arguments):
    """Run ``tools/study``, assert success, and return its JSON output."""
    done = subprocess.run(command(*arguments), stdout=subprocess.PIPE)
    assert done.returncode == 0, done.stdout[-3000:]
    return json.loads(done.stdout)
