# SPDX-License-Identifier: Apache-2.0
"""Assign some variants of a test to the long suite."""

from collections.abc import Collection, Iterable
from typing import Any

import pytest


def variants(values: Iterable[Any], fast_values: Collection[Any]) -> list[Any]:
    """Return a test's parameters; all but ``fast_values`` are marked long."""
    return [
        value
        if value in fast_values
        else pytest.param(
            *(value if isinstance(value, tuple) else [value]),
            marks=pytest.mark.long,
        )
        for value in values
    ]
