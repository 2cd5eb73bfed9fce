# SPDX-License-Identifier: Apache-2.0
"""Fast parser for Riak's get and put responses that skips index entries.

An image has about 45 index entries, which follow the value. They make up most
of a response and most of the parsing time of the standard client.
"""

from collections.abc import Iterator

# The protobuf wire type of a variable-length integer.
_VARINT = 0
# The wire type of a value of eight bytes.
_EIGHT = 1
# The wire type of a value that is preceded by its length.
_BYTES = 2
# The wire type of a value of four bytes.
_FOUR = 5
# The field of RpbContent that holds the value.
_VALUE = 1
# The field of RpbContent that marks a deleted sibling.
_DELETED = 11
# The field of RpbGetResp and RpbPutResp that holds a sibling.
_CONTENT = 1
# The field of those responses that holds the vector clock.
_VCLOCK = 2


def _fields(text: bytes) -> Iterator[tuple[int, int, int]]:
    """Yield (field number, start, end) for each field of a protobuf message.

    For a varint field, its value takes the place of ``start``.
    """
    offset, end = 0, len(text)
    while offset < end:
        tag, offset = _varint(text, offset)
        kind = tag & 7
        if kind == _BYTES:
            length, offset = _varint(text, offset)
            start, offset = offset, offset + length
            yield tag >> 3, start, offset
        elif kind == _VARINT:
            value, offset = _varint(text, offset)
            yield tag >> 3, value, offset
        elif kind in (_EIGHT, _FOUR):
            offset += 8 if kind == _EIGHT else 4
        else:
            raise ValueError(
                'invalid response from Riak: unknown protobuf wire type '
                f'{kind}'
            )
    if offset > end:
        raise ValueError(
            'invalid response from Riak: the message is truncated'
        )


def _varint(text: bytes, offset: int) -> tuple[int, int]:
    """Decode the varint at an offset; return its value and the next offset."""
    byte = text[offset]
    if byte < 128:
        return byte, offset + 1
    value, shift = byte & 127, 7
    while True:
        offset += 1
        byte = text[offset]
        value |= (byte & 127) << shift
        if byte < 128:
            return value, offset + 1
        shift += 7


class _Content:
    """One sibling, with the attributes that the client's ``decode_content``
    reads.
    """

    links = usermeta = indexes = ()

    def __init__(self, text: bytes):
        self.value, self.deleted = b'', False
        for field, start, end in _fields(text):
            if field == _VALUE:
                self.value = text[start:end]
                if self.value:
                    break  # A deleted sibling has no value.
            elif field == _DELETED:
                self.deleted = bool(start)

    def HasField(self, name: str) -> bool:  # noqa: N802, the client's name
        return name == 'deleted'


class RiakResponse:
    """Replacement for the Riak client's ``RpbGetResp`` and ``RpbPutResp``
    messages that decodes only the values and the vector clock.
    """

    content: list[_Content]
    vclock: bytes | None = None

    def ParseFromString(self, text: bytes) -> None:  # noqa: N802, likewise
        """Parse a serialized get or put response into ``content`` and
        ``vclock``.

        :raises ValueError, IndexError: the message is malformed
        """
        self.content = []
        for field, start, end in _fields(text):
            if field == _CONTENT:
                self.content.append(_Content(text[start:end]))
            elif field == _VCLOCK:
                self.vclock = text[start:end]

    def HasField(self, name: str) -> bool:  # noqa: N802, likewise
        return name == 'vclock' and self.vclock is not None
