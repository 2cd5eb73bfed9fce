# SPDX-License-Identifier: Apache-2.0
"""What a collection must keep: the chunks that references need."""

from __future__ import annotations

import dataclasses
import itertools
import operator
import types
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from glance_geo.core.images.manifest import Keeps, all_of
from glance_geo.store.chunks.marks import Marks
from glance_geo.store.chunks.shared_state import OpenStore
from glance_geo.store.chunks.view import SnapshotView

NOTHING: Mapping[tuple[str, bytes], Keeps] = types.MappingProxyType({})


class Kept(NamedTuple):
    """A reference, as a collection needs it: there may be very many.

    :ivar is_copy: whether it was fetched, and not uploaded here
    :ivar entry: the name of its own entry in a pack, if it has one
    """

    manifest: bytes
    image: str
    domain: int
    is_copy: bool
    entry: bytes | None


def by_manifest(refs: Iterable[Kept]) -> Iterator[tuple[bytes, list[Kept]]]:
    """Yield each manifest with its references."""
    manifest = operator.attrgetter('manifest')
    for name, its in itertools.groupby(sorted(refs, key=manifest), manifest):
        yield name, list(its)


class Unreadable(Exception):
    """Manifests can't be read, of images that were whole here."""

    def __init__(self, images: set[str]):
        super().__init__(images)
        self.images = images


@dataclasses.dataclass
class _Needed:
    """Who needs a manifest's chunks, in which domains."""

    images: set[str]
    uploaded: bool
    kept: set[int]
    spare: set[int]


def _needs(
    refs: Iterable[Kept], evictable: Container[tuple[str, bytes]]
) -> _Needed:
    """Return what needs a manifest, of its references."""
    found = _Needed(set(), False, set(), set())
    for ref in refs:
        found.images.add(ref.image)
        found.uploaded |= not ref.is_copy
        (
            found.spare
            if (ref.image, ref.manifest) in evictable
            else found.kept
        ).add(ref.domain)
    return found


def _keeps(
    manifest: bytes,
    images: Iterable[str],
    partly: Mapping[tuple[str, bytes], Keeps],
) -> Keeps:
    """Return which chunks any of some images needs."""
    found = {partly.get((image, manifest), all_of) for image in images}
    if all_of in found:
        return all_of
    return lambda chunk: any(keeps(chunk) for keeps in found)


def mark(
    store: OpenStore,
    refs: Sequence[Kept],
    low: bytes,
    high: bytes,
    evictable: Container[tuple[str, bytes]],
    partly: Mapping[tuple[str, bytes], Keeps] = NOTHING,
) -> tuple[Marks, Marks]:
    """Return the names in a range that must stay, and those that only
    evictable copies need.

    :param partly: (image, manifest) of those of which only some chunks are
        needed -> which
    :raises Unreadable: what some images need is not known
    """
    kept, spare = Marks(low, high), Marks(low, high)
    for ref in refs:
        if ref.entry:
            kept.add(ref.domain, [ref.entry])
    unreadable: set[str] = set()
    for manifest, its in by_manifest(refs):
        need = _needs(its, evictable)
        view = SnapshotView(
            store, need.images, manifest, sorted(need.kept | need.spare)
        )
        for names, whole in view.walk(_keeps(manifest, need.images, partly)):
            for domain in need.kept:
                kept.add(domain, names)
            for domain in need.spare:
                spare.add(domain, names)
            # Of a copy, a part may be on its way: then it never was here,
            # nor can be what it names.
            if not whole and (
                need.uploaded
                or view.places(names)
                or store.damaged.has(names[0])
            ):
                unreadable |= need.images
    if unreadable:
        raise Unreadable(unreadable)
    return kept, spare
