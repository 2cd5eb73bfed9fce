# SPDX-License-Identifier: Apache-2.0
"""Handles requests from other nodes for chunks of image data.

A chunk is served only as part of an image that is live or in the trash, whose
record lists the requested manifest, and whose placement policy allows the
caller's site to store it. When several nodes download an image at once, each
chunk is sent to one of them. The others are referred to that node, which
applies the same rules.
"""

import contextlib
import functools
import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple, TypeVar

from glance_geo.core import decisions, errors
from glance_geo.core.images import chunker
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.qcow2 import Layout
from glance_geo.core.interfaces.chunks import ChunkReader, ChunkView
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.topology import node_name, site_of
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.delta_frames import ChunkPlace, FrameEncoder
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import MAX_REQUEST_CHUNKS
from glance_geo.replication.api.delta_indexer import DeltaIndexer
from glance_geo.replication.api.work_timer import WorkTimer
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.messages import (
    ChunksRequest,
    CompareRequest,
    CompareResponse,
    FrameStream,
    ImageDataRequest,
    PartsRequest,
    PeerEndpoint,
    SeedingLogPage,
    SwarmSize,
)
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.local_image import LocalImage
from glance_geo.replication.transfer.manifest_index import ManifestIndex
from glance_geo.replication.transfer.seeder import Seeder
from glance_geo.replication.transfer.throttle import RateLimiter

# Number of chunks read from the store at a time while streaming.
_LOAD_BATCH = 32
# A response can take long, so the caller's permission to store the image is
# checked again at this interval.
_CHECK_SECONDS = 1.0
# Small deltas take long to fill a buffer. Data is sent after this much work,
# so that the caller decodes in parallel and does not suspect a stall.
_FLUSH_SECONDS = 0.1

_Request = TypeVar('_Request', bound=ImageDataRequest)
_PositionedName = tuple[int, int, bytes | None]
"""(part, bit mask, name) of one chunk. The name is None if the manifest
segment that lists the chunk is not stored locally.
"""


class _ChunkRequest(NamedTuple):
    """An authorized request by a site for the data of one image.

    :ivar image: the image ID in the request
    :ivar view: the chunks of the image that this node stores
    :ivar level: zstd compression level that the caller requested
    :ivar file: the same data, by byte range
    :ivar deltas: encodes the chunks if the caller has offered delta bases
    :ivar is_stored: send the chunks as they are stored
    """

    site: str
    image: str
    manifest: bytes
    image_info: ImageInfo
    view: ChunkView
    level: int
    file: LocalImage
    timer: WorkTimer
    deltas: FrameEncoder | None = None
    is_stored: bool = False

    def load(self, names: Sequence[bytes]) -> dict[bytes, bytes]:
        """Read chunks; return the bytes to send for each intact one."""
        if not self.is_stored:
            return self.view.load(names)[0]
        return {
            name: framing.stored_frame(chunk)
            for name, chunk in self.view.load_stored(names).items()
        }

    def response(
        self,
        frames: Iterator[bytes],
        chunks: int,
        last: bytes | Callable[[], bytes] = b'',
    ) -> FrameStream:
        """Return a streaming response that contains the given chunks.

        :param chunks: approximate number of chunks, used to tune compression
        :param last: the trailer frame, or a function that returns it
        """
        if self.is_stored:
            return FrameStream(framing.stored_frames(frames, last))
        pieces = framing.frames(
            frames,
            last,
            self.level,
            chunks * chunker.AVERAGE,
            self.timer.is_flush_due,
        )
        return FrameStream(self.timer.measure(pieces))


class _RateLimitedBody:
    """A response body that acquires bandwidth from a rate limiter.

    The server polls ``wait`` without occupying a thread, and does not count
    the delay against the client.

    :param check: raises TransferPaused if an operator has paused the transfer
    """

    def __init__(
        self,
        body: Iterable[bytes],
        limiter: RateLimiter,
        site: str,
        priority: Priority,
        check: Callable[[], None],
    ):
        self._body = body
        self._limiter = limiter
        self._check = check
        self._ticket = limiter.create_ticket(site, priority)
        self._granted = 0

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._body)

    def wait(self, length: int) -> float:
        self._check()
        while self._granted < length:
            more, seconds = self._limiter.try_acquire(
                self._ticket, length - self._granted
            )
            if not more:
                self._limiter.record_wait(self._ticket, seconds)
                return seconds
            self._granted += more
        self._limiter.record_bytes(self._ticket, length, length)
        self._granted -= length
        return 0.0

    def close(self) -> None:
        self._limiter.record_bytes(self._ticket, 0, self._granted)
        self._limiter.release(self._ticket)
        close = getattr(self._body, 'close', None)
        if close is not None:
            close()


class ChunkHandlers:
    """Handles requests from peers for chunks, enforcing the placement policy.

    :param site: name of this site
    :param seeder: tracks which chunks were sent to which node, so that
        nodes that download the same image can fetch them from each other
    :param limiter: the bandwidth limit and the operator's pauses for chunks
        that are sent to other sites
    :ivar sent: total number of chunks sent
    """

    def __init__(
        self,
        runtime: Runtime,
        site: str,
        records: RecordReader,
        store: ChunkReader,
        seeder: Seeder,
        limiter: RateLimiter,
    ):
        self._clock = runtime.clock
        self._limiter = limiter
        self._site = site
        self._records = records
        self._store = store
        self._seeder = seeder
        self._delta_indexer = DeltaIndexer(runtime, seeder)
        self.sent = 0

    def endpoints(self) -> list[PeerEndpoint]:
        """Return the rows for the server's route table."""
        return [
            messages.CHUNKS.bind(
                functools.partial(self._throttled, self._serve_by_name)
            ),
            messages.PARTS.bind(
                functools.partial(self._throttled, self._serve_by_position)
            ),
            messages.COMPARE.bind(
                functools.partial(self._throttled, self._compare)
            ),
        ]

    def _throttled(
        self,
        serve: Callable[[str, _Request], FrameStream],
        caller: Certificate,
        message: _Request,
    ) -> FrameStream:
        """Serve a request within the bandwidth limit, from which the nodes of
        this site are exempt.

        :raises TransferPaused: an operator has paused the transfer
        """
        node = node_name(caller.site, caller.node)
        if caller.site == self._site:
            return serve(node, message)

        def check() -> None:
            self._limiter.pauses.check(caller.site, message.image)

        try:
            check()
        except errors.TransferPaused as error:
            raise errors.TransferPaused(
                f'at the sending site, {error}'
            ) from error
        return FrameStream(
            _RateLimitedBody(
                serve(node, message).pieces,
                self._limiter,
                caller.site,
                message.priority,
                check,
            )
        )

    def _compare(self, caller: str, message: CompareRequest) -> FrameStream:
        """Handle ``/v1/compare``: select delta bases among the caller's
        images, and describe the compressed clusters of the requested image.

        :raises PeerRefused: the image is unknown, or the site may not store it
        """
        site = site_of(caller)
        request = self._authorize(site, message.image, message.manifest)
        similar: list[int] | None = []
        if candidates := self._bases(site, message.candidates):
            similar = self._delta_indexer.rank(request.file, candidates)
        sends_layout = similar or not message.candidates
        response = CompareResponse.create(
            similar,
            self._seeder.layout(request.file) if sends_layout else Layout(),
        )
        return request.response(iter(()), 1, messages.encode(response))

    def _serve_by_name(
        self, caller: str, message: ChunksRequest
    ) -> FrameStream:
        """Handle ``/v1/chunks``: stream the chunks that a peer requests by
        name (hash).

        A chunk that is missing, or is not in the image's manifest, is sent as
        an empty frame.

        :param caller: name of the requesting node
        :raises PeerRefused: the image is unknown, or the site may not store it
        """
        names = message.names
        request = self._authorize(
            site_of(caller), message.image, message.manifest, message.level
        )
        unlisted = set(
            self._seeder.find_unlisted(request.view, request.manifest, names)
        )
        return request.response(
            self._load(request, [None if n in unlisted else n for n in names]),
            len(names),
        )

    def _serve_by_position(
        self, caller: str, message: PartsRequest
    ) -> FrameStream:
        """Handle ``/v1/parts``: stream chunks selected by their position in
        the manifest.

        If the request has a byte range (``start``, ``stop``) instead of
        positions, the response contains the manifest and the first chunks
        needed to read that range.

        :param caller: name of the requesting node
        :raises PeerRefused: the image is unknown, or the caller's site may not
            store it
        """
        request = self._authorize(
            site_of(caller), message.image, message.manifest, message.level
        )
        tables = request.file.tables
        request = request._replace(is_stored=message.stored)
        if message.start is not None:
            names = [request.manifest]
            with contextlib.suppress(errors.ChunkMissing):
                names += tables.first_request_names(
                    message.start, message.stop, message.most
                )
            with self._seeder.open_log(request.manifest) as seeding_log:
                others = seeding_log.register_request(
                    caller, self._clock.monotonic()
                )
            return request.response(
                self._load(request, names),
                len(names),
                messages.encode(SwarmSize(others)),
            )
        requested = _names_at(
            tables,
            bitmaps.validate_positions(message.places, MAX_REQUEST_CHUNKS),
        )
        if message.bases and not message.stored:
            encoder = self._delta_indexer.open(
                request.file,
                self._bases(request.site, message.bases),
                message.inflate,
                message.may_defer,
            )
            if encoder is None:
                return request.response(iter(()), 0)
            request = request._replace(deltas=encoder)
        if message.seen is None:
            return request.response(
                self._encode(request, requested), len(requested)
            )
        return self._serve_swarm_request(caller, request, requested, message)

    def _serve_swarm_request(
        self,
        caller: str,
        request: _ChunkRequest,
        requested: Sequence[_PositionedName],
        message: PartsRequest,
    ) -> FrameStream:
        """Send chunks, and report which other nodes have already received
        some.

        If the request has a ``without`` list of nodes that the caller cannot
        use, chunks that were sent to any other node are not sent again.
        """
        without = set(message.without or ())
        seen = message.seen or 0
        limit = message.most
        available: ChunkBitmaps = {}
        placement = decisions.Placement(self._records, request.image_info)
        for part, bit, name in requested:
            if name is not None:
                bitmaps.add(available, part, bit)
        with self._seeder.open_log(request.manifest) as seeding_log:
            # Never refer the caller to a site that may no longer store the
            # image.
            without.update(
                node
                for node in seeding_log.nodes
                if placement.denial(site_of(node)) is not None
            )
            allocated, elsewhere = (
                seeding_log.allocate(
                    caller, available, limit, without, self._clock.monotonic()
                )
                if message.without is not None
                else (bitmaps.first_positions(available.items(), limit), [])
            )

        def trailer() -> bytes:
            with self._seeder.open_log(request.manifest) as seeding_log:
                new_entries, position = seeding_log.entries_since(caller, seen)
            return messages.encode(
                SeedingLogPage(
                    position,
                    [
                        entry
                        for entry in (*elsewhere, *new_entries)
                        if entry.node not in without
                    ],
                    0
                    if request.is_stored
                    else round(request.timer.seconds * 1e6),
                )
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
        selected = [
            (part, bit, name if allocated.get(part, 0) & bit else None)
            for part, bit, name in requested
        ]
        try:
            for (part, bit, _), data in zip(
                requested, self._encode(request, selected), strict=True
            ):
                if data:
                    bitmaps.remove(unsent, part, bit)
                yield data
        finally:
            if unsent:
                with self._seeder.open_log(request.manifest) as seeding_log:
                    for position in unsent.items():
                        seeding_log.cancel_allocation(caller, *position)

    def _encode(
        self, request: _ChunkRequest, selected: Sequence[_PositionedName]
    ) -> Iterator[bytes]:
        """Yield the frame of each chunk, or b'' if the chunk is not sent."""
        chunks = self._load(request, [name for _, _, name in selected])
        if (encoder := request.deltas) is None:
            return chunks
        places = _places_of(request.file.tables, selected)
        return (
            data and encoder.encode(data, place)
            for data, place in zip(chunks, places, strict=True)
        )

    def _load(
        self, request: _ChunkRequest, names: Sequence[bytes | None]
    ) -> Iterator[bytes]:
        """Yield the data of each chunk, or b'' if it is missing or not
        permitted.
        """
        next_check = self._clock.monotonic() + _CHECK_SECONDS
        for start in range(0, len(names), _LOAD_BATCH):
            if self._clock.monotonic() >= next_check:
                if not self._is_still_allowed(request):
                    yield from itertools.repeat(b'', len(names) - start)
                    return
                next_check = self._clock.monotonic() + _CHECK_SECONDS
            batch = names[start : start + _LOAD_BATCH]
            requested = [name for name in batch if name is not None]
            loaded = request.load(requested) if requested else {}
            self.sent += len(loaded)
            yield from (loaded.get(name or b'', b'') for name in batch)

    def _is_still_allowed(self, request: _ChunkRequest) -> bool:
        """Return True if the requesting site is still allowed to store the
        image.
        """
        image_info = decisions.find_image(
            self._records, request.image, request.manifest
        )
        return (
            image_info is not None
            and decisions.denial(self._records, image_info, request.site)
            is None
        )

    def _bases(
        self, site: str, offered: Sequence[tuple[str, bytes]]
    ) -> dict[int, LocalImage]:
        """Return the delta bases in a request that the site is allowed to
        store.

        The keys are the positions of the bases in the request.
        """
        bases = {}
        for position, (image, manifest) in enumerate(offered):
            # A base is optional, so its unreadable record is no error.
            with contextlib.suppress(
                errors.PeerRefused,
                errors.BackendUnavailable,
                errors.RecordCorrupt,
                errors.RecordTooNew,
            ):
                bases[position] = self._authorize(site, image, manifest).file
        return bases

    def _authorize(
        self,
        site: str,
        image: str,
        manifest: bytes,
        level: int = framing.LEVEL,
    ) -> _ChunkRequest:
        """Check that a site may store the image that it requests.

        :raises PeerRefused: the manifest is unknown, or the placement policy
            forbids it
        """
        image_info = decisions.find_image(self._records, image, manifest)
        if image_info is None:
            raise errors.PeerRefused(
                f'site {self._site} has no record of the requested image data'
            )
        denial = decisions.denial(self._records, image_info, site)
        if denial is not None:
            raise errors.PeerRefused(
                f'the image may not be copied to site {site}: {denial}'
            )
        if not 1 <= level <= framing.LEVEL_MAXIMUM:
            level = framing.LEVEL
        view = self._store.view(image_info.names | {image}, manifest)
        return _ChunkRequest(
            site,
            image,
            manifest,
            image_info,
            view,
            level,
            LocalImage(image, manifest, view, self._seeder.tables),
            WorkTimer(self._clock, _FLUSH_SECONDS),
        )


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


def _places_of(
    tables: ManifestIndex, selected: Sequence[_PositionedName]
) -> list[ChunkPlace | None]:
    """Return the place of each chunk in the image; None for a segment of the
    manifest, and for a chunk that is not sent.
    """
    places: list[ChunkPlace | None] = []
    following = ChunkPlace(-1, -1)
    for part, bit, name in reversed(selected):
        if name is None or not bitmaps.table_of(part):
            places.append(None)
            continue
        table = tables.table(bitmaps.table_of(part))
        index = bitmaps.table_index(part, bit)
        end = table.starts[index + 1] if index + 1 < len(table) else table.end
        if end == following.offset:
            end = following.contiguous_end
        following = ChunkPlace(table.starts[index], end)
        places.append(following)
    return places[::-1]
