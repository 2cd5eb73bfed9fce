# SPDX-License-Identifier: Apache-2.0
"""Progress display for slow commands.

Progress is drawn on standard error, and only if that is a terminal. A command
shows its elapsed time until its work reports a count, and then a progress bar.
"""

import contextlib
import sys
import threading
from collections.abc import Iterator

from tqdm import tqdm

from glance_geo.core import errors

ELAPSED_DELAY = 2.0
"""Seconds that a command runs before it starts to show its elapsed time."""
_REFRESH_SECONDS = 0.5

_open_bars: list[tqdm] = []
_timers: list['_ElapsedTimer'] = []


class ProgressBars:
    """A progress callback that draws one bar for each step of an operation.

    Call the object with the label of a step, the amount done, and the total
    amount or None. A bar shows the rate and the remaining time, and disappears
    when its step is complete.

    :param in_bytes: the amounts are bytes instead of items
    """

    def __init__(self, in_bytes=False):
        self._bars = {}
        self._units = (
            {'unit': 'B', 'unit_scale': True, 'unit_divisor': 1024}
            if in_bytes
            else {}
        )

    def __call__(self, label, done, total):
        if label not in self._bars:
            _stop_timers()
            self._bars[label] = tqdm(
                desc=label,
                total=total,
                initial=done,
                disable=None,
                leave=False,
                **self._units,
            )
            _open_bars.append(self._bars[label])
        bar = self._bars[label]
        bar.total = total
        bar.update(done - bar.n)
        if total is not None and done >= total:
            bar.close()


class AgentWithProgress:
    """Wraps an agent client to draw a progress bar during each call."""

    def __init__(self, agent):
        self._agent = agent
        self._draw_lock = threading.Lock()

    def call(self, path, request):
        """Send a request to the agent, and return the agent's response.

        On a terminal, a thread polls the agent for the progress of the request
        twice a second.
        """
        finished = threading.Event()
        if sys.stderr.isatty():
            # The thread is never joined, because the agent may not respond.
            threading.Thread(
                target=self._poll, args=(path, finished), daemon=True
            ).start()
        try:
            return self._agent.call(path, request)
        finally:
            with self._draw_lock:
                finished.set()

    def _poll(self, path, finished):
        draw = ProgressBars()
        # Progress is optional. The main call reports an agent that fails.
        with contextlib.suppress(errors.GeoError):
            while not finished.wait(_REFRESH_SECONDS):
                step = self._agent.call('/command-progress', {}).get(path)
                with self._draw_lock:
                    if step and not finished.is_set():
                        draw(*step)


class _ElapsedTimer(threading.Thread):
    """Shows the elapsed time of work that reports no progress."""

    def __init__(self, label: str):
        super().__init__(daemon=True)
        self._label = label
        self._finished = threading.Event()

    def run(self) -> None:
        with tqdm(
            desc=self._label,
            bar_format='{desc}: working, {elapsed}',
            delay=ELAPSED_DELAY,
            leave=False,
        ) as line:
            while not self._finished.wait(_REFRESH_SECONDS):
                line.update()

    def stop(self) -> None:
        self._finished.set()
        self.join()


def _stop_timers() -> None:
    while _timers:
        _timers.pop().stop()


def show_elapsed(label: str) -> None:
    """Show a label and the elapsed time until a bar or other output appears.

    Does nothing unless standard error is a terminal.
    """
    if sys.stderr.isatty():
        timer = _ElapsedTimer(label)
        timer.start()
        _timers.append(timer)


def clear() -> None:
    """Remove all progress bars and the elapsed time. Safe to call again."""
    _stop_timers()
    while _open_bars:
        _open_bars.pop().close()


@contextlib.contextmanager
def suspended() -> Iterator[None]:
    """Hide the progress bars while the caller writes to standard error."""
    _stop_timers()
    with contextlib.ExitStack() as stack:
        if _open_bars:
            stack.enter_context(tqdm.external_write_mode(sys.stderr))
        yield
