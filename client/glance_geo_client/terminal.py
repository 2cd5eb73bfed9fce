# SPDX-License-Identifier: Apache-2.0
"""Error messages and progress indicators on standard error."""

import contextlib
import os
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TextIO

from tqdm import tqdm

from glance_geo_client import cells, errors

PROGRESS_DELAY = 2.0
"""Seconds before a running command shows a progress indicator."""
_TICK = 0.5
_MAX_NAMES = 10


def can_draw(stream: TextIO) -> bool:
    """Return True if a stream is a terminal that supports escape sequences."""
    return stream.isatty() and os.environ.get('TERM', 'dumb') != 'dumb'


def can_colour(stream: TextIO) -> bool:
    """Return True if a stream supports colours and ``NO_COLOR`` is not set."""
    return can_draw(stream) and not os.environ.get('NO_COLOR')


def join_names(names: Sequence[str]) -> str:
    """Join names with commas, abbreviating to "and N more" after ten names."""
    more = len(names) - _MAX_NAMES
    return ', '.join(names[:_MAX_NAMES]) + (f' and {more} more' * (more > 0))


def print_message(text: str) -> None:
    """Write a line to standard error, replacing control characters."""
    print(cells.printable(text), file=sys.stderr, flush=True)


def bar(label: str, total: int | None) -> Any:
    """Create a tqdm progress bar that shows bytes, rate and remaining time.

    :param total: expected number of bytes, or None if unknown
    """
    return tqdm(
        desc=label,
        total=total,
        unit='B',
        unit_scale=True,
        unit_divisor=1024,
        miniters=0,
        delay=PROGRESS_DELAY,
        leave=False,
        disable=None,
    )


@contextlib.contextmanager
def elapsed(label: str) -> Iterator[None]:
    """Show a label and the elapsed time on the terminal while the block
    runs.
    """
    finished = threading.Event()

    def tick() -> None:
        with tqdm(
            desc=label,
            bar_format='{desc}: {elapsed}',
            delay=PROGRESS_DELAY,
            leave=False,
            disable=None,
        ) as line:
            while not finished.wait(_TICK):
                line.update()

    clock = threading.Thread(target=tick, daemon=True)
    clock.start()
    try:
        yield
    finally:
        finished.set()
        clock.join()


def exit_code(run: Callable[[], int], debug: bool) -> int:
    """Call ``run`` and return its exit status, handling errors and Ctrl-C.

    A ``ClientError`` or an interrupt is printed as one line on standard error.

    :param debug: re-raise a ``ClientError``, so that its traceback is shown
    """
    try:
        return int(run())
    except errors.ClientError as error:
        if debug:
            raise
        advice = ': try again later, or at another site with --os-scope'
        print_message(
            f'{error}{advice * isinstance(error, errors.Unavailable)}'
        )
        return int(error.code)
    except KeyboardInterrupt:
        # On a terminal, erase the echoed "^C" and any progress bar that was
        # interrupted before it recorded its length.
        sys.stderr.write('\r\x1b[K' * sys.stderr.isatty())
        print_message(
            'Interrupted; changes that the sites have already accepted '
            'remain in effect.'
        )
        return int(errors.Exit.INTERRUPTED)
