# SPDX-License-Identifier: Apache-2.0
"""Start reading an image that is not stored locally, in a single round trip.

One response carries the manifest root, the segment that covers the start of
the read, and the first chunk. Separate requests would cost a round trip each.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from typing import Protocol, runtime_checkable

from glance_geo.core import errors
from glance_geo.core.images.manifest import name_of, parse_root, parse_segment
from glance_geo.core.interfaces.sources import (
    Candidate,
    ChunkProvider,
    ReadPosition,
)
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import FirstRequest
from glance_geo.replication.transfer.failure_causes import (
    FAILURES,
    unavailable_error,
)
from glance_geo.replication.transfer.manifest_index import ManifestTable
from glance_geo.replication.transfer.pass_through import fetch_verified
from glance_geo.replication.transfer.waiters import TransferKey

# Chunks to request with the manifest. Few, as they may already be stored here.
_FIRST_CHUNKS = 1

NamedChunk = tuple[bytes, bytes]
"""The name and the data of a chunk."""


@runtime_checkable
class FirstRequestProvider(Protocol):
    """A chunk provider that can send a manifest and the first chunks in one
    response.
    """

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


def as_first_request_provider(provider: ChunkProvider) -> FirstRequestProvider:
    """Return ``provider`` if it can send a manifest and first chunks in one
    response.

    :raises UnknownToPeer: the provider does not support such requests
    """
    if not isinstance(provider, FirstRequestProvider):
        raise errors.UnknownToPeer(
            f'{provider.label} does not support fetching a manifest and its '
            'first chunks in one request'
        )
    return provider


def fetch_manifest(
    key: TransferKey,
    candidates: Iterable[Candidate],
    reading: ReadPosition | None,
    priority: Priority,
    on_swarm_size: Callable[[int], None],
) -> Iterator[tuple[str, bytes, bytes]]:
    """Download an image's manifest from the first candidate that has it.

    Only the manifest's root is required: the top-level list of its segments,
    which in turn list the chunks. All data is verified.

    :param reading: the position of a reading client, or None. If given, the
        same response also carries the first segment and chunk that the client
        needs, if the provider supports that.
    :param on_swarm_size: called with the number of other nodes that are
        fetching the image, if the provider reports it
    :returns: (provider label, hash, data) for each received item
    :raises ImageDataUnavailable: no candidate delivered the manifest
    """
    attempts: list[tuple[str, Exception | None]] = []
    for _, provider, _ in candidates:
        has_manifest, cause = False, None
        try:
            for name, data in _fetch_from(
                provider, key, reading, priority, on_swarm_size
            ):
                has_manifest = True
                yield provider.label, name, data
        except FAILURES as error:
            cause = error
        if has_manifest:
            return  # Anything that is still missing is fetched normally.
        attempts.append((provider.label, cause))
    raise unavailable_error(key.image, 1, attempts)


def _fetch_from(
    provider: ChunkProvider,
    key: TransferKey,
    reading: ReadPosition | None,
    priority: Priority,
    on_swarm_size: Callable[[int], None],
) -> Iterator[NamedChunk]:
    if reading is not None:
        request = FirstRequest(
            key.image,
            key.manifest,
            reading.start,
            reading.stop,
            _FIRST_CHUNKS,
            priority,
            on_swarm_size,
        )
        try:
            with as_first_request_provider(provider).first_request(
                request
            ) as frames:
                yield from _verify_frames(
                    provider.label, key.manifest, reading.start, frames
                )
            return
        except errors.UnknownToPeer:
            pass  # For example IPFS: fetch only the manifest.
    for name, data in fetch_verified(
        provider, key.image, key.manifest, [key.manifest], priority
    ):
        if data:
            yield name, data


def _verify_frames(
    label: str, manifest: bytes, start: int, frames: Iterable[bytes]
) -> Iterator[NamedChunk]:
    """Yield the items of a response, each verified against the list that names
    it.

    :raises PeerMisbehaved: the data of an item does not match its hash
    """
    expected: Iterator[bytes] = iter([manifest])
    table: ManifestTable | None = None
    is_listed = True
    for index, data in enumerate(frames):
        name = next(expected, None)
        # A missing root or segment is no error, but makes the rest
        # unverifiable.
        is_listed &= index > 1 or bool(data)
        if not data or not is_listed:
            continue
        if name is None or name_of(data) != name:
            raise errors.PeerMisbehaved(
                f'{label} sent data that does not match the hash of chunk '
                f'{(name or b"").hex()}'
            )
        yield name, data
        if index == 0:
            root = parse_root(data)
            table = ManifestTable.from_root(root)
            ref = (
                root.segments[table.index_at(start)] if root.segments else None
            )
            expected = iter([ref.name] if ref else [])
        elif index == 1 and ref is not None and table is not None:
            segment_table = ManifestTable(
                parse_segment(ref, data), table.starts[table.index_at(start)]
            )
            expected = map(
                segment_table.__getitem__,
                range(segment_table.index_at(start), len(segment_table)),
            )
