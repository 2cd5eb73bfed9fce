# SPDX-License-Identifier: Apache-2.0
"""What HTTP, TLS and TCP/IP add to a body, as measured between two agents by
``tools/study link`` (IPv4, TLS 1.3, keys of both ends)."""

HANDSHAKE = (1936, 3116)
_ADDED = {'/v1/hint': (291, 138)}
_OTHERS = (295, 190)
# A longer body takes more packets.
_SEGMENT, _HEADERS = 1448, 52


def exchange(
    path: str, request_bytes: int, response_bytes: int
) -> tuple[int, int]:
    """Return the wire sizes of request and response from their body sizes."""
    there, back = _ADDED.get(path, _OTHERS)
    return (
        there + request_bytes + request_bytes // _SEGMENT * _HEADERS,
        back + response_bytes + response_bytes // _SEGMENT * _HEADERS,
    )
