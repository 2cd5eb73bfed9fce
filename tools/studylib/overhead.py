# SPDX-License-Identifier: Apache-2.0
"""The bytes that HTTP, TLS and TCP/IP add to a message body.

The values are the kernel's byte counts for a connection between two agents,
with IPv4 and mutual TLS 1.3.
"""

HANDSHAKE = (1936, 3116)
_ADDED = {'/v1/hint': (291, 138)}
_OTHERS = (295, 190)
# The payload of a TCP packet in bytes. A longer body takes more packets.
_SEGMENT = 1448
# The bytes of IP and TCP headers in each packet.
_HEADERS = 52


def exchange(
    path: str, request_bytes: int, response_bytes: int
) -> tuple[int, int]:
    """Return the wire sizes of request and response from their body sizes."""
    there, back = _ADDED.get(path, _OTHERS)
    return (
        there + request_bytes + request_bytes // _SEGMENT * _HEADERS,
        back + response_bytes + response_bytes // _SEGMENT * _HEADERS,
    )
