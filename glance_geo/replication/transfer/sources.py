# SPDX-License-Identifier: Apache-2.0
"""Request chunks from the sources of an image, and verify the responses.

No data from a provider is used before it matches a hash that the image's
record or a verified part of its manifest lists.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Protocol

from glance_geo.core import errors
from glance_geo.core.images.compression import Payload, StoredChunk
from glance_geo.core.images.manifest import name_of, parse_root, parse_segment
from glance_geo.core.interfaces.sources import (
    Candidate,
    ChunkProvider,
    ReadPosition,
    batches_of,
)
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import FirstRequest
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.transfer.manifest_index import ManifestTable

_FAILURES = {
    errors.TransferPaused: 'was skipped because an operator paused the '
    'transfer',
    errors.Unreachable: 'is unreachable',
    errors.PeerRefused: 'rejected the request',
    errors.PeerMisbehaved: 'sent an invalid response',
}
"""A short description of each provider error, for messages to API users."""
FAILURES = tuple(_FAILURES)
# The maximum number of providers that the message for API users names.
_MAX_NAMED_PROVIDERS = 5
# Chunks to request with the manifest. Few, as they may already be stored here.
_FIRST_CHUNKS = 1
_BUSY_RETRY_SECONDS = 0.25

BUSY_TIMEOUT_SECONDS = 4.0
"""How long a caller retries a manifest request that is rejected as busy. This
node's own chunk requests can reach a provider's limit for one site. The
provider then rejects requests until one of those ends, within 3 seconds."""

NamedChunk = tuple[bytes, bytes]
"""The name and the data of a chunk."""


class ImageSources(Protocol):
    """Tells whether an image may be downloaded, and from which providers.

    Each method takes an image ID and a manifest hash, may read from the
    metadata backend, and raises ``ImageDataUnavailable`` if the image's record
    does not list the manifest.
    """

    def permit(self, image: str, manifest: bytes) -> str:
        """Return the project under which the image's chunks are stored.

        :raises PlacementForbidden: the image is not allowed at this site
        """

    def tenant(self, image: str, manifest: bytes) -> str:
        """Return the project that owns the image, or '' if it is public."""

    def allows(self, image: str, manifest: bytes, site: str) -> bool:
        """Return True if the placement policy lets a site store the image."""

    def outage_start(self, image: str, manifest: bytes, since: float) -> float:
        """Return the latest monotonic time at which a node that has the image
        stopped responding, or ``-math.inf`` if none did.

        :param since: ignore outages that had ended by this monotonic time
        """

    def candidates(self, image: str, manifest: bytes) -> Sequence[Candidate]:
        """Return the possible sources of the image, best first."""


def _matches(name: bytes, payload: Payload) -> bool:
    if not isinstance(payload, StoredChunk):
        return name_of(payload) == name
    # Local reads use the same function, so an accepted chunk stays readable.
    try:
        payload.unpack(name)
    except errors.ChunkCorrupt:
        return False
    return True


def data_of(name: bytes, payload: Payload) -> bytes:
    """Return the uncompressed data of a verified chunk."""
    return (
        payload.unpack(name) if isinstance(payload, StoredChunk) else payload
    )


def fetch_verified(
    provider: ChunkProvider,
    image: str,
    manifest: bytes,
    names: Sequence[bytes],
    priority: Priority,
) -> Iterator[list[tuple[bytes, Payload]]]:
    """Request chunks from a provider, and verify each one against its hash.

    :returns: batches of (name, data) pairs in the order of ``names``; the data
        is empty for a chunk that the provider did not send
    :raises PeerMisbehaved: a chunk does not match its hash, or the provider
        sent more chunks than requested
    :raises Unreachable, PeerRefused: the request failed
    """
    count = 0
    with provider.chunks(image, manifest, names, priority) as frames:
        for batch in batches_of(frames):
            start, count = count, count + len(batch)
            if count > len(names):
                raise errors.PeerMisbehaved(
                    f'{provider.label} sent more chunks than were requested'
                )
            chunks = list(zip(names[start:count], batch, strict=True))
            for name, data in chunks:
                if data and not _matches(name, data):
                    raise errors.PeerMisbehaved(
                        f'{provider.label} sent data that does not match the '
                        f'hash of chunk {name.hex()}'
                    )
            yield chunks


def fetch_manifest(
    clock: Clock,
    image: str,
    manifest: bytes,
    candidates: Iterable[Candidate],
    reading: ReadPosition | None,
    priority: Priority,
    on_swarm_size: Callable[[int], None],
    retry_until: float,
) -> Iterator[tuple[str, bytes, bytes]]:
    """Download an image's manifest from the first candidate that has it.

    Only the manifest's root is required: the top-level list of its segments,
    which in turn list the chunks. All data is verified. If no candidate
    delivers it, the busy ones are retried.

    :param reading: the position of a reading client, or None. If given, the
        same response also carries the first segment and chunk that the client
        needs. Separate requests would cost a round trip each.
    :param on_swarm_size: called with the number of other nodes that are
        fetching the image, if the provider reports it
    :param retry_until: monotonic time; the first pass over the candidates that
        starts at or after it is the last one
    :returns: (provider label, hash, data) for each received item
    :raises ImageDataUnavailable: no candidate delivered the manifest
    """
    attempts: dict[str, tuple[Candidate, Exception | None]] = {}
    remaining = list(candidates)
    while True:
        is_last_pass = clock.monotonic() >= retry_until
        for candidate in remaining:
            provider = candidate.provider
            has_manifest, cause = False, None
            try:
                for name, data in _fetch_from(
                    provider, image, manifest, reading, priority, on_swarm_size
                ):
                    has_manifest = True
                    yield provider.label, name, data
            except FAILURES as error:
                cause = error
            if has_manifest:
                return  # Anything that is still missing is fetched normally.
            attempts[candidate.node] = candidate, cause
        remaining = [
            candidate
            for candidate in remaining
            if isinstance(attempts[candidate.node][1], errors.PeerBusy)
        ]
        if is_last_pass or not remaining:
            raise unavailable_error(image, 1, attempts.values())
        clock.sleep(_BUSY_RETRY_SECONDS)


def _fetch_from(
    provider: ChunkProvider,
    image: str,
    manifest: bytes,
    reading: ReadPosition | None,
    priority: Priority,
    on_swarm_size: Callable[[int], None],
) -> Iterator[NamedChunk]:
    if reading is not None:
        request = FirstRequest(
            image,
            manifest,
            reading.start,
            reading.stop,
            _FIRST_CHUNKS,
            priority,
            on_swarm_size,
        )
        with provider.first_request(request) as frames:
            yield from _verify_frames(
                provider.label, manifest, reading.start, frames
            )
        return
    for ((name, data),) in fetch_verified(
        provider, image, manifest, [manifest], priority
    ):
        if data:
            yield name, data_of(name, data)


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


def unavailable_error(
    image: str,
    count: int,
    attempts: Iterable[tuple[Candidate, Exception | None]],
) -> errors.ImageDataUnavailable:
    """Build the error for chunks of an image that no provider could deliver.

    The error has a detailed message for the log and a brief one for API users.

    :param count: number of missing chunks
    :param attempts: (source, exception) for each source that was tried; the
        exception is None if the source did not have the chunks
    """
    causes, brief, failures = [], [], []
    for candidate, cause in attempts:
        label = candidate.provider.label
        if cause is None:
            causes.append(f'{label} does not have the chunks')
            brief.append(f'{label} does not have the image data')
            continue
        # A source without a rank is not known to have the image, or is down,
        # which raises an alert of its own.
        if candidate.rank is not None:
            failures.append(cause)
        detail = str(cause)
        causes.append(detail if label in detail else f'{label}: {detail}')
        summary = next(
            (
                description
                for kind, description in _FAILURES.items()
                if isinstance(cause, kind)
            ),
            'failed',
        )
        brief.append(f'{label} {summary}')
    if len(brief) > _MAX_NAMED_PROVIDERS:
        brief[_MAX_NAMED_PROVIDERS:] = [
            f'and {len(brief) - _MAX_NAMED_PROVIDERS} more'
        ]
    no_sources = 'no other site is configured'
    return errors.ImageDataUnavailable(
        f'image {image}: {count} chunks are not at this site and could not be '
        f'fetched: {"; ".join(causes) or no_sources}',
        '; '.join(brief) or no_sources,
        # One site's pause must not hide the failure of another replica.
        is_paused=bool(failures)
        and all(
            isinstance(cause, errors.TransferPaused) for cause in failures
        ),
    )
