# SPDX-License-Identifier: Apache-2.0
"""Crash a real glance-api between two metadata writes."""

import os
import signal
from pathlib import Path

from glance import async_

from glance_geo.core import errors
from glance_geo.db.records.record_store import RecordStore


def install(control: str) -> None:
    """Count the metadata writes of this process down, in a file.

    The file holds the number of writes that still succeed. At zero, each
    write creates ``<control>.hit`` and fails, so nothing is stored after that
    point, as if the process had died. If ``<control>.kill`` exists, the
    process does die, by SIGKILL. Without the file, all writes succeed.

    ``<control>.task`` exists while a task, such as an import, is running.
    """
    path, write = Path(control), RecordStore._write

    def counted(*arguments):
        if path.exists():
            left = int(path.read_text())
            if not left:
                path.with_suffix('.hit').touch()
                if path.with_suffix('.kill').exists():
                    os.kill(os.getpid(), signal.SIGKILL)
                raise errors.BackendUnavailable('simulated crash')
            path.write_text(str(left - 1))
        return write(*arguments)

    RecordStore._write = counted
    process = async_.TaskExecutor.begin_processing

    def marked(*arguments):
        path.with_suffix('.task').touch()
        try:
            return process(*arguments)
        finally:
            path.with_suffix('.task').unlink()

    async_.TaskExecutor.begin_processing = marked
