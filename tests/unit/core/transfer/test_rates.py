# SPDX-License-Identifier: Apache-2.0
"""Parsing of bandwidth limits."""

import pytest

from glance_geo.core.transfer import rates


def test_windows_may_span_midnight_and_the_first_match_wins():
    schedule = rates.parse(
        [
            '20M',
            '22:00-06:00 100M',
            '05:00-07:30 1.5k',
            '12:00-24:00 unlimited',
        ]
    )
    assert schedule.at(0) == schedule.at(22 * 60) == schedule.at(359) == 100e6
    assert schedule.at(360) == schedule.at(449) == 1500
    assert schedule.at(450) == schedule.at(719) == 20e6
    assert schedule.at(720) is schedule.at(21 * 60 + 59) is None


def test_no_entry_means_no_limit():
    assert rates.parse([]).at(0) is None
    assert rates.parse(['1:00-2:00 1K']).at(180) is None


def test_each_site_has_its_own_limit():
    schedule = rates.parse_by_site(
        ['paris 2M', 'rennes 1M', 'paris 1:00-2:00 9M']
    )
    assert schedule['paris'].at(60) == 9e6
    assert schedule['paris'].at(0) == 2e6
    assert schedule['rennes'].at(60) == 1e6


@pytest.mark.parametrize(
    'entries, expected_text',
    [
        (['fast'], "'fast' is not a valid bandwidth limit"),
        ([''], 'is not a valid bandwidth limit'),
        (['0'], 'transfer pause'),
        (['10M', '20M'], 'several bandwidth limits'),
        (['25:00-26:00 10M'], 'not a valid time range'),
        (['noon 10M'], 'not a valid time range'),
        (['24:00-06:00 10M'], 'not a valid time range'),
        (['06:00-06:00 10M'], 'is empty or ends after 24:00'),
        (['06:00-24:30 10M'], 'is empty or ends after 24:00'),
    ],
)
def test_invalid_limit_is_rejected(entries, expected_text):
    with pytest.raises(ValueError, match=expected_text):
        rates.parse(entries)
    with pytest.raises(ValueError, match='paris: .*' + expected_text):
        rates.parse_by_site([f'paris {entry}' for entry in entries])
