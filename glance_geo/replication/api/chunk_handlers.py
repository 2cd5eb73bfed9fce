# SPDX-License-Identifier: Apache-2.0
"""Handles requests from other nodes for chunks of image data.

A chunk is served only as part of an image that is not deleted, whose record
lists the requested manifest, and whose placement policy allows the caller's
site to store it. When several nodes download an image at once, each chunk is
sent to one of them. The others are referred to that node, which applies the
same rules.
"""

import contextlib
import functools
import itertools
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import webob

from glance_geo.core import decisions, errors
from glance_geo.core.images import chunker
from glance_geo.core.images.image_info import ImageInfo, find_by_manifest
from glance_geo.core.interfaces.chunks import ChunkReader, ChunkView
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.topology import site_of
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.priority import Priority
from glance_geo.replication.api import messages
from glance_geo.replication.api.delta_encoder import DeltaEncoder
from glance_geo.replication.rpc import framing
from glance_geo.replication.transfer.delta_bases import LocalDeltaBase
from glance_geo.replication.transfer.manifest_index import (
    ManifestIndex,
    TableCache,
)
from glance_geo.replication.transfer.manifest_members import ManifestMembers
from glance_geo.replication.transfer.seeding_logs import SeedingLogs

# Number of chunks read from the store at a time while streaming.
_LOAD_BATCH = 16
# A response can take long, so the caller's permission to store the image is
# checked again at this interval.
_CHECK_SECONDS = 1.0

_PositionedName = tuple[int, int, bytes | None]
"""(part, bit mask, name) of one chunk. The name is None if the manifest
segment that lists the chunk is not stored locally.
"""


class _ChunkRequest(NamedTuple):
    """An authorized request by a site for the data of one image.

    :ivar image: the image ID in the request
    :ivar view: the chunks of the image that this node stores
    :ivar level: zstd compression level that the caller requested
    :ivar encode: converts chunks to response frames, for example to deltas
    """

    site: str
    image: str
    manifest: bytes
    image_info: ImageInfo
    view: ChunkView
    level: int
    encode: Callable[[Iterator[bytes]], Iterator[bytes]] = iter

    def response(
        self,
        frames: Iterator[bytes],
        chunks: int,
        last: bytes | Callable[[], bytes] = b'',
    ) -> webob.Response:
        """Return a streaming response that contains the given chunks.

        :param chunks: approximate number of chunks, used to tune compression
        :param last: the trailer frame, or a function that returns it
        """
        return messages.streamed(
            self.encode(frames), last, self.level, chunks * chunker.AVERAGE
        )


class ChunkHandlers:
    """Handles requests from peers for chunks, enforcing the placement policy.

    :param site: name of this site
    :param seeding_logs: track which chunks were sent to which node, so that
        nodes that download the same image can fetch them from each other
    :ivar sent: total number of chunks sent
    """

    def __init__(
        self,
        site: str,
        records: RecordReader,
        store: ChunkReader,
        seeding_logs: SeedingLogs,
    ):
        self._site = site
        self._records = records
        self._store = store
        self._members = ManifestMembers()
        self._tables = TableCache()
        self._seeding_logs = seeding_logs
        self._delta_encoder = DeltaEncoder()
        self.sent = 0

    def serve_by_name(
        self, peer: str, message: dict[str, Any]
    ) -> webob.Response:
        """Handle ``/v1/chunks``: stream the chunks that a peer requests by
        name (hash).

        A chunk that is missing, or is not in the image's manifest, is sent as
        an empty frame.

        :param peer: name of the requesting site
        :raises PeerRefused: the image is unknown, or the site may not store it
        """
        names = messages.names(message, 'names')
        request = self._authorize(peer, message)
        unlisted = set(
            self._members.find_unlisted(request.view, request.manifest, names)
        )
        return request.response(
            self._load(request, [None if n in unlisted else n for n in names]),
            len(names),
        )

    def serve_by_position(
        self, caller: str, message: dict[str, Any]
    ) -> webob.Response:
        """Handle ``/v1/parts``: stream chunks selected by their position in
        the manifest.

        If the request has a byte range (``start``, ``stop``) instead of
        positions, the response contains the manifest and the first chunks
        needed to read that range.

        :param caller: name of the requesting node
        :raises PeerRefused: the image is unknown, or the caller's site may not
            store it
        """
        request = self._authorize(site_of(caller), message)
        tables = ManifestIndex(lambda: request.view, self._tables)
        if 'bases' in message:
            request = request._replace(
                encode=functools.partial(
                    self._delta_encoder.frames,
                    request.manifest,
                    tables,
                    self._bases(site_of(caller), message),
                    Priority.from_wire(message.get('purpose'))
                    <= Priority.READ,
                )
            )
        if 'start' in message:
            names = [request.manifest]
            with contextlib.suppress(errors.ChunkMissing):
                names += tables.first_request_names(
                    messages.number(message, 'start'),
                    messages.number(message, 'stop'),
                    messages.number(message, 'most'),
                )
            with self._seeding_logs.open(request.manifest) as seeding_log:
                others = seeding_log.register_request(caller, time.monotonic())
            return request.response(
                self._load(request, names),
                len(names),
                framing.pack({'others': others}),
            )
        requested = _names_at(
            tables,
            bitmaps.validate_positions(
                message.get('places'), messages.NAMES_MAXIMUM
            ),
        )
        if 'seen' not in message:
            return request.response(
                self._load(request, [name for _, _, name in requested]),
                len(requested),
            )
        return self._serve_swarm_request(caller, request, requested, message)

    def _serve_swarm_request(
        self,
        caller: str,
        request: _ChunkRequest,
        requested: Sequence[_PositionedName],
        message: dict[str, Any],
    ) -> webob.Response:
        """Send chunks, and report which other nodes have already received
        some.

        If the request has a ``without`` list of nodes that the caller cannot
        use, chunks that were sent to any other node are not sent again.
        """
        without = messages.texts(message, 'without')
        seen = messages.number(message, 'seen')
        limit = messages.number(message, 'most')
        available: ChunkBitmaps = {}
        placement = decisions.Placement(
            self._records, request.image_info, include_prefetch=False
        )
        for part, bit, name in requested:
            if name is not None:
                bitmaps.add(available, part, bit)
        with self._seeding_logs.open(request.manifest) as seeding_log:
            # Never refer the caller to a site that may no longer store the
            # image.
            without.update(
                node
                for node in seeding_log.nodes
                if not placement.at(site_of(node)).allowed
            )
            allocated, elsewhere = (
                seeding_log.allocate(
                    caller, available, limit, without, time.monotonic()
                )
                if 'without' in message
                else (bitmaps.first_positions(available.items(), limit), [])
            )

        def trailer() -> bytes:
            with self._seeding_logs.open(request.manifest) as seeding_log:
                new_entries, position = seeding_log.entries_since(caller, seen)
            return framing.pack(
                {
                    'seen': position,
                    'given': [
                        entry
                        for entry in (*elsewhere, *new_entries)
                        if entry.node not in without
                    ],
                }
            )

        return request.response(
            self._send_allocated(caller, request, requested, allocated),
            bitmaps.count(allocated),
            trailer,
        )

    def _send_allocated(
        self,
        caller: str,
        request: _ChunkRequest,
        requested: Sequence[_PositionedName],
        allocated: ChunkBitmaps,
    ) -> Iterator[bytes]:
        """Yield the allocated chunks, and cancel the allocation of any not
        sent.
        """
        unsent = dict(allocated)
        names = [
            name if allocated.get(part, 0) & bit else None
            for part, bit, name in requested
        ]
        try:
            for (part, bit, _), data in zip(
                requested, self._load(request, names), strict=True
            ):
                if data:
                    bitmaps.remove(unsent, part, bit)
                yield data
        finally:
            if unsent:
                with self._seeding_logs.open(request.manifest) as seeding_log:
                    for position in unsent.items():
                        seeding_log.cancel_allocation(caller, *position)

    def _load(
        self, request: _ChunkRequest, names: Sequence[bytes | None]
    ) -> Iterator[bytes]:
        """Yield the data of each chunk, or b'' if it is missing or not
        permitted.
        """
        next_check = time.monotonic() + _CHECK_SECONDS
        for start in range(0, len(names), _LOAD_BATCH):
            if time.monotonic() >= next_check:
                if not self._is_still_allowed(request):
                    yield from itertools.repeat(b'', len(names) - start)
                    return
                next_check = time.monotonic() + _CHECK_SECONDS
            batch = names[start : start + _LOAD_BATCH]
            requested = [name for name in batch if name is not None]
            loaded, _ = request.view.load(requested) if requested else ({}, [])
            self.sent += len(loaded)
            yield from (loaded.get(name or b'', b'') for name in batch)

    def _is_still_allowed(self, request: _ChunkRequest) -> bool:
        """Return True if the requesting site is still allowed to store the
        image.
        """
        image_info = find_by_manifest(
            self._records.images_of(request.image), request.manifest
        )
        return (
            image_info is not None
            and decisions.decide(
                self._records, image_info, request.site, include_prefetch=False
            ).allowed
        )

    def _bases(
        self, site: str, message: dict[str, Any]
    ) -> dict[int, LocalDeltaBase]:
        """Return the delta bases in a request that the site is allowed to
        store.

        The keys are the positions of the bases in the request.
        """
        bases = {}
        for position, base in enumerate(messages.bases(message)):
            with contextlib.suppress(errors.PeerRefused):
                base_request = self._authorize(site, base)
                bases[position] = LocalDeltaBase(
                    base['image'],
                    base_request.manifest,
                    base_request.view,
                    self._tables,
                )
        return bases

    def _authorize(self, site: str, message: dict[str, Any]) -> _ChunkRequest:
        """Parse a request, and check that the site may store the requested
        image.

        :raises PeerRefused: the manifest is unknown, or the placement policy
            forbids it
        """
        image = messages.text(message, 'image')
        manifest = messages.name(message, 'manifest')
        image_info = find_by_manifest(self._records.images_of(image), manifest)
        if image_info is None:
            raise errors.PeerRefused(
                f'site {self._site} cannot send chunks of image {image}: it '
                'has no record of the requested image data'
            )
        decision = decisions.decide(
            self._records, image_info, site, include_prefetch=False
        )
        if not decision.allowed:
            raise errors.PeerRefused(
                f'the image may not be copied to site {site}: '
                f'{decision.reason}'
            )
        level = message.get('level')
        if (
            not isinstance(level, int)
            or not 1 <= level <= framing.LEVEL_MAXIMUM
        ):
            level = framing.LEVEL
        view = self._store.view(image_info.names | {image}, manifest)
        return _ChunkRequest(site, image, manifest, image_info, view, level)


def _names_at(
    tables: ManifestIndex, requested: ChunkBitmaps
) -> list[_PositionedName]:
    """Look up the names of the chunks at the given manifest positions.

    :raises PeerMisbehaved: a position is outside the manifest
    """
    named: list[_PositionedName] = []
    for part, bit in bitmaps.iter_positions(requested):
        name = None
        try:
            table = tables.table(bitmaps.table_of(part))
            name = table[bitmaps.table_index(part, bit)]
        except errors.ChunkMissing:
            pass  # no chunk is served from a missing segment
        except IndexError as error:
            raise errors.PeerMisbehaved(
                'invalid chunk request: a requested position is outside the '
                "manifest (the image's list of chunks)"
            ) from error
        named.append((part, bit, name))
    return named
