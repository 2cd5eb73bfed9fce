# SPDX-License-Identifier: Apache-2.0
"""Expiry times of Glance tasks.

The times depend only on a task's fields, so every site computes the same
result, also for old states of the task.
"""

from glance_geo.core.records.record import UNTIL, Record
from glance_geo.core.records.resolution import resolved_values

TASK_DAYS = 365
"""Days after which an unfinished task is considered abandoned and expires.
Glance itself expires finished tasks after 48 hours.
"""
_DAY_US = 86_400_000_000


def _latest_expiry(record: Record) -> int | None:
    created = resolved_values(record).get('created_at')
    return None if created is None else created + TASK_DAYS * _DAY_US


def expiry(record: Record) -> int | None:
    """Return the time at which a task record expires, in microseconds since
    1970.

    :returns: None if the record never expires or is not a readable task
    """
    if record.kind != 'task' or record.sealed or record.is_marker:
        return None
    at = resolved_values(record).get('expires_at')
    return _latest_expiry(record) if at is None else at


def final_expiry(record: Record) -> int | None:
    """Return the time after which a deleted Glance task cannot reappear.

    By then every version of the task has expired, including versions that an
    old backup could restore, so its deletion need not be remembered any
    longer.

    :returns: microseconds since 1970, or None if the time is unknown
    """
    if record.is_marker:
        return record.extra.get(UNTIL)
    times = (_latest_expiry(record), expiry(record))
    return None if None in times else max(times)  # type: ignore[type-var]
