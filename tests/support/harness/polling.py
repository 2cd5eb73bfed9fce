# SPDX-License-Identifier: Apache-2.0
"""Poll a condition without starving the code under test."""

import time

# The pause after a poll, as a multiple of the time that the poll took.
_PAUSE_FACTOR = 3
_MAX_PAUSE = 1.0


def poll(condition, seconds, pause):
    """Return a condition's first true value, or its last one on timeout.

    :param pause: minimum seconds between polls. Expensive polls run less
        often, or they would occupy one of two cores.
    """
    deadline = time.monotonic() + seconds
    while True:
        began = time.monotonic()
        value = condition()
        now = time.monotonic()
        if value or now > deadline:
            return value
        time.sleep(max(pause, min(_PAUSE_FACTOR * (now - began), _MAX_PAUSE)))


def wait(condition, seconds=60):
    """Poll a cheap condition, and fail unless it becomes true in time."""
    assert poll(condition, seconds, 0.01), 'not in time'
