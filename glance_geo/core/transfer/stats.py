# SPDX-License-Identifier: Apache-2.0
"""Statistics of an image download: bytes transferred, rate and sources."""

import struct
from collections.abc import Mapping
from typing import Any, NamedTuple, Self

from glance_geo.core.records import fields

_SOURCES_MAXIMUM = 1000
_READ_REPORT = struct.Struct('<4sII')
_READ_MARK = b'read'
_MAX_COUNT = (1 << 32) - 1


class TransferStats(NamedTuple):
    """Statistics of one node's download of one image.

    The field names are also keys in the replica reports that nodes exchange.

    :ivar moved: bytes received over the network; the count restarts after an
        hour without a request
    :ivar speed: current rate in bytes of uncompressed image data per second; 0
        if idle or not known yet
    :ivar sources: network bytes per second from each currently active source
    :ivar encoding: the ``EncodingName`` in which most of the data arrived
    """

    moved: int = 0
    speed: int = 0
    sources: Mapping[str, int] = {}  # noqa: RUF012 - never changed
    encoding: str | None = None

    @classmethod
    def from_wire(cls, value: object) -> Self | None:
        """Parse statistics reported by another node; return None if they are
        invalid.
        """
        if not isinstance(value, Mapping):
            return None
        message: Mapping[str, Any] = value
        stats = cls._make(map(message.get, cls._fields))
        return stats if stats._is_valid() else None

    def _is_valid(self) -> bool:
        return (
            fields.is_count(self.moved)
            and fields.is_count(self.speed)
            and isinstance(self.sources, Mapping)
            and len(self.sources) <= _SOURCES_MAXIMUM
            and all(map(fields.is_name, self.sources))
            and all(map(fields.is_count, self.sources.values()))
            and (self.encoding is None or fields.is_name(self.encoding))
        )


def encode_read_report(local: int, missing: int) -> bytes:
    """Encode the datagram in which glance-api reports one image read to the
    agent.

    glance-api reads local chunks without the agent, which therefore cannot
    count them.

    :param local: number of chunks that were already stored on this node
    :param missing: number of chunks that had to be requested
    """
    return _READ_REPORT.pack(
        _READ_MARK, min(local, _MAX_COUNT), min(missing, _MAX_COUNT)
    )


def decode_read_report(datagram: bytes) -> tuple[int, int] | None:
    """Return the numbers of (local, missing) chunks in a report of a read.

    :returns: None if the datagram is not such a report
    """
    if len(datagram) != _READ_REPORT.size:
        return None
    mark, local, missing = _READ_REPORT.unpack(datagram)
    return (local, missing) if mark == _READ_MARK else None
