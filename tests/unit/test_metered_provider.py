# SPDX-License-Identifier: Apache-2.0
"""Fetching chunks under the rate limit of a link."""

import contextlib

import pytest
from glance_geo.core.transfer.requests import PositionedNames

from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.replication.transfer.throttle import Traffic


def traffic_at_rennes(runtime, rate):
    return Traffic(
        runtime.clock,
        'rennes',
        None,
        None,
        RateSchedule(),
        {'paris': RateSchedule(rate)},
    )


def limit(runtime, provider, rate=None):
    """Wrap a provider at paris, as an agent at rennes does."""
    return traffic_at_rennes(runtime, rate).limited(provider, 'paris')


def test_empty_frames_are_yielded_before_the_redirects(runtime):
    """Otherwise a redirected chunk would be counted as missing."""
    happened = []

    class Provider:
        label = 'site paris'

        @contextlib.contextmanager
        def chunks(self, image, manifest, names, priority=None):
            yield iter([b'', b'one', b'', b''])
            happened.append('told')

    limited = limit(runtime, Provider())
    names = PositionedNames([bytes(32)] * 4, {0: 15}, 2, (), True, 0, None)
    with limited.chunks('image', b'manifest', names) as frames:
        for frame in frames:
            happened.append(frame)
    assert happened == [b'', b'one', b'', b'', 'told']


@pytest.mark.parametrize('rate, times', [(100_000, 1), (100_000_000, 0)])
def test_p5_requester_is_notified_of_local_throttling(runtime, rate, times):
    """Otherwise the provider would seem slow and the request would be
    repeated.
    """

    class Provider:
        label = 'site paris'

        def chunks(self, image, manifest, names, priority=None):
            return contextlib.nullcontext(iter([b'one']))

    notifications = []
    names = PositionedNames(
        *([bytes(32)] * 8, {0: 255}, 8, (), True, 0, None),
        on_throttled=lambda: notifications.append(1),
    )
    limited = limit(runtime, Provider(), rate)
    with limited.chunks('image', b'manifest', names) as frames:
        assert list(frames) == [b'one']
    assert len(notifications) == times


@pytest.mark.parametrize('rate', [None, 2_000_000])
def test_the_provider_learns_the_limit_for_its_encoding(runtime, rate):
    limits = []

    class Provider:
        label = 'site paris'

        def chunks(self, image, manifest, names, priority=None):
            limits.append(names.policy.limit)
            return contextlib.nullcontext(iter([b'one']))

    names = PositionedNames([bytes(32)], {0: 1}, 1, (), True, 0, None)
    limited = limit(runtime, Provider(), rate)
    with limited.chunks('image', b'manifest', names) as frames:
        list(frames)
    assert limits == [rate]


@pytest.mark.parametrize('rate', [None, 2_000_000])
def test_p9_received_bytes_are_counted_before_the_response_ends(runtime, rate):
    """Otherwise monitoring would show no traffic during a long response."""

    class Provider:
        label = 'site paris'

        def chunks(self, image, manifest, names, priority=None):
            return contextlib.nullcontext(iter([b'one', b'three']))

    def received():
        return traffic.state().received.total_bytes('paris')

    traffic = traffic_at_rennes(runtime, rate)
    limited = traffic.limited(Provider(), 'paris')
    with limited.chunks('image', b'manifest', [bytes(32)] * 2) as frames:
        assert [received() for _ in frames] == [3, 8]
    assert received() == 8
