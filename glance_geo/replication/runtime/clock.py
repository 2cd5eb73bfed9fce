# SPDX-License-Identifier: Apache-2.0
"""The agent's source of time.

Components receive a ``Clock`` and never call the ``time`` module, so that
tests and simulations can run them in simulated time.
"""

import threading
import time
from typing import Protocol


class Clock(Protocol):
    """Reads the time, and waits for it to pass."""

    def monotonic(self) -> float:
        """Return seconds since an arbitrary start, for measuring durations."""

    def time(self) -> float:
        """Return seconds since 1970. The result can jump either way."""

    def time_us(self) -> int:
        """Return microseconds since 1970, the unit of times in records."""

    def sleep(self, seconds: float) -> None:
        """Block for the given time."""

    def wait(self, event: threading.Event, timeout: float | None) -> bool:
        """Block until an event is set; return False after a timeout.

        :param timeout: maximum wait in seconds, or None for no limit
        """


class SystemClock(Clock):
    """The operating system's clock."""

    def monotonic(self) -> float:
        return time.monotonic()

    def time(self) -> float:
        return time.time()

    def time_us(self) -> int:
        return time.time_ns() // 1000

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def wait(self, event: threading.Event, timeout: float | None) -> bool:
        return event.wait(timeout)
