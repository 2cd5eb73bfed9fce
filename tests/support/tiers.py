# SPDX-License-Identifier: Apache-2.0
"""Assign some variants of a test to the long suite."""

from collections.abc import Collection, Iterable
from typing import Any

import pytest


def variants(values: Iterable[Any], each_time: Collection[Any]) -> list[Any]:
    """Return a test's parameters; all but ``each_time`` are marked long."""
    return [
        value
        if value in each_time
        else pytest.param(
            *(value if isinstance(value, tuple) else [value]),
            marks=pytest.mark.long,
        )
        for value in values
    ]
