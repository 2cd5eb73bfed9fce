# SPDX-License-Identifier: Apache-2.0
"""Values in tables: words for people, the plain value for programs."""

from collections.abc import Callable, Mapping
from typing import Any

from cliff import columns

_RED, _GREEN, _YELLOW = 31, 32, 33
_COLOURS = {
    **dict.fromkeys(('alive', 'complete', 'shard'), _GREEN),
    **dict.fromkeys(('suspect', 'leaving', 'pulling', 'waiting'), _YELLOW),
    **dict.fromkeys(('down', 'failed', 'does not fit'), _RED),
}


def printable(text: str) -> str:
    """Return others' text without what would command a terminal."""
    return ''.join(c if c.isprintable() or c == '\n' else '?' for c in text)


def words(value: Any) -> str:
    """Return any value without brackets and quotes."""
    if isinstance(value, Mapping):
        return ', '.join(f'{key}={words(its)}' for key, its in value.items())
    if isinstance(value, list | tuple):
        return ', '.join(map(words, value))
    return '' if value is None else str(value)


def size(count: float) -> str:
    """Return a number of bytes such as "1.5 GiB"."""
    for unit in ('B', 'KiB', 'MiB', 'GiB'):
        if count < 1024:
            return f'{count:.{int(unit != "B")}f} {unit}'
        count /= 1024
    return f'{count:.1f} TiB'


def rate(count: float) -> str:
    """Return bytes per second such as "1.5 MiB/s"."""
    return f'{size(count)}/s'


def duration(seconds: float) -> str:
    """Return seconds such as "1:02:03"."""
    minutes, seconds = divmod(round(seconds), 60)
    return f'{minutes // 60}:{minutes % 60:02}:{seconds:02}'


def bar(percent: float) -> str:
    """Return a percentage with a bar."""
    return f'[{"#" * int(percent // 10):<10}] {int(percent):3}%'


def plain(value: Any) -> Any:
    """Return what programs get of a value in any command's table."""
    if isinstance(value, columns.FormattableColumn):
        return value.machine_readable()
    return value


class Cell(columns.FormattableColumn):
    """A value, and how people see it.

    :param coloured: the value is a state, and the table is for a terminal
    """

    def __init__(
        self,
        value: Any,
        shown: Callable[[Any], str] = words,
        coloured: bool = False,
    ):
        super().__init__(value)
        self._shown = shown
        self._colour = _COLOURS.get(value) if coloured else None

    def human_readable(self) -> str:
        if self._value is None:
            return ''
        text = printable(self._shown(self._value))
        return f'\x1b[{self._colour}m{text}\x1b[0m' if self._colour else text

    def __lt__(self, other: Any) -> bool:
        ours, its = self._value, plain(other)
        return (ours is None, ours) < (its is None, its)
