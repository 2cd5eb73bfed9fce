# SPDX-License-Identifier: Apache-2.0
"""The durations that the rounds of the store benchmarks measure."""

import time


class Rounds:
    """Collects durations by operation and by store."""

    def __init__(self):
        self.times = {}

    def take(self, what, name, call):
        started = time.perf_counter()
        result = call()
        self.times.setdefault(what, {}).setdefault(name, []).append(
            time.perf_counter() - started
        )
        return result
