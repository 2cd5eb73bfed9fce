# SPDX-License-Identifier: Apache-2.0
"""Tuning of the amount of unsent data that the kernel buffers."""

import socket

import pytest

from glance_geo.replication.rpc.connection import SendBufferTuner

STEP = 16 * 1024


@pytest.fixture
def connected():
    with socket.socket() as sock:
        yield sock


def send(tuner, now, rate, seconds):
    """Send at ``rate`` bytes per second and return the buffer size."""
    until = now[0] + seconds
    tuner.begin()
    while now[0] < until:
        now[0] += STEP / rate
        tuner.record_sent(STEP)
    return tuner.bytes


def test_buffer_size_follows_the_connection_speed(connected):
    now = [0.0]
    tuner = SendBufferTuner(connected, lambda: now[0])

    def allowed():
        return connected.getsockopt(
            socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT
        )

    minimum = tuner.bytes
    assert allowed() == minimum
    fast = send(tuner, now, 3_000_000, 1)
    assert fast == allowed() > 10 * minimum
    now[0] += 100  # the connection is idle
    assert send(tuner, now, 3_000_000, 0.1) == fast
    # Within seconds the buffer is small enough to drain in the grace period.
    assert send(tuner, now, 10_000, 5) == allowed() == minimum


def test_buffer_size_is_bounded(connected):
    now = [0.0]
    tuner = SendBufferTuner(connected, lambda: now[0])
    assert send(tuner, now, 1e9, 1) <= 1 << 20


def test_slices_grow_during_a_short_response_on_a_fast_link(connected):
    now = [0.0]
    tuner = SendBufferTuner(connected, lambda: now[0])
    send(tuner, now, 100e6, 0.03)
    assert tuner.slice_bytes == 32 * STEP
    send(tuner, now, 10_000, 5)
    assert tuner.slice_bytes == STEP


def test_filling_the_buffer_does_not_make_it_grow(connected):
    tuner = SendBufferTuner(connected, lambda: 0.0)
    minimum = tuner.bytes
    tuner.record_sent(minimum + tuner.slice_bytes)
    assert tuner.bytes == minimum


def test_bytes_that_reach_the_peer_count_as_acknowledged():
    with (
        socket.create_server(('127.0.0.1', 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
        listener.accept()[0] as server,
    ):
        tuner = SendBufferTuner(server, lambda: 0.0)
        before = tuner.acknowledged
        server.sendall(bytes(1000))
        client.recv(1000, socket.MSG_WAITALL)
        client.sendall(b'.')  # carries the acknowledgement
        server.recv(1)
        assert tuner.acknowledged - before == 1000
