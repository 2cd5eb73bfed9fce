# SPDX-License-Identifier: Apache-2.0
"""Waiting for a condition, without starving what is waited for."""

import time

# Of the time of one look, how much passes before the next.
_SPARED = 3
_LONGEST = 1.0


def poll(condition, seconds, pause):
    """Return a condition's first true value, or its last one if time is up.

    :param pause: the least seconds between two looks. A look that costs much
        is taken less often: on two cores it would have one for itself
    """
    deadline = time.monotonic() + seconds
    while True:
        began = time.monotonic()
        found = condition()
        now = time.monotonic()
        if found or now > deadline:
            return found
        time.sleep(max(pause, min(_SPARED * (now - began), _LONGEST)))
