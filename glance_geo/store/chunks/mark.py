# SPDX-License-Identifier: Apache-2.0
"""The mark phase of garbage collection: finds the chunks that references
need.
"""

from __future__ import annotations

import dataclasses
import itertools
import operator
import types
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from glance_geo.core.images.manifest import ChunkFilter, all_chunks
from glance_geo.store.chunks.marks import MarkSet
from glance_geo.store.chunks.shared_state import StoreState
from glance_geo.store.chunks.view import SnapshotView

NOTHING: Mapping[tuple[str, bytes], ChunkFilter] = types.MappingProxyType({})


class GCRoot(NamedTuple):
    """An image whose chunks a garbage collection must keep.

    :ivar manifest: hash of the manifest that lists the chunks
    :ivar domain: number of the deduplication domain (per-project or shared
        chunk namespace) that contains the chunks
    :ivar is_copy: True if the image was downloaded, False if it was uploaded
        here
    :ivar entry: hash of the pack entry that backs up the image's index record,
        if any; it must be kept too
    """

    manifest: bytes
    image: str
    domain: int
    is_copy: bool
    entry: bytes | None


def group_by_manifest(
    refs: Iterable[GCRoot],
) -> Iterator[tuple[bytes, list[GCRoot]]]:
    """Group the images that garbage collection must keep by manifest.

    Yields (manifest hash, images), so that a shared manifest is read only
    once.
    """
    manifest = operator.attrgetter('manifest')
    for name, group in itertools.groupby(sorted(refs, key=manifest), manifest):
        yield name, list(group)


class UnreadableManifests(Exception):
    """Garbage collection cannot read manifests that were stored on this node.

    :ivar images: ids of the affected images
    """

    def __init__(self, images: set[str]):
        super().__init__(images)
        self.images = images


@dataclasses.dataclass
class _ManifestUsage:
    """The images and deduplication domains that use one manifest.

    :ivar required: domains in which the chunks are required
    :ivar evictable: domains in which evictable replicas use the chunks
    """

    images: set[str]
    uploaded: bool
    required: set[int]
    evictable: set[int]


def _summarize_usage(
    refs: Iterable[GCRoot], evictable: Container[tuple[str, bytes]]
) -> _ManifestUsage:
    """Summarize the references to one manifest."""
    usage = _ManifestUsage(set(), False, set(), set())
    for ref in refs:
        usage.images.add(ref.image)
        usage.uploaded |= not ref.is_copy
        (
            usage.evictable
            if (ref.image, ref.manifest) in evictable
            else usage.required
        ).add(ref.domain)
    return usage


def _combine_filters(
    manifest: bytes,
    images: Iterable[str],
    partial: Mapping[tuple[str, bytes], ChunkFilter],
) -> ChunkFilter:
    """Return a predicate that selects the chunks that any of the images
    needs.
    """
    predicates = {
        partial.get((image, manifest), all_chunks) for image in images
    }
    if all_chunks in predicates:
        return all_chunks
    return lambda chunk: any(keeps(chunk) for keeps in predicates)


def mark(
    store: StoreState,
    refs: Sequence[GCRoot],
    low: bytes,
    high: bytes,
    evictable: Container[tuple[str, bytes]],
    partial: Mapping[tuple[str, bytes], ChunkFilter] = NOTHING,
) -> tuple[MarkSet, MarkSet]:
    """Find the chunks in use, as the mark phase of garbage collection.

    To limit memory use, only the chunks whose hashes are in [low, high) are
    considered.

    :param refs: the images whose chunks must be kept
    :param evictable: (image id, manifest hash) of the replicas that could be
        evicted
    :param partial: for partial replicas, maps (image id, manifest hash) to a
        predicate that selects the chunks to keep
    :returns: (chunks of required images, chunks of evictable replicas)
    :raises UnreadableManifests: a damaged manifest hides which chunks an image
        needs
    """
    required, evictable_marks = MarkSet(low, high), MarkSet(low, high)
    for ref in refs:
        if ref.entry:
            required.add(ref.domain, [ref.entry])
    unreadable: set[str] = set()
    for manifest, group in group_by_manifest(refs):
        usage = _summarize_usage(group, evictable)
        view = SnapshotView(
            store,
            usage.images,
            manifest,
            sorted(usage.required | usage.evictable),
        )
        for names, is_readable in view.walk(
            _combine_filters(manifest, usage.images, partial)
        ):
            for domain in usage.required:
                required.add(domain, names)
            for domain in usage.evictable:
                evictable_marks.add(domain, names)
            # A replica's manifest part may not have been downloaded yet. That
            # is not damage, and the chunks that the part lists cannot be here
            # either. Nor is a malformed part, which any site can send.
            if not is_readable and (
                usage.uploaded
                or (view.locate(names) and not view.is_malformed(names[0]))
                or store.damaged.has(names[0])
            ):
                unreadable |= usage.images
    if unreadable:
        raise UnreadableManifests(unreadable)
    return required, evictable_marks
