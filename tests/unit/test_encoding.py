# SPDX-License-Identifier: Apache-2.0
"""The choice of the encoding for a chunk request."""

import pytest

from glance_geo.core.transfer.encoding import (
    Encoding,
    EncodingMode,
    LinkPolicy,
    choose_encoding,
)
from glance_geo.core.transfer.priority import Priority

GIGABIT = 125e6


@pytest.mark.parametrize(
    'rate, limit, priority, expected',
    [
        (None, None, Priority.READ, Encoding(3)),
        (GIGABIT, None, Priority.READ, Encoding(1, stored=True)),
        (GIGABIT, None, Priority.PLACEMENT, Encoding(1, stored=True)),
        (GIGABIT / 10, None, Priority.READ, Encoding(6, deltas=True)),
        # A low limit makes a fast link slow.
        (GIGABIT, 2e6, Priority.READ, Encoding(9, deltas=True)),
        (None, 2e6, Priority.READ, Encoding(9, deltas=True)),
        # Under a high limit, only readers prefer time to bytes.
        (GIGABIT, 50e6, Priority.BOOT, Encoding(1, stored=True)),
        (GIGABIT, 50e6, Priority.PREFETCH, Encoding(1, deltas=True)),
        (None, 50e6, Priority.READ, Encoding(1)),
    ],
)
def test_the_default_follows_the_link(rate, limit, priority, expected):
    assert choose_encoding(rate, LinkPolicy(limit=limit), priority) == expected


@pytest.mark.parametrize('rate', [None, 1e5, GIGABIT])
@pytest.mark.parametrize('priority', Priority)
def test_the_option_overrides_the_measurement(rate, priority):
    stored, smallest = (
        choose_encoding(rate, LinkPolicy(mode), priority)
        for mode in (EncodingMode.STORED, EncodingMode.SMALLEST)
    )
    assert stored.stored and not stored.deltas
    assert smallest.deltas and smallest.level >= 9 and not smallest.stored
