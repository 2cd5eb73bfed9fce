# SPDX-License-Identifier: Apache-2.0
"""P4: a hint names what is new, and one of those that hint is asked."""

import pytest

from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.peer_server import BODY_MAXIMA
from glance_geo.replication.sync import notifications

A, B = 'paris.0123456789ab', 'nantes.0123456789ab'


@pytest.mark.parametrize(
    'theirs, expected',
    [
        ([{A: 3}], {A: 5, B: 2}),
        ([{A: 5, B: 2}], {}),
        ([{A: 9, B: 9}], {}),
        ([{A: 3}, {B: 2}], {A: 5}),
        ([None, {A: 5}], {B: 2}),
        ([None, None], None),
    ],
)
def test_p4_a_hint_names_what_the_other_site_lacks(theirs, expected):
    assert notifications.news({A: 5, B: 2}, *theirs) == expected


def test_p4_where_there_is_much_news_a_hint_only_says_so():
    mine = {f'paris.{number:012x}': 1 for number in range(100)}
    assert notifications.news(mine, {}) is None


def test_p4_a_hint_with_long_names_is_short():
    mine = {f'{"x" * 255}.{number:012x}': 1 for number in range(3)}
    found = notifications.news(mine, {})
    assert len(framing.pack({'news': found})) <= BODY_MAXIMA['/v1/hint']
    assert (
        notifications.news({**mine, A: 1, f'{"y" * 255}.{0:012x}': 1}, {})
        is None
    )


def test_p4_an_engine_without_numbers_only_says_that_there_is_something():
    assert notifications.news({'changed': 1_700_000_000_000}, {A: 1}) is None


@pytest.fixture
def now(monkeypatch):
    """Set the clock."""
    time = [100.0]
    monkeypatch.setattr(notifications.time, 'monotonic', lambda: time[0])
    return time


def test_p4_one_peer_is_asked_for_news_and_others_if_it_takes_long(now):
    asked = notifications.PendingPulls()
    assert asked.pause({A: 5}) == 0
    now[0] += 0.25
    assert asked.pause({A: 5}) == 0.75
    assert asked.pause({A: 4}) == 0.75
    assert asked.pause({A: 6}) == 0, 'that is newer'
    assert asked.pause({A: 6, B: 1}) == 0, 'a part of it is asked of nobody'
    now[0] += 2
    assert asked.pause({A: 6}) == 0
