# SPDX-License-Identifier: Apache-2.0
"""Shift the wall clock of a site's processes while they run.

Only ``time.time`` and ``time.time_ns`` are shifted, because they provide the
timestamps of writes. TLS, ``datetime.now`` and monotonic clocks are
unaffected.
"""

import mmap
import os
import struct
import time

FILE = 'clock'
"""The offset file in a site's configuration directory. A process uses it only
if it exists when the process starts.
"""
_SECONDS = struct.Struct('q')


def set_ahead(directory, seconds):
    """Set a site's clock offset in seconds; a negative offset is behind."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / FILE).touch()
    with open(directory / FILE, 'r+b') as file:  # Mapped files may not shrink.
        file.write(_SECONDS.pack(seconds))


def follow(directory):
    """Apply a site's clock offset to this process, if the site has one."""
    path = os.path.join(directory, FILE)
    if not os.path.exists(path):
        return
    with open(path, 'rb') as file:
        offset = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    real_time_ns = time.time_ns
    # Like built-in functions, these must not become methods in a class.
    time.time_ns = staticmethod(
        lambda: real_time_ns() + _SECONDS.unpack(offset)[0] * 10**9
    )
    time.time = staticmethod(lambda: time.time_ns() / 1e9)
