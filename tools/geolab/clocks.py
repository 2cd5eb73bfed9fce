# SPDX-License-Identifier: Apache-2.0
"""Wall clocks of a site's processes that jump while they run.

Only ``time.time`` and ``time.time_ns`` are moved, by which writes are stamped.
TLS, ``datetime.now`` and monotonic clocks stay true.
"""

import mmap
import os
import struct
import time

FILE = 'clock'
"""In a site's folder of configuration. Processes follow it if it is there
when they start."""
_SECONDS = struct.Struct('q')


def set_ahead(folder, seconds):
    """Put a site's clock ahead of the machine's, or behind it."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / FILE).touch()
    with open(folder / FILE, 'r+b') as file:  # Mapped files may not shrink.
        file.write(_SECONDS.pack(seconds))


def follow(folder):
    """Let this process have the clock of a site, if that has one."""
    path = os.path.join(folder, FILE)
    if not os.path.exists(path):
        return
    with open(path, 'rb') as file:
        ahead = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    true = time.time_ns
    # Like built-in functions, these must not become methods in a class.
    time.time_ns = staticmethod(
        lambda: true() + _SECONDS.unpack(ahead)[0] * 10**9
    )
    time.time = staticmethod(lambda: time.time_ns() / 1e9)
