# SPDX-License-Identifier: Apache-2.0
"""Formats sizes, durations and times for people."""

from datetime import UTC, datetime

_UNITS = ('bytes', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB')
_SPANS = ((86_400, 'd'), (3600, 'h'), (60, 'min'), (1, 's'))


def size(count: int, of: int | None = None) -> str:
    """Format a byte count with a binary unit, such as ``33.0 MiB``.

    :param of: a total in bytes; if given, the result has the form ``33.0 of
        40.0 MiB``
    """
    power = min(
        max((max(count, of or 0).bit_length() - 1) // 10, 0), len(_UNITS) - 1
    )

    def text(value: int) -> str:
        return f'{value / 1024**power:.1f}' if power else str(value)

    both = text(count) if of is None else f'{text(count)} of {text(of)}'
    return f'{both} {_UNITS[power]}'


def span(seconds: float) -> str:
    """Format a duration with one unit, such as ``45 s``, ``12 min``, ``3 h``
    or ``5 d``.
    """
    for length, unit in _SPANS:
        # Fractions are dropped, so use a unit only from 2 upwards: "90 min"
        # rather than "1 h".
        if seconds >= 2 * length or length == 1:
            return f'{int(seconds / length)} {unit}'
    raise AssertionError


def moment(microseconds: int) -> str:
    """Format microseconds since the Unix epoch as an ISO 8601 time in UTC, to
    the second.
    """
    return datetime.fromtimestamp(microseconds // 1_000_000, UTC).strftime(
        '%Y-%m-%dT%H:%M:%SZ'
    )
