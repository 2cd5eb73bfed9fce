# SPDX-License-Identifier: Apache-2.0
"""Living with eventlet, on which the own server of Glance 30 to 32 runs.

All threads of such a process are green: they share one of the kernel's, and
take turns only where one waits in Python. A call that waits in the kernel
stops all of them, also the one that it waits for. Under every other server
the functions here do nothing of their own.
"""

import os
import select
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

_T = TypeVar('_T')
_AT_A_STRETCH = 100


def _patcher() -> Any:
    """Return eventlet's patcher if it has made threads green, else None."""
    patcher = sys.modules.get('eventlet.patcher')
    return patcher if patcher and patcher.is_monkey_patched('thread') else None


def hide_trio() -> None:
    """Let trio seem to be missing where it can't work; may be repeated.

    httpcore imports it where it is installed, and does without otherwise.
    Importing it fails on green sockets, in a way that httpcore doesn't expect.
    """
    if _patcher():
        sys.modules.setdefault('trio', None)  # type: ignore[arg-type]


def give_way() -> None:
    """Let other green threads run; for work that is long and never waits."""
    if _patcher():
        time.sleep(0)


def giving_way(items: Iterable[_T]) -> Iterator[_T]:
    """Yield some items, and give way after each hundred."""
    for seen, item in enumerate(items, 1):
        yield item
        if not seen % _AT_A_STRETCH:
            give_way()


def blocking(call: Callable[..., _T], *arguments: Any) -> _T:
    """Make a system call that may wait for long, while green threads go on.

    Not by ``eventlet.tpool``: its threads are missing in workers that are
    forked after its first use, and hold up the end of a process.

    :param call: it must not log, nor take a lock of Python's
    :returns: what it returns; raises what it raises
    """
    patcher = _patcher()
    if patcher is None:
        return call(*arguments)
    returned: list[_T] = []
    raised: list[Exception] = []
    ended, ending = os.pipe()
    system = patcher.original('os')

    def run() -> None:
        try:
            returned.append(call(*arguments))
        except Exception as error:
            raised.append(error)
        try:
            # Closing alone says nothing while a fork has the pipe too.
            system.write(ending, b'.')
        except BrokenPipeError:
            pass  # Who waited was killed.
        finally:
            system.close(ending)

    try:
        patcher.original('_thread').start_new_thread(run, ())
        select.select([ended], [], [])
    finally:
        os.close(ended)
    if raised:
        raise raised[0]
    return returned[0]
