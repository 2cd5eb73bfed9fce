# SPDX-License-Identifier: Apache-2.0
"""Measures a peer's clock offset from the Date header of its responses.

Replication does not depend on the result. It is only reported to operators.
"""

from email import utils

HEADER = 'date'


def format_date(now: float) -> str:
    """Format a time as the value of an HTTP Date header.

    :param now: seconds since 1970
    """
    return utils.formatdate(now, usegmt=True)


def offset_seconds(date_header: str | None, now: float) -> int | None:
    """Return the number of seconds by which a peer's clock is ahead of the
    local one.

    :param date_header: HTTP Date header of the peer's response
    :param now: local time in seconds since 1970
    :returns: a negative number if the peer is behind; None if the header is
        absent or malformed
    """
    if date_header is None:
        return None
    try:
        return int(utils.parsedate_to_datetime(date_header).timestamp() - now)
    except (ValueError, OverflowError):
        return None
