# SPDX-License-Identifier: Apache-2.0
"""Progress of commands that take long, on a terminal's standard error."""

import contextlib
import sys
import threading
from collections.abc import Iterator

from tqdm import tqdm

from glance_geo.core import errors

PATIENCE = 2.0
"""Seconds after which a command shows that it is at work."""
_TICK = 0.5

_open: list[tqdm] = []
_clocks: list['_Clock'] = []


class Bars:
    """A progress bar, with rate and time left, for each thing that is worked
    through.

    :param in_bytes: what is counted are bytes
    """

    def __init__(self, in_bytes=False):
        self._bars = {}
        self._units = (
            {'unit': 'B', 'unit_scale': True, 'unit_divisor': 1024}
            if in_bytes
            else {}
        )

    def __call__(self, what, done, total):
        if what not in self._bars:
            _stop_clocks()
            self._bars[what] = tqdm(
                desc=what,
                total=total,
                initial=done,
                disable=None,
                leave=False,
                **self._units,
            )
            _open.append(self._bars[what])
        bar = self._bars[what]
        bar.total = total
        bar.update(done - bar.n)
        if total is not None and done >= total:
            bar.close()


class Followed:
    """An agent whose calls show how far it is with them."""

    def __init__(self, agent):
        self._agent = agent
        self._drawing = threading.Lock()

    def call(self, path, document):
        over = threading.Event()
        if sys.stderr.isatty():
            # Nobody joins it: the agent may be silent.
            threading.Thread(
                target=self._follow, args=(path, over), daemon=True
            ).start()
        try:
            return self._agent.call(path, document)
        finally:
            with self._drawing:
                over.set()

    def _follow(self, path, over):
        show = Bars()
        # The command itself reports errors; a progress bar is optional.
        with contextlib.suppress(errors.GeoError):
            while not over.wait(_TICK):
                step = self._agent.call('/headway', {}).get(path)
                with self._drawing:
                    if step and not over.is_set():
                        show(*step)


class _Clock(threading.Thread):
    """Shows the time that has passed, for work that is not counted."""

    def __init__(self, what: str):
        super().__init__(daemon=True)
        self._what = what
        self._over = threading.Event()

    def run(self) -> None:
        with tqdm(
            desc=self._what,
            bar_format='{desc}: working, {elapsed}',
            delay=PATIENCE,
            leave=False,
        ) as line:
            while not self._over.wait(_TICK):
                line.update()

    def stop(self) -> None:
        self._over.set()
        self.join()


def _stop_clocks() -> None:
    while _clocks:
        _clocks.pop().stop()


def show_elapsed(what: str) -> None:
    """Show the time that passes, until a bar or other output comes."""
    if sys.stderr.isatty():
        clock = _Clock(what)
        clock.start()
        _clocks.append(clock)


def clear() -> None:
    """Take all progress off the screen for good; may be repeated."""
    _stop_clocks()
    while _open:
        _open.pop().close()


@contextlib.contextmanager
def aside() -> Iterator[None]:
    """Take the bars off the screen while a line is written."""
    _stop_clocks()
    with contextlib.ExitStack() as stack:
        if _open:
            stack.enter_context(tqdm.external_write_mode(sys.stderr))
        yield
