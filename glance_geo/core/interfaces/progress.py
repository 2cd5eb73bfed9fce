# SPDX-License-Identifier: Apache-2.0
"""Progress reports of long work."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol, TypeVar

Each = TypeVar('Each')


class ProgressReporter(Protocol):
    """A function that shows the progress of some work."""

    def __call__(self, what: str, done: int, total: int | None) -> object:
        """Show how much is done; called often, returns at once.

        :param what: is worked through, such as "packs"
        :param total: None while it is not known; ``done`` in the end
        """


def silent(what: str, done: int, total: int | None) -> None:
    """Show nothing."""


def counted(
    each: Iterable[Each],
    what: str,
    total: int | None,
    progress: ProgressReporter,
) -> Iterator[Each]:
    """Yield the items of some work, and show its progress."""
    done = 0
    for one in each:
        yield one
        done += 1
        progress(what, done, None if total is None else max(total, done))
    progress(what, done, done)


def stepping(
    what: str, total: int | None, progress: ProgressReporter
) -> Callable[[], None]:
    """Return a function to be called after each step."""
    done = 0

    def step() -> None:
        nonlocal done
        done += 1
        progress(what, done, None if total is None else max(total, done))

    return step
