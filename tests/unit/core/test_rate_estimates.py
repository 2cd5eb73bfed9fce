# SPDX-License-Identifier: Apache-2.0
"""Estimates of transfer rates."""

import pytest

from glance_geo.core.rates import RateMeter, SmoothedRate


def test_a_meter_averages_over_a_part_of_its_window():
    meter = RateMeter(5.0)
    for second, size in enumerate((100, 100, 100, 10, 10), 1):
        meter.add(size, second)
    assert meter.recent(5.5, 2.0) == 10
    assert meter.recent(5.5, 5.0) == 64
    assert meter.recent(11.0, 5.0) == 0


def test_the_first_request_sets_a_smoothed_rate():
    rate = SmoothedRate()
    assert rate.value == 0
    rate.add(100, 4.0)
    assert rate.value == 25


def test_a_short_request_barely_changes_a_smoothed_rate():
    rate = SmoothedRate()
    rate.add(100, 4.0)
    rate.add(10, 0.0)
    assert rate.value < 30


def test_a_smoothed_rate_follows_a_lasting_change():
    rate = SmoothedRate()
    rate.add(4000, 4.0)
    for _ in range(25):
        rate.add(100, 4.0)
    assert rate.value == pytest.approx(25, rel=0.01)
