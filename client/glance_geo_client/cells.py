# SPDX-License-Identifier: Apache-2.0
"""Table cells with a formatted value for people and a raw one for scripts."""

from collections.abc import Callable, Mapping
from typing import Any

from cliff import columns

# ANSI colour of a failure.
_RED = 31
# ANSI colour of a healthy state.
_GREEN = 32
# ANSI colour of a transient or doubtful state.
_YELLOW = 33
_COLOURS = {
    **dict.fromkeys(('alive', 'complete', 'shard'), _GREEN),
    **dict.fromkeys(
        ('suspect', 'leaving', 'pulling', 'waiting', 'paused'), _YELLOW
    ),
    **dict.fromkeys(('down', 'failed', 'does not fit'), _RED),
}


def printable(text: str) -> str:
    """Replace control characters, except newlines, in untrusted text by
    "?".
    """
    return ''.join(c if c.isprintable() or c == '\n' else '?' for c in text)


def format_value(value: Any) -> str:
    """Format a value for display, joining lists and mappings with commas."""
    if isinstance(value, Mapping):
        return ', '.join(
            f'{key}={format_value(item)}' for key, item in value.items()
        )
    if isinstance(value, list | tuple):
        return ', '.join(map(format_value, value))
    return '' if value is None else str(value)


def size(count: float) -> str:
    """Format a number of bytes, for example as "1.5 GiB"."""
    for unit in ('B', 'KiB', 'MiB', 'GiB'):
        if count < 1024:
            return f'{count:.{int(unit != "B")}f} {unit}'
        count /= 1024
    return f'{count:.1f} TiB'


def rate(count: float) -> str:
    """Format a rate in bytes per second, for example as "1.5 MiB/s"."""
    return f'{size(count)}/s'


def duration(seconds: float) -> str:
    """Format seconds as hours, minutes and seconds, for example "1:02:03"."""
    minutes, seconds = divmod(round(seconds), 60)
    return f'{minutes // 60}:{minutes % 60:02}:{seconds:02}'


def bar(percent: float) -> str:
    """Format a percentage (0 to 100) as a text progress bar."""
    return f'[{"#" * int(percent // 10):<10}] {int(percent):3}%'


def raw_value(value: Any) -> Any:
    """Return the raw value of a table cell; other values are unchanged."""
    if isinstance(value, columns.FormattableColumn):
        return value.machine_readable()
    return value


class Cell(columns.FormattableColumn):
    """A table cell that holds a raw value and formats it for display.

    :param formatter: converts the value to text
    :param coloured: colour the text if the value is a site or replica state
    """

    def __init__(
        self,
        value: Any,
        formatter: Callable[[Any], str] = format_value,
        coloured: bool = False,
    ):
        super().__init__(value)
        self._formatter = formatter
        self._colour = _COLOURS.get(value) if coloured else None

    def human_readable(self) -> str:
        if self._value is None:
            return ''
        text = printable(self._formatter(self._value))
        return f'\x1b[{self._colour}m{text}\x1b[0m' if self._colour else text

    def __lt__(self, other: Any) -> bool:
        value, other_value = self._value, raw_value(other)
        return (value is None, value) < (other_value is None, other_value)
