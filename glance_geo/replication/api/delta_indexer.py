# SPDX-License-Identifier: Apache-2.0
"""The sender's knowledge of which data resembles a requested image.

Random samples show which of the requester's images are useful as delta bases.
An index of those bases then finds similar data for each chunk. Both are built
in the background, and both look inside compressed qcow2 clusters.
"""

import contextlib
import functools
import logging
import random
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence

from glance_geo.core import errors
from glance_geo.core.images import qcow2, similarity
from glance_geo.core.images.deltas import SimilarityIndex
from glance_geo.core.images.qcow2 import Layout, Span
from glance_geo.core.images.similarity import ContentSample
from glance_geo.core.transfer import delta_frames
from glance_geo.core.transfer.delta_frames import FrameEncoder, IndexedSlice
from glance_geo.replication.runtime.cache import ExpiringCache
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.transfer.local_image import LocalImage
from glance_geo.replication.transfer.seeder import Seeder

LOG = logging.getLogger(__name__)

# The maximum number of indexes, and the data that one index or sample covers.
# A full index takes about 30 MB, and a sample 100 kB.
_INDEXES = 4
_SAMPLES = 128
_MAX_BYTES = 2_000_000_000
_MAX_SPANS = 49152
_IDLE_SECONDS = 60.0
# A waiting request occupies one of few threads, so the requester asks again
# after this time.
_WAIT_SECONDS = 0.5
_TESTED_RUNS = 4
_LOAD_BATCH = 16
# Size of the table of seen chunks. Names are hashes, so 22 bits distinguish
# nearly all of them.
_MARKS = 1 << 22

_IndexKey = tuple[bytes, frozenset[bytes]]
"""(manifest of the requested image, manifests of the bases)"""
_ImageSpan = tuple[LocalImage, Span]


class _Index:
    """The slices of the bases for one requested image.

    :ivar slices: can be searched while it is still incomplete
    """

    def __init__(self) -> None:
        self.slices = SimilarityIndex[IndexedSlice]()
        self.built = threading.Event()


class _Sample:
    """A sample of one image.

    :ivar content: None until ``built`` is set, and if the image is unreadable
    :ivar is_reproducible: False if another zlib compressed the image, which
        can then serve as a base but cannot be sent as deltas
    """

    def __init__(self) -> None:
        self.content: ContentSample | None = None
        self.is_reproducible = True
        self.built = threading.Event()


def _mark(name: bytes) -> int:
    return int.from_bytes(name[:4]) % _MARKS


def _within_limits(spans: Iterable[_ImageSpan]) -> list[_ImageSpan]:
    selected: list[_ImageSpan] = []
    size = 0
    for image, span in spans:
        size += qcow2.inflated_size(span)
        if size > _MAX_BYTES or len(selected) == _MAX_SPANS:
            break
        selected.append((image, span))
    return selected


class DeltaIndexer:
    """Prepares deltas against images that the requester has. Thread-safe."""

    def __init__(self, runtime: Runtime, seeder: Seeder):
        self._clock = runtime.clock
        self._scheduler = runtime.scheduler
        self._seeder = seeder
        self._indexes = ExpiringCache[_IndexKey, _Index](
            runtime, _INDEXES, _IDLE_SECONDS
        )
        self._samples = ExpiringCache[bytes, _Sample](
            runtime, _SAMPLES, _IDLE_SECONDS
        )
        self._sampling = runtime.limit(1)

    def rank(
        self, target: LocalImage, candidates: Mapping[int, LocalImage]
    ) -> list[int] | None:
        """Return the keys of the candidates that resemble an image, best
        first.

        :returns: None if no match is known yet, but sampling continues
        """
        deadline = self._clock.monotonic() + _WAIT_SECONDS

        def wait(sample: _Sample) -> bool:
            seconds = max(0.0, deadline - self._clock.monotonic())
            return self._clock.wait(sample.built, seconds)

        if not wait(wanted := self._sample(target)):
            return None
        if wanted.content is None or not wanted.is_reproducible:
            return []
        scores: dict[int, float] = {}
        for key, candidate in candidates.items():
            if not wait(sample := self._sample(candidate)):
                if not scores:
                    return None
                break
            if sample.content is not None:
                score = wanted.content.shared_fraction(sample.content)
                if score >= similarity.MIN_SHARED_FRACTION:
                    scores[key] = score
        return sorted(scores, key=scores.__getitem__, reverse=True)

    def open(
        self,
        target: LocalImage,
        bases: Mapping[int, LocalImage],
        inflate: bool,
        may_defer: bool,
    ) -> FrameEncoder | None:
        """Return the encoder for one response.

        :param bases: images that both nodes store, by their position in the
            request
        :param inflate: send compressed qcow2 clusters inflated where that
            saves bytes
        :param may_defer: return None while the bases are being indexed,
            instead of an encoder that finds fewer deltas
        """
        index = self._index(target, list(bases.values()))
        if index is None:
            return FrameEncoder(target, Layout(), {}, SimilarityIndex())
        if may_defer and not self._clock.wait(index.built, _WAIT_SECONDS / 4):
            return None
        layout = self._seeder.layout(target) if inflate else Layout()
        return FrameEncoder(target, layout, bases, index.slices)

    def _distinct_spans(
        self, images: Iterable[LocalImage], seen: bytearray
    ) -> Iterator[_ImageSpan]:
        """Yield the spans of the chunks that are not marked in ``seen``."""
        for image in images:
            layout, previous = self._seeder.layout(image), None
            for name, chunk in image.chunks():
                if seen[_mark(name)]:
                    continue
                seen[_mark(name)] = 1
                for span in layout.split(chunk.offset, chunk.end):
                    if span != previous:
                        yield image, span
                    previous = span

    # -- samples ----------------------------------------------------------
    def _sample(self, image: LocalImage) -> _Sample:
        new_sample = _Sample()
        sample = self._samples.get_or_add(image.manifest, new_sample)
        if sample is None:  # Too many images are being compared: never built.
            return new_sample
        if sample is new_sample:
            self._sampling.spawn(
                'delta-sample',
                functools.partial(self._build_sample, sample, image.clone()),
            )
        return sample

    def _build_sample(self, sample: _Sample, image: LocalImage) -> None:
        with _building(sample.built):
            spans = _within_limits(
                self._distinct_spans([image], bytearray(_MARKS))
            )
            chosen, fraction = similarity.choose_sample(
                [span for _, span in spans], random.Random(image.manifest)
            )
            read = functools.partial(delta_frames.read_slices, image)
            runs = [span for span in chosen if span.cluster_bits]
            sample.is_reproducible = not runs or any(
                delta_frames.reproduce(image, run, read(run))
                for run in runs[:_TESTED_RUNS]
            )
            sample.content = (
                ContentSample(
                    (data for span in sorted(chosen) for data in read(span)),
                    fraction,
                )
                if chosen
                else None
            )
        if sample.content is None:  # The replica may be complete later.
            self._samples.discard(image.manifest)

    # -- indexes ----------------------------------------------------------
    def _index(
        self, target: LocalImage, bases: Sequence[LocalImage]
    ) -> _Index | None:
        """Return the index for an image and its bases, starting to build it if
        necessary.

        The result is None if there are no bases, or too many indexes exist.
        """
        if not bases:
            return None
        key = target.manifest, frozenset(base.manifest for base in bases)
        # Evicting an index that is in use would only cause it to be rebuilt.
        new_index = _Index()
        index = self._indexes.get_or_add(key, new_index)
        if index is new_index:
            images = [image.clone() for image in (target, *bases)]
            self._scheduler.spawn(
                'delta-index',
                functools.partial(self._build_index, key, new_index, *images),
            )
        return index

    def _build_index(
        self,
        key: _IndexKey,
        index: _Index,
        target: LocalImage,
        *bases: LocalImage,
    ) -> None:
        """Index the chunks that are in the bases but not in the target."""
        with _building(index.built):
            seen = bytearray(_MARKS)
            for name, _ in target.chunks():
                seen[_mark(name)] = 1
            spans = _within_limits(self._distinct_spans(bases, seen))
            index.slices.allocate(
                sum(qcow2.inflated_size(span) for _, span in spans)
            )
            for position, (base, span) in enumerate(spans):
                if not position % _LOAD_BATCH:
                    # Postpone the expiry, or a second build would start.
                    self._indexes.get(key)
                    batch = spans[position : position + _LOAD_BATCH]
                    base.preload(
                        later for image, later in batch if image is base
                    )
                with contextlib.suppress(errors.ChunkMissing):
                    slices = delta_frames.read_slices(base, span)
                    for number, data in enumerate(slices):
                        index.slices.add(
                            IndexedSlice(base.manifest, span, number), data
                        )


@contextlib.contextmanager
def _building(built: threading.Event) -> Iterator[None]:
    """Set an event after a block whose failure only costs bytes."""
    try:
        yield
    except errors.GeoError as error:
        LOG.debug(
            'Cannot read an image for delta compression, so fewer chunks are '
            'sent as deltas: %s',
            error,
        )
    finally:
        built.set()
