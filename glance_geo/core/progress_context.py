# SPDX-License-Identifier: Apache-2.0
"""How far long work has come, for whoever started it many calls above."""

import contextlib
import contextvars
from collections.abc import Callable, Collection, Iterator
from typing import TypeVar

Step = tuple[str, int, int]
"""What is counted, how many are done, and of how many."""
_Item = TypeVar('_Item')
_watcher: contextvars.ContextVar[Callable[[Step], object]]
_watcher = contextvars.ContextVar('watcher', default=lambda step: None)


@contextlib.contextmanager
def watched(watcher: Callable[[Step], object]) -> Iterator[None]:
    """Hear of the work that this thread does meanwhile."""
    token = _watcher.set(watcher)
    try:
        yield
    finally:
        _watcher.reset(token)


def tell(what: str, done: int, total: int) -> None:
    _watcher.get()((what, done, total))


def counted(what: str, items: Collection[_Item]) -> Iterator[_Item]:
    """Yield some items, and tell how many are done."""
    for done, item in enumerate(items):
        tell(what, done, len(items))
        yield item
