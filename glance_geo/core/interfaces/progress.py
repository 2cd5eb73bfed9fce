# SPDX-License-Identifier: Apache-2.0
"""Callbacks through which long operations report progress, for example to a
progress bar.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol, TypeVar

Item = TypeVar('Item')


class ProgressReporter(Protocol):
    """A callback that displays the progress of a long operation."""

    def __call__(self, label: str, done: int, total: int | None, /) -> object:
        """Report that ``done`` of ``total`` items are finished. This is called
        often and must not block.

        :param label: the kind of item that is being processed, such as "packs"
        :param total: None while the total is unknown; equal to ``done`` in the
            final call
        """


def ignore_progress(label: str, done: int, total: int | None) -> None:
    """Discard a progress report. This is the ``ProgressReporter`` that
    displays nothing.
    """


def with_progress(
    items: Iterable[Item],
    label: str,
    total: int | None,
    progress: ProgressReporter,
) -> Iterator[Item]:
    """Yield the items of an iterable, and report progress after each.

    :param label: the kind of item, such as "packs"
    :param total: expected number of items, or None if unknown
    """
    done = 0
    for item in items:
        yield item
        done += 1
        progress(label, done, None if total is None else max(total, done))
    progress(label, done, done)


def make_step_counter(
    label: str, total: int | None, progress: ProgressReporter
) -> Callable[[], None]:
    """Return a function that counts one finished step and reports the
    progress.

    :param label: the kind of item, such as "packs"
    :param total: expected number of steps, or None if unknown
    """
    done = 0

    def step() -> None:
        nonlocal done
        done += 1
        progress(label, done, None if total is None else max(total, done))

    return step
