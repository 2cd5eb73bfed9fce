# SPDX-License-Identifier: Apache-2.0
"""Delay, rate limits and loss on the emulated links of the lab."""

import struct

import pytest
from geolab import segments
from geolab.processes import LabError
from geolab.shaping import Direction, Shape

SEGMENT = 1448
HEADERS = 52  # IP, and TCP with timestamps
# TCP flags.
FIN_PSH_ACK = 0x19
ACK = 0x10


def word_sum(data):
    total = sum(struct.unpack(f'!{len(data) // 2}H', data))
    while total > 0xFFFF:
        total = (total & 0xFFFF) + (total >> 16)
    return total


def pseudo_sum(ip, length):
    return word_sum(bytes(ip[12:20]) + struct.pack('!HH', 6, length))


def packet(payload, sequence=2**32 - 3000, flags=FIN_PSH_ACK):
    """Return a packet as the kernel passes it on, before segmentation."""
    large = len(payload) > SEGMENT
    # The header length is only a hint.
    virtio = struct.pack('=BBHHHH', 1, large, 900, large * SEGMENT, 20, 16)
    ip = bytearray(
        struct.pack(
            '!BBHHHBBH4s4s',
            *(0x45, 0, HEADERS + len(payload), 65534, 0x4000, 64, 6, 0),
            *(bytes([10, 214, 0, 1]), bytes([10, 214, 0, 2])),
        )
    )
    ip[10:12] = struct.pack('!H', ~word_sum(ip) & 0xFFFF)
    length = 32 + len(payload)
    tcp = struct.pack(
        '!HHIIBBHHH12x',
        *(9494, 40000, sequence, 7, 0x80, flags, 512),
        *(pseudo_sum(ip, length), 0),
    )
    return virtio + ip + tcp + payload


def read(data):
    """Return (IP's id, TCP's sequence, flags, payload) of a packet."""
    _, large, headers, size, start, _ = struct.unpack_from('=BBHHHH', data)
    ip, tcp = data[10:30], data[30:62]
    payload = data[62:]
    assert headers == HEADERS and start == 20
    assert (large, size) == (
        (1, SEGMENT) if len(payload) > SEGMENT else (0, 0)
    )
    assert word_sum(ip) == 0xFFFF
    assert struct.unpack_from('!H', ip, 2)[0] == len(data) - 10
    assert struct.unpack_from('!H', tcp, 16)[0] == pseudo_sum(
        ip, len(data) - 30
    )
    (sequence,) = struct.unpack_from('!I', tcp, 4)
    return struct.unpack_from('!H', ip, 4)[0], sequence, tcp[13], payload


def test_a_large_packet_counts_as_its_segments():
    assert segments.measure(packet(bytes(100))) == (152, 1)
    assert segments.measure(packet(bytes(SEGMENT * 3))) == (4500, 3)
    assert segments.measure(packet(bytes(SEGMENT * 3 + 1))) == (4553, 4)


def test_the_rest_of_a_large_packet_is_what_tcp_would_have_sent(rng):
    payload = rng.randbytes(SEGMENT * 5 + 10)
    one, two = segments.without(packet(payload), [0, 3])
    assert read(one) == (
        *(65535, 2**32 - 3000 + SEGMENT, ACK),
        payload[SEGMENT : 3 * SEGMENT],
    )
    assert read(two) == (
        *(2, 4 * SEGMENT - 3000, FIN_PSH_ACK),
        payload[4 * SEGMENT :],
    )
    assert segments.without(packet(payload), list(range(6))) == []
    (last,) = segments.without(packet(payload), list(range(5)))
    assert read(last)[3] == payload[-10:]


def test_shape_is_parsed_from_the_lab_syntax():
    assert Shape.parse('delay=25ms,rate=100mbit,loss=0.1%') == Shape(
        delay=25, rate=12.5e6, loss=0.1
    )
    assert Shape.parse('') == Shape()
    for wrong in ('speed=3', 'delay=x', 'rate=100', 'loss=-1%', 'delay=nan'):
        with pytest.raises(LabError, match=wrong.partition('=')[0]):
            Shape.parse(wrong)


def arrivals(direction, packets, now=0.0):
    return [one for data in packets for one in direction.send(data, now)]


def test_packets_arrive_at_the_rate_and_after_the_delay():
    direction = Direction(Shape(delay=50, rate=150_000), 'x')
    full = packet(bytes(SEGMENT))
    due = [one.due for one in arrivals(direction, [full] * 5)]
    assert due == pytest.approx([0.06, 0.07, 0.08, 0.09, 0.1])
    # Idle time gives the transmitter no credit.
    assert arrivals(direction, [full], 1.0)[0].due == pytest.approx(1.06)


def test_packets_are_dropped_when_the_queue_is_full():
    direction = Direction(Shape(rate=150_000, queue=100), 'x')
    full = packet(bytes(SEGMENT))
    assert len(arrivals(direction, [full] * 50)) == 11
    assert direction.counters.dropped == 39
    assert len(arrivals(direction, [full] * 50, 0.05)) == 5


def test_segment_loss_is_independent_and_reproducible():
    def lost(seed):
        direction = Direction(Shape(loss=1), seed)
        outcomes = [
            [(one.size, one.count) for one in direction.send(large, 0.0)]
            for _ in range(10_000)
        ]
        assert (
            sum(n for outcome in outcomes for _, n in outcome)
            + (direction.counters.lost)
            == 100_000
        )
        return direction.counters.lost, outcomes

    large = packet(bytes(SEGMENT * 10))
    assert 900 < lost('a')[0] < 1100
    assert lost('a') == lost('a') != lost('b')


def test_packets_are_late_but_in_order():
    direction = Direction(Shape(delay=10, jitter=5), 'x')
    due = [direction.send(packet(b''), n / 1000)[0].due for n in range(500)]
    assert due == sorted(due)
    late = [at - n / 1000 for n, at in enumerate(due)]
    assert 0.01 <= min(late) < 0.0105 and 0.0145 < max(late) <= 0.015
    # Packets are not reordered when the link becomes faster either.
    direction.shape = Shape()
    assert direction.send(packet(b''), 0.5)[0].due == due[-1]


def test_cut_drops_packets_in_flight():
    direction = Direction(Shape(delay=10), 'x')
    one, two = arrivals(direction, [packet(bytes(100))] * 2)
    assert direction.arrives(one)
    direction.cut = True
    assert not direction.arrives(two)
    assert (direction.counters.packets, direction.counters.lost) == (1, 1)
    assert direction.counters.bytes == 152
