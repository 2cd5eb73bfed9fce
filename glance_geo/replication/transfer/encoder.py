# SPDX-License-Identifier: Apache-2.0
"""Encodes all blocks of one image, against the best of some possible bases.

This takes a CPU minute or more for each GB, so the agent runs it in a child
process at the lowest priority. It only reads the chunk store.
"""

import contextlib
import itertools
import random
from collections.abc import Callable, Container, Generator, Iterator, Sequence
from typing import Any, NamedTuple

from glance_geo.core import errors
from glance_geo.core.images import qcow2, similarity
from glance_geo.core.images.qcow2 import Layout, Span
from glance_geo.core.images.similarity import ContentSample, SimilarityIndex
from glance_geo.core.interfaces.chunks import ChunkReader
from glance_geo.core.transfer import encoded_blocks
from glance_geo.core.transfer.blocks import Block, ImageData, positions_in
from glance_geo.replication.transfer.local_image import LocalImage

MAX_RATIO = 0.95
"""An encoded block is used only below this fraction of the stored size."""
# Only the first 32 GB of an image are examined, to bound the memory.
_MAX_BLOCKS = 16384
# Only this much of the base is indexed, for the same reason.
_MAX_INDEXED_BYTES = 8 << 30
_BATCH_BYTES = 4 << 20


class Job(NamedTuple):
    """The work for one run of the encoder.

    :ivar candidates: the possible bases. None stands for no base, and is
        chosen if no other candidate resembles the image.
    :ivar cached: for each candidate, the blocks that need no encoding
    :ivar is_reversed: start with the last block
    """

    data: ImageData
    candidates: list[ImageData | None]
    cached: list[list[int]]
    is_reversed: bool = False


class Output(NamedTuple):
    """One result of a job. The first only announces the chosen candidate.

    :ivar choice: the position of the base among the candidates
    :ivar data: the encoded block; empty if the stored form is about as small
    """

    choice: int
    number: int | None = None
    data: bytes = b''


Runner = Callable[[Job], Generator[Output, None, None]]
"""Runs a job until it ends or the generator is closed. Raises ``GeoError``."""


def run(store: ChunkReader, job: Job) -> Generator[Output, None, None]:
    """Run a job in the calling thread; see ``Runner``."""
    image = LocalImage(store, job.data)
    candidates = [data and LocalImage(store, data) for data in job.candidates]
    base = _choose_base(image, [c for c in candidates if c])
    if base not in candidates:
        return
    choice = candidates.index(base)
    yield Output(choice)
    cached = set(job.cached[choice])
    if cached.issuperset(block.number for block in _blocks(image)):
        return
    # Without a base, inflating saves too little for the receiver's work.
    layout = _layout(image) if base else Layout()
    index = _index(base, _names(image)) if base else SimilarityIndex[Span]()
    masks = _first_occurrences(image, _names(base) if base else set())
    for number in sorted(masks.keys() - cached, reverse=job.is_reversed):
        block, mask = image.index.block(number), masks[number]
        names = [block.names[n] for n in positions_in(mask)]
        data = encoded_blocks.encode(image, layout, block, mask, base, index)
        places = store.view([job.data.image], job.data.manifest).locate(names)
        stored = sum(place.stored for place in places.values())
        is_useful = len(data) < MAX_RATIO * stored
        yield Output(choice, block.number, data if is_useful else b'')


def _first_occurrences(image: LocalImage, seen: set[bytes]) -> dict[int, int]:
    """Return, by block, the mask of the chunks that are neither in an earlier
    block nor in ``seen``. Adds them to that set.
    """
    masks = {}
    for block in _blocks(image):
        masks[block.number] = block.mask_of(set(block.names) - seen)
        seen.update(block.names)
    return masks


def _blocks(image: LocalImage) -> Iterator[Block]:
    return itertools.islice(image.index.data_blocks(), _MAX_BLOCKS)


def _names(image: LocalImage) -> set[bytes]:
    return {name for block in _blocks(image) for name in block.names}


def _layout(image: LocalImage) -> Layout:
    return qcow2.read_layout(image.read, image.index.root.size)


def _spans(image: LocalImage, excluded: Container[bytes] = ()) -> list[Span]:
    """Return the image's distinct chunks, or the runs of clusters in them."""
    layout = _layout(image)
    chunks: dict[bytes, tuple[int, int]] = {}
    for block in _blocks(image):
        for name, length, offset in zip(*block[1:], strict=True):
            if name not in excluded:
                chunks.setdefault(name, (offset, offset + length))
    return sorted(
        {span for chunk in chunks.values() for span in layout.split(*chunk)}
    )


def _contents(
    image: LocalImage, spans: Sequence[Span]
) -> Iterator[tuple[Span, bytes]]:
    """Yield spans with their inflated data, reading a few MB at a time."""
    count = max(
        1, _BATCH_BYTES // max(map(qcow2.inflated_size, spans), default=1)
    )
    for start in range(0, len(spans), count):
        batch = spans[start : start + count]
        yield from zip(
            batch, encoded_blocks.inflate_all(image, batch), strict=True
        )


def _index(base: LocalImage, shared: set[bytes]) -> SimilarityIndex[Span]:
    """Index the data of the base that the update has changed."""
    spans = _spans(base, shared)
    sizes = itertools.accumulate(map(qcow2.inflated_size, spans))
    totals = [size for size in sizes if size <= _MAX_INDEXED_BYTES]
    index = SimilarityIndex[Span](max(totals, default=0))
    for span, data in _contents(base, spans[: len(totals)]):
        index.add(span, data)
    return index


def _choose_base(
    image: LocalImage, candidates: Sequence[LocalImage]
) -> LocalImage | None:
    """Return the candidate that shares the most chunks with an image. If none
    shares any, as after compression, compare samples of their content.
    """
    for describe, compare in _COMPARISONS if candidates else ():
        description, scores = describe(image), {}
        for candidate in candidates:
            # A candidate may have been evicted or damaged.
            with contextlib.suppress(
                errors.ChunkMissing, errors.ManifestInvalid
            ):
                scores[candidate] = compare(description, describe(candidate))
        if max(scores.values(), default=0) >= similarity.MIN_SHARED_FRACTION:
            return max(scores, key=scores.__getitem__)
    return None


def _sketch(image: LocalImage) -> similarity.Sketch:
    return similarity.sketch([_names(image)])


def _sample(image: LocalImage) -> ContentSample:
    rng = random.Random(image.data.manifest)
    spans, fraction = similarity.choose_sample(_spans(image), rng)
    contents = _contents(image, sorted(spans))
    return ContentSample((data for _, data in contents), fraction)


_COMPARISONS: Sequence[
    tuple[Callable[[LocalImage], Any], Callable[..., float]]
] = (
    (_sketch, similarity.shared_fraction),
    (_sample, ContentSample.shared_fraction),
)
