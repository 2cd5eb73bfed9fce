# SPDX-License-Identifier: Apache-2.0
"""Tells of retries and lost answers, for metrics.

The listener is one for the whole process, because SQLAlchemy makes our
connections from a URL alone.
"""

from collections.abc import Callable

from glance_geo.core.sql_events import SQLEvent

_listener: Callable[[SQLEvent], None] | None = None


def listen(listener: Callable[[SQLEvent], None]) -> None:
    """Have events told to a function that neither blocks nor fails. It
    replaces the one before."""
    global _listener
    _listener = listener


def tell(event: SQLEvent) -> None:
    """Tell the listener, if there is one."""
    if _listener is not None:
        _listener(event)
