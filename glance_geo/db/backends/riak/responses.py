# SPDX-License-Identifier: Apache-2.0
"""Riak's answers to gets and puts, read for their values alone.

Most of such an answer, and of the time that the client's own reader takes, is
the object's index entries: about sixty of each image, behind the value.
"""

from collections.abc import Iterator

_VARINT, _EIGHT, _BYTES, _FOUR = 0, 1, 2, 5
_VALUE, _DELETED = 1, 11  # fields of RpbContent
_CONTENT, _VCLOCK = 1, 2  # of RpbGetResp and RpbPutResp


def _fields(text: bytes) -> Iterator[tuple[int, int, int]]:
    """Yield each field of a message in protocol buffers: its number, and where
    its bytes begin and end; a number itself in the place of the beginning."""
    at, end = 0, len(text)
    while at < end:
        tag, at = _number(text, at)
        kind = tag & 7
        if kind == _BYTES:
            length, at = _number(text, at)
            start, at = at, at + length
            yield tag >> 3, start, at
        elif kind == _VARINT:
            value, at = _number(text, at)
            yield tag >> 3, value, at
        elif kind in (_EIGHT, _FOUR):
            at += 8 if kind == _EIGHT else 4
        else:
            raise ValueError(f'no answer of Riak: a field of type {kind}')
    if at > end:
        raise ValueError('an answer of Riak was cut short')


def _number(text: bytes, at: int) -> tuple[int, int]:
    """Return the number that begins at a place, and where it ends."""
    byte = text[at]
    if byte < 128:
        return byte, at + 1
    found, shift = byte & 127, 7
    while True:
        at += 1
        byte = text[at]
        found |= (byte & 127) << shift
        if byte < 128:
            return found, at + 1
        shift += 7


class _Content:
    """One sibling, as the client's ``decode_content`` looks at it."""

    links = usermeta = indexes = ()

    def __init__(self, text: bytes):
        self.value, self.deleted = b'', False
        for field, start, end in _fields(text):
            if field == _VALUE:
                self.value = text[start:end]
                if self.value:
                    break  # What was deleted has none.
            elif field == _DELETED:
                self.deleted = bool(start)

    def HasField(self, name: str) -> bool:  # noqa: N802, the client's name
        return name == 'deleted'


class Answer:
    """In the place of the client's RpbGetResp and RpbPutResp."""

    content: list[_Content]
    vclock: bytes | None = None

    def ParseFromString(self, text: bytes) -> None:  # noqa: N802, likewise
        """Read an answer.

        :raises ValueError, IndexError: it is none
        """
        self.content = []
        for field, start, end in _fields(text):
            if field == _CONTENT:
                self.content.append(_Content(text[start:end]))
            elif field == _VCLOCK:
                self.vclock = text[start:end]

    def HasField(self, name: str) -> bool:  # noqa: N802, likewise
        return name == 'vclock' and self.vclock is not None
