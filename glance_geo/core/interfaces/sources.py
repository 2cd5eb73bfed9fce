# SPDX-License-Identifier: Apache-2.0
"""Interfaces for downloading the chunks of image data that a node lacks."""

from __future__ import annotations

import abc
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Generic, NamedTuple, Protocol, TypeVar

from glance_geo.core.images.compression import Payload
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.requests import (
    Comparison,
    ComparisonRequest,
    FirstRequest,
)

Item = TypeVar('Item')


class Batches(abc.ABC, Generic[Item]):
    """An iterable whose items arrive in groups.

    A consumer that uses ``batches_of`` takes its locks once for each group.
    """

    @abc.abstractmethod
    def batches(self) -> Iterator[Sequence[Item]]:
        """Yield the items, grouping those that have already arrived."""

    def __iter__(self) -> Iterator[Item]:
        """Yield the items one at a time."""
        return itertools.chain.from_iterable(self.batches())


def batches_of(items: Iterable[Item]) -> Iterator[Sequence[Item]]:
    """Yield the groups of ``Batches``, or else each item as its own group."""
    if isinstance(items, Batches):
        return items.batches()
    return ([item] for item in items)


class ChunkProvider(Protocol):
    """Another node, as a source of image chunks."""

    @property
    def label(self) -> str:
        """The name of the provider in error messages, such as ``site
        paris``.
        """

    def chunks(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        priority: Priority = ...,
    ) -> AbstractContextManager[Iterable[Payload]]:
        """Request chunks of an image, and return a context manager that yields
        their contents in the order of ``names``.

        A chunk that the provider does not send is represented by b''. The
        iterable may be ``Batches``. It may have the attributes ``received``,
        the number of bytes received over the network so far, and ``encoding``,
        an ``EncodingName``.

        :param names: content hashes of the chunks; may be a
            ``core.transfer.requests.PositionedNames``
        :param priority: priority of the request
        :raises Unreachable, PeerRefused, PeerMisbehaved: the request failed
        """

    def compare(self, request: ComparisonRequest) -> Comparison:
        """Ask which images are useful as delta bases for an image."""

    def first_request(
        self, request: FirstRequest
    ) -> AbstractContextManager[Iterable[bytes]]:
        """Request a manifest and the first chunks of a read in one round trip.

        :param request: identifies the image and the byte range to read
        :returns: a context manager that yields the manifest's root (its
            top-level list), the segment (sublist of chunks) that covers the
            start of the range, and the first chunks. An empty item means that
            the provider lacks it.
        """


class Candidate(NamedTuple):
    """A node from which an image may be downloaded.

    :ivar node: name of the node
    :ivar rank: whether the source is a node of this site, has a complete
        replica or has a partial one; None if that is unknown
    """

    node: str
    provider: ChunkProvider
    rank: SourceRank | None


class ReadPosition(NamedTuple):
    """The position of a client that is reading an image, used to prioritize
    downloads.

    :ivar reader: identifies the read
    :ivar start: byte offset in the image that the client needs now
    :ivar stop: byte offset at which the read ends
    :ivar needed: number of requested chunks that the client is waiting for;
        the remaining chunks are read-ahead
    :ivar has_begun: the client has already received data, so the read waits
        even for a source that has long been unavailable
    """

    reader: str
    start: int
    stop: int
    needed: int
    has_begun: bool


class ChunkSource(Protocol):
    """Downloads missing chunks on demand, and stores them locally if
    possible.
    """

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        use_store: bool = ...,
        priority: Priority = ...,
        reading: ReadPosition | None = ...,
    ) -> Mapping[bytes, bytes]:
        """Block until the named chunks of an image are available locally.

        The call is safe to retry. Concurrent calls for the same chunk cause
        one transfer.

        :param use_store: if False, return all chunks, regardless of what the
            local store contains
        :param priority: priority of the download
        :param reading: position of the client that needs the chunks
        :returns: a mapping from name to content of the chunks that could not
            be stored; all others are in the local chunk store
        :raises PlacementForbidden: the image's placement does not allow its
            data at this site
        :raises ImageDataUnavailable: no reachable node has the chunks
        """
