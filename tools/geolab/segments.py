# SPDX-License-Identifier: Apache-2.0
"""Parse and split the packets of a TUN device with segmentation offload.

The kernel passes many TCP segments as one packet, with a ``virtio_net_hdr``
that gives the segment size. This makes emulation cheap, because one system
call carries about ten segments. When a link loses a segment, this module
splits the packet around it, as a network card would.
"""

import struct

_VIRTIO = struct.Struct('=BBHHHH')
"""Flags, type, header length, segment size, checksum start and offset."""
_HEADER = _VIRTIO.size
_SHORT = struct.Struct('!H')
_LONG = struct.Struct('!I')
# Offsets of fields in the TCP header, in bytes.
_TCP_SEQUENCE = 4
_TCP_LENGTH = 12
_TCP_FLAGS = 13
_TCP_CHECKSUM = 16
# Offsets of fields in the IPv4 header, in bytes.
_IP_LENGTH = 2
_IP_ID = 4
_IP_CHECKSUM = 10
# The TCP flags that only the last segment keeps.
_FIN_PSH = 0x09
# The TCP flag that only the first segment keeps.
_CWR = 0x80


def measure(packet: bytes) -> tuple[int, int]:
    """Return (bytes on the wire, segments) of a packet."""
    _, kind, _, segment, start, _ = _VIRTIO.unpack_from(packet)
    size = len(packet) - _HEADER
    if not kind:
        return size, 1
    headers = _headers(packet, start)
    count = -(-(size - headers) // segment)
    return size + (count - 1) * headers, count


def without(packet: bytes, lost: list[int]) -> list[bytes]:
    """Remove segments from a packet; return the remaining packets in order.

    :param lost: indexes of the segments to remove, ascending
    """
    _, count = measure(packet)
    left, start = [], 0
    for stop in (*lost, count):
        if stop > start:
            left.append(_part(packet, start, stop, count))
        start = stop + 1
    return left


def _headers(packet: bytes, start: int) -> int:
    """Return the length of a packet's IP and TCP headers."""
    return start + (packet[_HEADER + start + _TCP_LENGTH] >> 4) * 4


def _part(packet: bytes, start: int, stop: int, count: int) -> bytes:
    """Return a run of a packet's segments as a packet of its own."""
    flags, kind, _, segment, tcp, checksum = _VIRTIO.unpack_from(packet)
    length = _headers(packet, tcp)
    body = _HEADER + length
    payload = packet[body + start * segment : body + stop * segment]
    if stop - start == 1:
        kind = segment_size = 0
    else:
        segment_size = segment
    ip = bytearray(packet[_HEADER:body])

    _SHORT.pack_into(ip, _IP_LENGTH, length + len(payload))
    (number,) = _SHORT.unpack_from(ip, _IP_ID)
    _SHORT.pack_into(ip, _IP_ID, (number + start) & 0xFFFF)
    _SHORT.pack_into(ip, _IP_CHECKSUM, 0)
    _SHORT.pack_into(ip, _IP_CHECKSUM, ~_sum(ip[:tcp]) & 0xFFFF)

    (sequence,) = _LONG.unpack_from(ip, tcp + _TCP_SEQUENCE)
    sequence = (sequence + start * segment) & 0xFFFFFFFF
    _LONG.pack_into(ip, tcp + _TCP_SEQUENCE, sequence)
    if start:
        ip[tcp + _TCP_FLAGS] &= ~_CWR
    if stop < count:
        ip[tcp + _TCP_FLAGS] &= ~_FIN_PSH
    # The checksum is still partial: the field holds the sum of the addresses
    # and the length. Adjust it for the new length.
    old = len(packet) - _HEADER - tcp
    (partial,) = _SHORT.unpack_from(ip, tcp + _TCP_CHECKSUM)
    partial += (~old & 0xFFFF) + length - tcp + len(payload)
    _SHORT.pack_into(ip, tcp + _TCP_CHECKSUM, _fold(partial))
    return (
        _VIRTIO.pack(flags, kind, length, segment_size, tcp, checksum)
        + ip
        + payload
    )


def _sum(data: bytes | bytearray) -> int:
    return _fold(sum(word for (word,) in _SHORT.iter_unpack(data)))


def _fold(total: int) -> int:
    while total > 0xFFFF:
        total = (total & 0xFFFF) + (total >> 16)
    return total
