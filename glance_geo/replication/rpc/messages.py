# SPDX-License-Identifier: Apache-2.0
"""Parts of the peers' API that its calls share: what a request's document has,
and the forms of answers."""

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


def text(document: dict[str, Any], key: str) -> str:
    """Return an id that a document has.

    :raises PeerMisbehaved: it has none; as the next ones
    """
    value = document.get(key)
    if not isinstance(value, str) or not 0 < len(value) <= _ID_MAXIMUM:
        raise errors.PeerMisbehaved(f'{key} is missing or malformed')
    return value


def name(document: dict[str, Any], key: str) -> bytes:
    """Return the name of a chunk or manifest."""
    return names({key: [document.get(key)]}, key)[0]


def names(document: dict[str, Any], key: str) -> list[bytes]:
    """Return a list of names."""
    value = document.get(key)
    if (
        not isinstance(value, list)
        or len(value) > NAMES_MAXIMUM
        or any(not isinstance(n, bytes) or len(n) != NAME_BYTES for n in value)
    ):
        raise errors.PeerMisbehaved(f'{key} is missing or malformed')
    return value


def texts(document: dict[str, Any], key: str) -> set[str]:
    """Return some names of nodes; none, if the document has none."""
    value = document.get(key, [])
    if (
        not isinstance(value, list)
        or len(value) > NAMES_MAXIMUM
        or any(not isinstance(each, str) for each in value)
    ):
        raise errors.PeerMisbehaved(f'{key} is malformed')
    return set(value)


def bases(document: dict[str, Any]) -> list[dict[str, Any]]:
    """Return (``image``, ``manifest``) of each image by which others may be
    told."""
    value = document.get('bases')
    if (
        not isinstance(value, list)
        or len(value) > _BASES_MAXIMUM
        or any(not isinstance(each, list) or len(each) != 2 for each in value)
    ):
        raise errors.PeerMisbehaved('bases are malformed')
    return [
        {'image': image, 'manifest': manifest} for image, manifest in value
    ]


def number(document: dict[str, Any], key: str) -> int:
    """Return a number that is not negative; 0, if the document has none."""
    value = document.get(key, 0)
    if type(value) is not int or value < 0:
        raise errors.PeerMisbehaved(f'{key} is malformed')
    return value


def packed(document: Any) -> webob.Response:
    """Return an answer that is one document."""
    return webob.Response(
        framing.pack(document),
        charset=None,
        content_type='application/octet-stream',
    )


def streamed(
    items: Iterable[bytes],
    last: bytes | Callable[[], bytes],
    level: int = framing.LEVEL,
    size: int | None = None,
) -> webob.Response:
    """Return an answer of frames; see ``wire.frames``."""
    response = webob.Response(
        content_type='application/octet-stream', charset=None
    )
    response.app_iter = framing.frames(items, last, level, size)
    return response
