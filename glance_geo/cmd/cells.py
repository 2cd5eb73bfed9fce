# SPDX-License-Identifier: Apache-2.0
"""Formatting of table cells: ``24 MiB``, ``2 min ago`` and ``-``.

A ``Cell`` holds a raw value and the function that formats the value for a
table. All other output formats, such as JSON, receive the raw value.
"""

import datetime
import re
import textwrap
import time
from collections.abc import Callable, Mapping
from typing import Any

from cliff import columns

from glance_geo.cmd.console import printable
from glance_geo.core import units

EMPTY = '-'
"""The table text of a value that is unknown, empty or not applicable."""

_WRAP_WIDTH = 76

Formatter = Callable[[Any], str]
"""Returns the table text of a value that is not empty."""


def _is_empty(value: Any) -> bool:
    if isinstance(value, str | Mapping | list | tuple):
        return not value
    return value is None


def _flatten(value: Any) -> str:
    """Return a value as one line, without Python's brackets and quotes."""
    if _is_empty(value):
        return EMPTY
    if isinstance(value, bool):
        return 'yes' if value else 'no'
    if isinstance(value, Mapping):
        return ', '.join(
            f'{key}: {_flatten(item)}' for key, item in value.items()
        )
    if isinstance(value, list | tuple):
        return ', '.join(map(_flatten, value))
    return str(value)


def text(value: Any) -> str:
    """Format a value that has no unit.

    A boolean becomes ``yes`` or ``no``. Each item of a list or mapping starts
    a new line and is wrapped at 76 columns.
    """
    if isinstance(value, Mapping):
        items = [_flatten({key: item}) for key, item in value.items()]
    elif isinstance(value, list | tuple):
        items = [_flatten(item) for item in value]
    else:
        return _flatten(value)
    return '\n'.join(
        textwrap.fill(
            printable(item),
            _WRAP_WIDTH,
            subsequent_indent='  ',
            break_on_hyphens=False,
        )
        for item in items
    )


def size(nbytes: float, total: int | None = None) -> str:
    """Format bytes as ``24 MiB``, or with a total as ``1.5 of 24 MiB``."""
    return re.sub(r'\.0\b', '', units.size(int(nbytes), total))


def rate(bytes_per_second: float) -> str:
    """Format a transfer rate as ``2.5 MiB/s``."""
    return f'{size(bytes_per_second)}/s'


def percent(value: float) -> str:
    """Format a number from 0 to 100 as ``26.9%``."""
    return f'{value:g}%'


def milliseconds(value: float) -> str:
    """Format a number of milliseconds as ``12.5 ms``."""
    return f'{value:g} ms'


def duration(seconds: float) -> str:
    """Format seconds as ``45 s``, ``12 min``, ``3 h`` or ``5 d``."""
    return units.span(seconds)


def age(seconds: float) -> str:
    """Format the seconds since an event as ``2 min ago``."""
    return f'{duration(max(0, seconds))} ago'


def relative_time(timestamp: str) -> str:
    """Format an ISO 8601 time as ``2 min ago`` or ``in 3 h``."""
    seconds = (
        time.time() - datetime.datetime.fromisoformat(timestamp).timestamp()
    )
    return age(seconds) if seconds > -1 else f'in {duration(-seconds)}'


class Cell(columns.FormattableColumn):
    """A value in a command's result, with the function that formats it.

    :param value: the raw value, which formats other than the table receive
    :param formatter: returns the table text. It is not called for None or for
        an empty string, list or mapping, which a table shows as ``-``.
    """

    def __init__(self, value: Any, formatter: Formatter = text):
        super().__init__(value)
        self._formatter = formatter

    def human_readable(self) -> str:
        """Return the table text, with control characters replaced."""
        if _is_empty(self._value):
            return EMPTY
        return printable(self._formatter(self._value), multiline=True)

    def machine_readable(self) -> Any:
        """Return the raw value."""
        return self._value

    def __lt__(self, other: Any) -> bool:
        # Sorts by the raw value, with unknown values last.
        left, right = self._value, other.machine_readable()
        return (left is None, left) < (right is None, right)
