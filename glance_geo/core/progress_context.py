# SPDX-License-Identifier: Apache-2.0
"""Passes progress reports from deeply nested calls to the code that started an
operation.

The callback is stored in a context variable, so the functions in between need
no parameter for it.
"""

import contextlib
import contextvars
from collections.abc import Callable, Collection, Iterator
from typing import TypeVar

Step = tuple[str, int, int]
"""A progress report: (kind of item, number done, total number)."""
_Item = TypeVar('_Item')
_watcher: contextvars.ContextVar[Callable[[Step], object]]
_watcher = contextvars.ContextVar('watcher', default=lambda step: None)


@contextlib.contextmanager
def watch(watcher: Callable[[Step], object]) -> Iterator[None]:
    """Send the progress reports of the current thread to ``watcher`` for the
    duration of the ``with`` block.
    """
    token = _watcher.set(watcher)
    try:
        yield
    finally:
        _watcher.reset(token)


def report(label: str, done: int, total: int) -> None:
    """Report that ``done`` of ``total`` items of a long operation are
    finished.

    The report goes to the progress callback that is registered for the current
    thread, and is discarded if there is none.

    :param label: the kind of item, such as "packs"
    """
    _watcher.get()((label, done, total))


def track(label: str, items: Collection[_Item]) -> Iterator[_Item]:
    """Yield the items of a collection, and report progress before each.

    The reports go to the progress callback that is registered for the current
    thread, if any.

    :param label: the kind of item, such as "packs"
    """
    for done, item in enumerate(items):
        report(label, done, len(items))
        yield item
