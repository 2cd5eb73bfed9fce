# SPDX-License-Identifier: Apache-2.0
"""Lets time pass for a record store that has no agent."""


def observe(records, days):
    """Advance the count of observed time, as an agent would have done."""
    records.observed.advance(
        records.observed.read().count_us,
        round(days * 86_400e6),
        records.now_us(),
    )
