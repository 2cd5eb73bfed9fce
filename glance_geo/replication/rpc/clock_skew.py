# SPDX-License-Identifier: Apache-2.0
"""By how much another node's clock differs, as its answers tell: pure
functions. Nothing rests on it; an operator has to know."""

from email import utils

HEADER = 'date'


def text(now: float) -> str:
    """Return a time as answers tell it.

    :param now: in seconds since 1970
    """
    return utils.formatdate(now, usegmt=True)


def ahead(said: str | None, now: float) -> int | None:
    """Return by how many seconds a clock is ahead of this one; less than 0: it
    is behind; None: the header is absent or malformed.

    :param now: in seconds since 1970
    """
    if said is None:
        return None
    try:
        return int(utils.parsedate_to_datetime(said).timestamp() - now)
    except (ValueError, OverflowError):
        return None
