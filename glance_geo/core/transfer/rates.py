# SPDX-License-Identifier: Apache-2.0
"""Parse and evaluate bandwidth limits that depend on the time of day."""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from glance_geo.core import site_names

_UNITS = {'': 1, 'K': 10**3, 'M': 10**6, 'G': 10**9}
_RATE = re.compile(r'(\d+(?:\.\d+)?)([KMG]?)', re.IGNORECASE)
_WINDOW = re.compile(r'([01]?\d|2[0-3]):([0-5]\d)-([01]?\d|2[0-4]):([0-5]\d)')
_DAY = 24 * 60
_UNLIMITED = 'unlimited'

MIN_RATE = 1000
"""The lowest limit in bytes per second. Below it, a chunk would take
minutes."""


class RateWindow(NamedTuple):
    """A bandwidth limit that applies during a time range of each day.

    :ivar start: first minute of the range, counted from midnight
    :ivar end: first minute after the range; less than ``start`` if the range
        spans midnight
    :ivar rate: bytes per second, or None for unlimited
    """

    start: int
    end: int
    rate: float | None

    def contains(self, minute: int) -> bool:
        """Return True if the time range includes ``minute``, counted from
        midnight.
        """
        if self.start < self.end:
            return self.start <= minute < self.end
        return minute >= self.start or minute < self.end


class RateSchedule(NamedTuple):
    """A bandwidth limit that can vary with the time of day.

    :ivar default: bytes per second outside all windows, or None for unlimited
    :ivar windows: time ranges that have their own limit
    """

    default: float | None = None
    windows: Sequence[RateWindow] = ()

    def at(self, minute: int) -> float | None:
        """Return the limit in bytes per second at a time of day; None if
        unlimited.

        If several time windows match, the first one applies.

        :param minute: minutes after midnight
        """
        for window in self.windows:
            if window.contains(minute):
                return window.rate
        return self.default


def _parse_rate(text: str) -> float | None:
    if text == _UNLIMITED:
        return None
    match = _RATE.fullmatch(text)
    if match is None:
        raise ValueError(
            f'{text!r} is not a valid bandwidth limit: use bytes per second, '
            f'such as 500K or 12.5M, or {_UNLIMITED}'
        )
    rate = float(match[1]) * _UNITS[match[2].upper()]
    if rate < MIN_RATE:
        raise ValueError(
            f'bandwidth limit {text!r} is below the minimum of {MIN_RATE} '
            'bytes per second: to stop transfers, run "glance-geo transfer '
            'pause"'
        )
    return rate


def parse(entries: Iterable[str]) -> RateSchedule:
    """Parse the entries of a bandwidth limit option.

    :param entries: each is a rate in bytes per second, optionally preceded by
        a time range, such as ``20M`` or ``22:00-06:00 100M``
    :raises ValueError: an entry is malformed, or several have no time range
    """
    defaults: list[float | None] = []
    windows = []
    for entry in entries:
        *window, rate = entry.split() or ['']
        if not window:
            defaults.append(_parse_rate(rate))
            continue
        match = _WINDOW.fullmatch(' '.join(window))
        if match is None:
            raise ValueError(
                f'{" ".join(window)!r} is not a valid time range for a '
                'bandwidth limit: use the form 22:00-06:00'
            )
        start, end = (
            int(match[group]) * 60 + int(match[group + 1]) for group in (1, 3)
        )
        if end > _DAY or start == end:
            raise ValueError(
                f'time range {match[0]!r} of a bandwidth limit is empty or '
                'ends after 24:00'
            )
        windows.append(RateWindow(start, end, _parse_rate(rate)))
    if len(defaults) > 1:
        raise ValueError(
            'several bandwidth limits have no time range: keep only one of '
            'them'
        )
    return RateSchedule(defaults[0] if defaults else None, windows)


def parse_by_site(entries: Iterable[str]) -> Mapping[str, RateSchedule]:
    """Parse per-site bandwidth limits, and return a schedule for each site
    name.

    :param entries: each is a site name, an optional time range and a rate in
        bytes per second, such as ``paris 2M`` or ``paris 22:00-06:00 10M``
    :raises ValueError: an entry is invalid; the message names the site
    """
    entries_by_site: dict[str, list[str]] = {}
    for entry in entries:
        site, _, rest = entry.strip().partition(' ')
        entries_by_site.setdefault(site_names.parse(site), []).append(rest)
    schedules = {}
    for site, site_entries in entries_by_site.items():
        try:
            schedules[site] = parse(site_entries)
        except ValueError as error:
            raise ValueError(f'{site}: {error}') from error
    return schedules
