# SPDX-License-Identifier: Apache-2.0
"""The choice of the encoding for a chunk request."""

import pytest
from glance_geo.core.transfer.encoding import (
    Encoding,
    EncodingMode,
    LinkEstimate,
    LinkPolicy,
    choose_encoding,
    reference_seconds,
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
        (GIGABIT, 2e6, Priority.READ, Encoding(9, deltas=True, inflate=True)),
        (None, 2e6, Priority.READ, Encoding(9, deltas=True, inflate=True)),
        # Under a high limit, only readers prefer time to bytes.
        (GIGABIT, 50e6, Priority.BOOT, Encoding(1, stored=True)),
        (
            GIGABIT,
            50e6,
            Priority.PREFETCH,
            Encoding(1, deltas=True, inflate=True, awaits_deltas=True),
        ),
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


@pytest.mark.parametrize(
    'rate, cpu_speed, expected',
    [
        (5e6, 1.0, Encoding(6, deltas=True, inflate=True)),
        (5e6, 0.25, Encoding(6, deltas=True)),
        # The CPUs, and not the link, may be the cause of this rate.
        (11e6, 0.25, Encoding(6, deltas=True)),
    ],
)
def test_busy_nodes_use_a_cheaper_encoding(rate, cpu_speed, expected):
    assert (
        choose_encoding(rate, LinkPolicy(), Priority.READ, cpu_speed)
        == expected
    )


def test_a_false_cpu_measurement_is_bounded_and_expires():
    link = LinkEstimate()
    assert link.cpu_speed(100) == 1
    link.record_work(expected=1, actual=2, now=100)
    assert link.cpu_speed(100) == 0.5
    link.record_work(expected=1, actual=1e12, now=100)
    assert 0.25 <= link.cpu_speed(159) < 0.5
    assert link.cpu_speed(160) == 1


@pytest.mark.parametrize('level', [1, 3, 4, 6])
def test_p5_an_idle_server_keeps_using_deltas_at_100_mbit(level):
    """Such a receiver needs about 15 ms for each MB, whatever the level."""
    link = LinkEstimate()
    link.record_work(reference_seconds(level, 10**7, False, 0), 0.15, now=100)
    assert choose_encoding(
        GIGABIT / 10, LinkPolicy(), Priority.READ, link.cpu_speed(100)
    ) == Encoding(6, deltas=True)
