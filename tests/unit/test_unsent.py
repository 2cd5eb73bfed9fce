# SPDX-License-Identifier: Apache-2.0
"""What the kernel takes ahead of what it can send."""

import socket

import pytest

from glance_geo.replication.rpc.send_buffer import SendBufferTuner

STEP = 16 * 1024


@pytest.fixture
def connected():
    with socket.socket() as made:
        yield made


def send(unsent, now, rate, seconds):
    """Send at some bytes a second; return what the kernel takes then."""
    until = now[0] + seconds
    unsent.begin()
    while now[0] < until:
        now[0] += STEP / rate
        unsent.record_sent(STEP)
    return unsent.bytes


def test_a_fast_connection_has_something_to_send_and_a_slow_one_no_queue(
    connected,
):
    now = [0.0]
    unsent = SendBufferTuner(connected, lambda: now[0])

    def allowed():
        return connected.getsockopt(
            socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT
        )

    least = unsent.bytes
    assert allowed() == least
    fast = send(unsent, now, 3_000_000, 1)
    assert fast == allowed() > 10 * least
    now[0] += 100  # nobody asked for anything
    assert send(unsent, now, 3_000_000, 0.1) == fast
    # Within a few seconds, it is less than the grace lets pass.
    assert send(unsent, now, 10_000, 5) == allowed() == least


def test_it_is_bounded(connected):
    now = [0.0]
    unsent = SendBufferTuner(connected, lambda: now[0])
    assert send(unsent, now, 1e9, 1) <= 1 << 20
