# SPDX-License-Identifier: Apache-2.0
"""Chunks that come within a link's budget."""

import contextlib

import pytest

from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.core.transfer.requests import PositionedNames
from glance_geo.replication.transfer.limited_provider import LimitedProvider
from glance_geo.replication.transfer.pauses import Pauses
from glance_geo.replication.transfer.rate_limiter import RateLimiter


def test_all_that_does_not_come_is_said_before_it_is_told_who_has_it():
    """Or it would count as lacking where it was only referred to another."""
    happened = []

    class Provider:
        label = 'site paris'

        @contextlib.contextmanager
        def chunks(self, image, manifest, names, priority=None):
            yield iter([b'', b'one', b'', b''])
            happened.append('told')

    limited = LimitedProvider(Provider(), 'paris', RateLimiter(Pauses(None)))
    names = PositionedNames([bytes(32)] * 4, {0: 15}, 2, (), True, 0, None)
    with limited.chunks('image', b'manifest', names) as frames:
        for frame in frames:
            happened.append(frame)
    assert happened == [b'', b'one', b'', b'', 'told']


@pytest.mark.parametrize('rate, times', [(100_000, 1), (100_000_000, 0)])
def test_p5_who_asks_is_told_if_its_own_budget_holds_it_back(rate, times):
    """Or it would take the provider for slow, and ask for the same again."""

    class Provider:
        def chunks(self, image, manifest, names, priority=None):
            return contextlib.nullcontext(iter([b'one']))

    flow, told = RateLimiter(Pauses(None)), []
    flow.set_limits({'paris': RateSchedule(rate)})
    names = PositionedNames(
        *([bytes(32)] * 8, {0: 255}, 8, (), True, 0, None),
        on_throttled=lambda: told.append(1),
    )
    limited = LimitedProvider(Provider(), 'paris', flow)
    with limited.chunks('image', b'manifest', names) as frames:
        assert list(frames) == [b'one']
    assert len(told) == times
