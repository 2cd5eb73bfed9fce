# SPDX-License-Identifier: Apache-2.0
"""Check that uploads are linearizable.

An image's home site binds the image to its data by compare-and-set. Porcupine
searches for a valid order (``tools/linearizable``).
"""

import collections
import functools
import json
import shutil
import subprocess
from pathlib import Path

from geolab import environments, processes

from studylib.history.checker import Violation
from studylib.history.events import OK, REFUSED, Event

_NEVER = 2**62


@functools.cache
def program() -> Path:
    """Build the tool; return its path.

    :raises LabError: Go is missing, or fails
    """
    go = shutil.which('go') or shutil.which('/usr/local/go/bin/go')
    if not go:
        raise processes.LabError('the checker needs Go 1.20 or later on PATH')
    binary = environments.TOP / '.cache' / 'linearizable'
    source = environments.TOP / 'tools' / 'linearizable'
    processes.check(
        [go, 'build', '-C', source, '-buildvcs=false', '-o', binary]
    )
    return binary


def _operation(event: Event) -> dict | None:
    # A rejected upload proves nothing: the home site may have been
    # unreachable.
    if event.kind == 'upload' and event.outcome != REFUSED:
        kind, value = (
            'set' if event.outcome == OK else 'maybe-set',
            event.value,
        )
    elif event.shown:
        kind, value = 'read', event.shown['checksum']
    else:
        return None
    return {
        'kind': kind,
        'site': event.site,
        'value': value or '',
        'began': int(event.began * 1e6),
        'ended': int(min(event.settled * 1e6, _NEVER)),
    }


def violations(history: list[Event]) -> list[Violation]:
    """Return the images whose uploads and reads have no legal order."""
    images = collections.defaultdict(list)
    for event in history:
        if operation := _operation(event):
            images[event.image].append(operation)
    output = subprocess.check_output(
        [program()], input=json.dumps(images).encode()
    )
    text = 'no order of its uploads explains what was shown'
    return [
        Violation('not linearizable', image, text)
        for image in json.loads(output)
    ]
