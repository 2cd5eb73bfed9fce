# SPDX-License-Identifier: Apache-2.0
"""Compatibility with eventlet, which the built-in server of Glance 30 to 32
uses.

Under eventlet, all threads are green threads: they share one kernel thread,
and switch only when one of them waits in Python. A call that blocks in the
kernel stops all of them, including any thread that it is waiting for. Without
eventlet, the functions in this module have no special effect.
"""

import os
import select
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

_T = TypeVar('_T')
_BATCH_SIZE = 100


def _patcher() -> Any:
    """Return eventlet's patcher module if it has monkey-patched threads, or
    None.
    """
    patcher = sys.modules.get('eventlet.patcher')
    return patcher if patcher and patcher.is_monkey_patched('thread') else None


def yield_control() -> None:
    """Let other eventlet green threads run. Call this during long computations
    that never block.
    """
    if _patcher():
        time.sleep(0)


def cooperative(items: Iterable[_T]) -> Iterator[_T]:
    """Yield the items of an iterable, and let other eventlet green threads run
    after every 100 items.
    """
    for count, item in enumerate(items, 1):
        yield item
        if not count % _BATCH_SIZE:
            yield_control()


def run_blocking(call: Callable[..., _T], *arguments: Any) -> _T:
    """Run a blocking system call without stalling other eventlet green
    threads.

    Under eventlet, the call runs in a new kernel thread. ``eventlet.tpool`` is
    not used, because its threads are missing in workers that are forked after
    its first use, and they delay the exit of the process.

    :param call: the function to call; it must not log or acquire a Python lock
    :returns: the result of ``call``; its exceptions are raised again
    """
    patcher = _patcher()
    if patcher is None:
        return call(*arguments)
    returned: list[_T] = []
    raised: list[Exception] = []
    read_end, write_end = os.pipe()
    system = patcher.original('os')

    def run() -> None:
        try:
            returned.append(call(*arguments))
        except Exception as error:
            raised.append(error)
        try:
            # Write a byte, because a close is not noticed while a forked child
            # also has the pipe open.
            system.write(write_end, b'.')
        except BrokenPipeError:
            pass  # The waiting thread was killed.
        finally:
            system.close(write_end)

    try:
        patcher.original('_thread').start_new_thread(run, ())
        select.select([read_end], [], [])
    finally:
        os.close(read_end)
    if raised:
        raise raised[0]
    return returned[0]
