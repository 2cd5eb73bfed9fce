# SPDX-License-Identifier: Apache-2.0
"""What people are told beside a command's result: errors and progress."""

import contextlib
import os
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TextIO

from tqdm import tqdm

from glance_geo_client import cells, errors

PATIENCE = 2.0
"""Seconds after which a command shows that it is at work."""
_TICK = 0.5
_NAMED = 10


def can_draw(stream: TextIO) -> bool:
    """Say whether a stream is a terminal that takes escape sequences."""
    return stream.isatty() and os.environ.get('TERM', 'dumb') != 'dumb'


def can_colour(stream: TextIO) -> bool:
    """Say whether colours may be written to a stream."""
    return can_draw(stream) and not os.environ.get('NO_COLOR')


def named(names: Sequence[str]) -> str:
    """Return the first of some names, for a sentence."""
    more = len(names) - _NAMED
    return ', '.join(names[:_NAMED]) + (f' and {more} more' * (more > 0))


def say(text: str) -> None:
    """Write a line to standard error."""
    print(cells.printable(text), file=sys.stderr, flush=True)


def bar(what: str, total: int | None) -> Any:
    """Return a progress bar of bytes, with rate and time left."""
    return tqdm(
        desc=what,
        total=total,
        unit='B',
        unit_scale=True,
        unit_divisor=1024,
        miniters=0,
        delay=PATIENCE,
        leave=False,
        disable=None,
    )


@contextlib.contextmanager
def elapsed(what: str) -> Iterator[None]:
    """Show the time that passes, during work that can't be counted."""
    over = threading.Event()

    def tick() -> None:
        with tqdm(
            desc=what,
            bar_format='{desc}: {elapsed}',
            delay=PATIENCE,
            leave=False,
            disable=None,
        ) as line:
            while not over.wait(_TICK):
                line.update()

    clock = threading.Thread(target=tick, daemon=True)
    clock.start()
    try:
        yield
    finally:
        over.set()
        clock.join()


def exit_code(run: Callable[[], int], debug: bool) -> int:
    """Run a command; turn our errors and Ctrl-C into one line and a code.

    :param debug: raise errors instead, so that their tracebacks are shown
    """
    try:
        return int(run())
    except errors.ClientError as error:
        if debug:
            raise
        advice = ': try again later, or at another site with --os-scope'
        say(f'{error}{advice * isinstance(error, errors.Unavailable)}')
        return int(error.code)
    except KeyboardInterrupt:
        # On a terminal the line takes the place of the "^C" that is echoed,
        # and of a bar that was interrupted before it noted its length.
        sys.stderr.write('\r\x1b[K' * sys.stderr.isatty())
        say('Interrupted; what the sites have accepted stays in effect.')
        return int(errors.Exit.INTERRUPTED)
