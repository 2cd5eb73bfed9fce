# SPDX-License-Identifier: Apache-2.0
"""Validates the fields of requests from peers, and builds the responses."""

from collections.abc import Callable, Iterable
from typing import Any

import webob

from glance_geo.core import errors
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.core.transfer.requests import MAX_REQUEST_CHUNKS
from glance_geo.replication.rpc import framing

NAMES_MAXIMUM = MAX_REQUEST_CHUNKS
_ID_MAXIMUM = 64
_BASES_MAXIMUM = 4


def text(message: dict[str, Any], key: str) -> str:
    """Return a required string field of a peer's request, such as an image ID.

    :raises PeerMisbehaved: the field is missing, or is not a string of 1 to 64
        characters
    """
    value = message.get(key)
    if not isinstance(value, str) or not 0 < len(value) <= _ID_MAXIMUM:
        raise errors.PeerMisbehaved(
            f'the request field {key} is missing or malformed'
        )
    return value


def name(message: dict[str, Any], key: str) -> bytes:
    """Return a required request field that contains one chunk or manifest
    hash.

    :raises PeerMisbehaved: the field is missing or malformed
    """
    return names({key: [message.get(key)]}, key)[0]


def names(message: dict[str, Any], key: str) -> list[bytes]:
    """Return a required request field that contains a list of chunk hashes.

    :raises PeerMisbehaved: the field is missing, malformed or too long
    """
    value = message.get(key)
    if (
        not isinstance(value, list)
        or len(value) > NAMES_MAXIMUM
        or any(not isinstance(n, bytes) or len(n) != NAME_BYTES for n in value)
    ):
        raise errors.PeerMisbehaved(
            f'the request field {key} is missing or malformed'
        )
    return value


def texts(message: dict[str, Any], key: str) -> set[str]:
    """Return a request field that lists strings, as a set; empty if it is
    absent.

    :raises PeerMisbehaved: the field is malformed or too long
    """
    value = message.get(key, [])
    if (
        not isinstance(value, list)
        or len(value) > NAMES_MAXIMUM
        or any(not isinstance(item, str) for item in value)
    ):
        raise errors.PeerMisbehaved(f'the request field {key} is malformed')
    return set(value)


def bases(message: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the images that a chunk request offers as bases for delta
    encoding.

    :returns: up to four dictionaries with the keys ``image`` and ``manifest``,
        whose values are not yet validated
    :raises PeerMisbehaved: the ``bases`` field is missing or malformed
    """
    value = message.get('bases')
    if (
        not isinstance(value, list)
        or len(value) > _BASES_MAXIMUM
        or any(not isinstance(item, list) or len(item) != 2 for item in value)
    ):
        raise errors.PeerMisbehaved(
            'the request field bases is missing or malformed: expected a '
            f'list of at most {_BASES_MAXIMUM} pairs of image and manifest'
        )
    return [
        {'image': image, 'manifest': manifest} for image, manifest in value
    ]


def number(message: dict[str, Any], key: str) -> int:
    """Return a non-negative integer field of a peer's request; 0 if it is
    absent.

    :raises PeerMisbehaved: the field has another type or is negative
    """
    value = message.get(key, 0)
    if type(value) is not int or value < 0:
        raise errors.PeerMisbehaved(f'the request field {key} is malformed')
    return value


def packed(message: Any) -> webob.Response:
    """Return an HTTP response whose body is one MessagePack message."""
    return webob.Response(
        framing.pack(message),
        charset=None,
        content_type='application/octet-stream',
    )


def streamed(
    items: Iterable[bytes],
    last: bytes | Callable[[], bytes],
    level: int = framing.LEVEL,
    size: int | None = None,
) -> webob.Response:
    """Return an HTTP response that streams items as zstd-compressed frames.

    :param last: the final frame, or a function that returns it after all items
        are sent
    :param level: zstd compression level
    :param size: approximate total size of the items in bytes, if known
    """
    response = webob.Response(
        content_type='application/octet-stream', charset=None
    )
    response.app_iter = framing.frames(items, last, level, size)
    return response
