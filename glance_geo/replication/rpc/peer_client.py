# SPDX-License-Identifier: Apache-2.0
"""Asking another node's agent."""

import contextlib
import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from glance_geo.core import errors
from glance_geo.core.records import stability_rounds, validation, vectors
from glance_geo.core.records.record import Context
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.topology import Address
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import (
    DeltaBase,
    FirstRequest,
    PositionedNames,
)
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.credentials import TLS
from glance_geo.replication.rpc import chunk_positions, framing
from glance_geo.replication.rpc.deadlines import MinimumRatePolicy
from glance_geo.replication.rpc.delta_frames import DeltaFrameReader
from glance_geo.replication.rpc.http_client import (
    DEFAULT_RATE_POLICY,
    TEXT_MAXIMUM,
    PeerHTTPClient,
)
from glance_geo.replication.rpc.vector_cache import Heard

# What is left of the weight of earlier measurements of the rate with each.
_KEPT = 0.7
# A transfer says something of a link's speed from so many bytes on.
_MEASURABLE = 256 * 1024


class PeerClient(PeerHTTPClient):
    """Asks one other node. Every call may be repeated.

    :param own: returns where this site is reached; None: nobody is told
    :ivar rate: smoothed bytes per second of transfers; None before the first
    """

    def __init__(
        self,
        site: str,
        host: str,
        port: int,
        tls: TLS,
        timeout: float,
        pace: MinimumRatePolicy = DEFAULT_RATE_POLICY,
        check: Callable[[Certificate], object] = lambda its: None,
        own: Callable[[], Address | None] = lambda: None,
    ):
        super().__init__(site, host, port, tls, timeout, pace, check)
        self._own = own
        self._heard = Heard()
        self.rate: float | None = None
        self._measured_seconds = 0.0

    @property
    def vector(self) -> Context | None:
        """What the node had when it told last; None: nothing is known."""
        return self._heard.vector

    def hint(self, news: Context | None = None) -> None:
        """Tell the node that there is something new here.

        :param news: all that is; None: it has to look itself
        """
        with self._request(
            '/v1/hint', {'news': news} if news else {}
        ) as answer:
            # To its end, or the connection can't be used again.
            self._body(answer, TEXT_MAXIMUM)

    @contextmanager
    def records(
        self,
        vector: dict[str, int],
        bootstrap: bool | str = False,
        **going_on: Any,
    ) -> Iterator[framing.FrameReader]:
        """Ask for the records that are newer than a vector, or for a page
        of them.

        The frames are encoded records; the last one is the node's vector, or
        what ``pages.Page.end`` returns.

        :param bootstrap: this site begins anew, retired or not;
            ``wire.FETCH``: it will
        :param going_on: ``marked``, as the page before said
        """
        rest = {'bootstrap': bootstrap, **going_on}
        own = self._own()
        if own is not None:
            rest['address'] = str(own)
        with contextlib.ExitStack() as stack:
            try:
                frames = stack.enter_context(
                    self._records({**self._heard.question(vector), **rest})
                )
            except errors.VectorNotCached:
                if self._heard.vector is None:
                    raise
                self._heard.vector = None
                frames = stack.enter_context(
                    self._records({**self._heard.question(vector), **rest})
                )
            yield frames
            if frames.last is not None:
                theirs, _, _, knows_differences = (
                    validation.parse_page_trailer(
                        framing.unpack(frames.last), vector
                    )
                )
                self._heard.vector = theirs if knows_differences else None

    def _records(
        self, document: dict[str, Any]
    ) -> AbstractContextManager[framing.FrameReader]:
        return self._frames(
            '/v1/records',
            document,
            framing.RECORD_MAXIMUM,
            framing.RECORD_SKIP_LIMIT,
            framing.FRAMES_MAXIMUM,
        )

    @contextmanager
    def states(self, keys: Sequence[str]) -> Iterator[framing.FrameReader]:
        """Ask for records by their keys; the frames are encoded records."""
        with self._frames(
            '/v1/states',
            {'keys': list(keys)},
            framing.RECORD_MAXIMUM,
            framing.RECORD_SKIP_LIMIT,
        ) as frames:
            frames.max_frames = len(keys)
            yield frames

    def digest(self, document: dict[str, Any]) -> dict[str, Any]:
        """Ask what ``audit.answer`` answers."""
        return self.ask('/v1/digest', document)

    def ranges(self, sums: Mapping[str, bytes]) -> object:
        """Ask what ``ranges.answer`` answers of some ranges; None: the node
        has not read its records yet.

        :param sums: of the parts of each range here
        """
        return self.ask('/v1/ranges', {'ranges': dict(sums)}).get('ranges')

    def round(self, mine: Round | None) -> Round | None:
        """Exchange what is known of the present round."""
        base = self._heard.vector or {}
        try:
            answer = self._round(mine, base)
        except errors.VectorNotCached:
            base = {}
            answer = self._round(mine, base)
        found = answer.get('round')
        return (
            None
            if found is None
            else stability_rounds.from_document(found, base)
        )

    def _round(self, mine: Round | None, base: Context) -> dict[str, Any]:
        return self.ask(
            '/v1/round',
            {
                'base': vectors.digest(base) if base else None,
                'round': None
                if mine is None
                else stability_rounds.to_document(mine, base),
            },
        )

    def ask(self, path: str, document: dict[str, Any]) -> dict[str, Any]:
        """Make a call whose answer is one map."""
        with self._request(path, document) as answer:
            found = framing.unpack(self._body(answer), framing.RECORD_MAXIMUM)
        if not isinstance(found, dict):
            raise errors.PeerMisbehaved(f'{path}: the answer is no map')
        return found

    @contextmanager
    def chunks(
        self,
        image: str,
        manifest: bytes,
        names: Sequence[bytes],
        priority: Priority = Priority.READ,
    ) -> Iterator[framing.FrameReader | DeltaFrameReader]:
        """Ask for chunks of an image.

        There is one frame per name, in order; an empty one says that the
        node does not give it.

        :raises BaseMissing: the rest has to be asked for without ``bases``
        """
        bases: Sequence[DeltaBase] = ()
        asked: dict[str, Any] = {
            'image': image,
            'manifest': manifest,
            'purpose': int(priority),
        }
        if isinstance(names, PositionedNames):
            if not names.once:
                # It fetches the image too, and gives it to several.
                asked['level'] = min(
                    framing.LEVEL, framing.level_for(self.rate)
                )
            if (self.rate or math.inf) < framing.DELTA_RATE_THRESHOLD:
                bases = names.bases()
            path, selection = (
                framing.PARTS,
                chunk_positions.encode_selection(names, bases),
            )
        else:
            path, selection = framing.CHUNKS, {'names': list(names)}
        with self._give(path, {**asked, **selection}, len(names)) as frames:
            yield DeltaFrameReader(frames, bases) if bases else frames
            if frames.last is not None and frames.count < len(names):
                raise errors.PeerMisbehaved(
                    f'{self.label} told of {frames.count} chunks where '
                    f'{len(names)} were asked for'
                )
            if isinstance(names, PositionedNames) and frames.last:
                names.on_swarm_info(
                    chunk_positions.parse_swarm_info(frames.last)
                )

    @contextmanager
    def first_request(
        self, asked: FirstRequest
    ) -> Iterator[framing.FrameReader]:
        """Ask for what a read needs to begin."""
        with self._give(
            framing.PARTS,
            {
                'image': asked.image,
                'manifest': asked.manifest,
                'start': asked.start,
                'stop': asked.stop,
                'most': asked.limit,
                'purpose': int(asked.priority),
            },
            asked.limit + 2,
        ) as frames:
            yield frames
            if frames.last:
                asked.on_swarm_size(
                    chunk_positions.parse_swarm_size(frames.last)
                )

    @contextmanager
    def _give(
        self, path: str, document: dict[str, Any], most: int
    ) -> Iterator[framing.FrameReader]:
        with self._frames(
            path,
            {'level': framing.level_for(self.rate), **document},
            framing.BLOB_MAXIMUM,
        ) as frames:
            frames.max_frames = most
            began, before = time.monotonic(), self.bytes_received
            yield frames
            self._measure(
                self.bytes_received - before,
                time.monotonic() - began,
                'bases' in document,
            )

    def _measure(self, received: int, seconds: float, is_least: bool) -> None:
        """Learn from a transfer how many bytes a second the link carries.

        Each counts by how long it took: a short one finds bytes that have
        waited in the kernel, and seems faster than the link is.

        :param is_least: it may carry more than what was made of chunks
        """
        if received >= _MEASURABLE and seconds > 0:
            with self._lock:
                rate, before = received / seconds, self.rate or 0.0
                if is_least:
                    rate = max(rate, before)
                total = _KEPT * self._measured_seconds + seconds
                self.rate = before + (rate - before) * seconds / total
                self._measured_seconds = total

    def keep(self, image: str, manifest: bytes) -> None:
        """Ask the node to promise that it keeps an image's copy."""
        self.ask('/v1/keep', {'image': image, 'manifest': manifest})

    def standing(self) -> bytes:
        """Ask for this site's own encoded record, as the node has it; also
        answered where this site was retired."""
        with self._request('/v1/standing', {}) as answer:
            return self._body(answer)

    def claim_home(self, image: str) -> bytes:
        """Ask an image's home to hand over; return the encoded record."""
        with self._request('/v1/home', {'image': image}) as answer:
            return self._body(answer)
