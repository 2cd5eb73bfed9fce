# SPDX-License-Identifier: Apache-2.0
"""Byte rates by the time of day, as operators write them."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

_UNITS = {'': 1, 'K': 10**3, 'M': 10**6, 'G': 10**9}
_RATE = re.compile(r'(\d+(?:\.\d+)?)([KMG]?)', re.IGNORECASE)
_WINDOW = re.compile(r'([01]?\d|2[0-3]):([0-5]\d)-([01]?\d|2[0-4]):([0-5]\d)')
_DAY = 24 * 60
_UNLIMITED = 'unlimited'

LEAST = 1000
"""Bytes a second: with less, a chunk would take minutes."""


class RateWindow(NamedTuple):
    """A rate that counts at some time of each day.

    :ivar start: minutes after midnight; ``end``: of the first minute that is
        not in it any more, before ``start`` if midnight is
    :ivar rate: bytes a second; None: any number
    """

    start: int
    end: int
    rate: float | None

    def has(self, minute: int) -> bool:
        """Say whether a minute of the day is in it."""
        if self.start < self.end:
            return self.start <= minute < self.end
        return minute >= self.start or minute < self.end


class RateSchedule(NamedTuple):
    """How many bytes a second may move.

    :ivar usual: when no window says otherwise; None: any number
    """

    usual: float | None = None
    windows: Sequence[RateWindow] = ()

    def at(self, minute: int) -> float | None:
        """Return the rate at a minute of the day; the first window counts."""
        for window in self.windows:
            if window.has(minute):
                return window.rate
        return self.usual


def _rate(text: str) -> float | None:
    if text == _UNLIMITED:
        return None
    found = _RATE.fullmatch(text)
    if found is None:
        raise ValueError(
            f'{text!r} is no rate such as 500K, 12.5M or {_UNLIMITED}'
        )
    rate = float(found[1]) * _UNITS[found[2].upper()]
    if rate < LEAST:
        raise ValueError(
            f'{text!r} is less than {LEAST} bytes a second: "glance-geo '
            f'transfer pause" stops transfers'
        )
    return rate


def parse(entries: Iterable[str]) -> RateSchedule:
    """Return the rates that some entries say, such as ``20M`` and
    ``22:00-06:00 100M``.

    :raises ValueError: one is neither, or several have no window
    """
    usual: list[float | None] = []
    windows = []
    for entry in entries:
        *window, rate = entry.split() or ['']
        if not window:
            usual.append(_rate(rate))
            continue
        found = _WINDOW.fullmatch(' '.join(window))
        if found is None:
            raise ValueError(
                f'{" ".join(window)!r} is no time of day such as 22:00-06:00'
            )
        start, end = (
            int(found[at]) * 60 + int(found[at + 1]) for at in (1, 3)
        )
        if end > _DAY or start == end:
            raise ValueError(f'{found[0]!r} is no part of a day')
        windows.append(RateWindow(start, end, _rate(rate)))
    if len(usual) > 1:
        raise ValueError('several rates count all day')
    return RateSchedule(usual[0] if usual else None, windows)


def parse_by_site(entries: Iterable[str]) -> Mapping[str, RateSchedule]:
    """Return site -> rates of entries that begin with the name of one, such as
    ``paris 2M``.

    :raises ValueError: as ``parse``, naming the site
    """
    its: dict[str, list[str]] = {}
    for entry in entries:
        site, _, rest = entry.strip().partition(' ')
        its.setdefault(site, []).append(rest)
    found = {}
    for site, said in its.items():
        try:
            found[site] = parse(said)
        except ValueError as error:
            raise ValueError(f'{site}: {error}') from error
    return found
