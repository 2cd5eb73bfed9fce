# SPDX-License-Identifier: Apache-2.0
"""Pages of holdings: what a node holds whole, hundreds of images in a record.
Pure functions.

A node tells of each image in a record of its own while something happens to
it: a *single* holding. What has settled goes into a page, and its single
holding out of the way, at every site by itself: a page says up to which write
it has *taken in* the single holdings of its part of the images. What was
written after that counts more than the page.

Images are parted by the first hex digits of a hash of their ids, and a page
that gets too long is split into sixteen; those are united when few images are
left. In a page an image has 15 bytes: its
*mark* of 8 (a hash of its id, and one of the bits that are held), since when,
the stored bytes, and who gave it last.
"""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import itertools
import re
import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core.records.record import Context, Record, includes
from glance_geo.core.records.resolution import shown
from glance_geo.core.topology import incarnation_site

FIELD = 'holdings'
"""The field of a record of the kind ``holding`` that makes it a page."""
FILES = '.ipfs'
"""Ends the name of a node where it tells of what its ipfs store holds."""

IMAGES_MAXIMUM = 16_384
"""Images of a page beyond which it takes in no more; nobody takes a longer
one."""
DEPTH = 3
"""The most hex digits by which images are parted."""

_PREFIX = 'page.'
_ID = re.compile(r'page\.(.+)\.([0-9a-f]{0,3})', re.DOTALL)
_IMAGE_BYTES, _MARK_BYTES = 5, 8
TOLD = struct.Struct('>IHB')
SOURCES_MAXIMUM = 255


@dataclasses.dataclass(frozen=True)
class CompleteReplica:
    """An image that a node holds whole.

    :ivar since: in seconds since 1970
    :ivar stored: bytes that it takes there, rounded up by at most 0.2 %
    :ivar source: who gave some of it last
    """

    since: int
    stored: int
    source: str | None = None


# -- names --------------------------------------------------------------------
# Pages of hundreds of nodes are read for one image.
@functools.lru_cache(maxsize=4096)
def _hash(text: str) -> bytes:
    return hashlib.blake2b(text.encode(errors='replace')).digest()


def part_of(image: str) -> str:
    """Return the hex digits by which an image is parted."""
    return _hash(image)[:2].hex()[:DEPTH]


def mark(image: str, bits: str) -> bytes:
    """Return what stands for some bits of an image in a page.

    :param bits: see ``bits_of``
    """
    return image_mark(image) + _hash(f'{image} {bits}')[:3]


def image_mark(image: str) -> bytes:
    """Return how each mark of an image begins."""
    return _hash(image)[:_IMAGE_BYTES]


def bits_of(holding: Mapping[str, Any]) -> str:
    """Return the name of the bits that a holding is of."""
    if holding.get('cid'):
        return f'{holding.get("store")} {holding["cid"]}'
    return str(holding['manifest'])


def page_id(owner: str, part: str) -> str:
    """Return the id of a page.

    :param owner: the node, with ``FILES`` for its ipfs store
    :param part: the first hex digits of what it is about
    """
    return f'{_PREFIX}{owner}.{part}'


def keys(owner: str, image: str) -> list[str]:
    """Return the keys of the pages that may tell of an image."""
    part = part_of(image)
    return [
        f'holding/{page_id(owner, part[:digits])}'
        for digits in range(DEPTH + 1)
    ]


def larger(id: str) -> list[str]:
    """Return the keys of the pages into which one may have been united."""
    owner, part = owner_of(id), part_told(id)
    return [
        f'holding/{page_id(owner, part[:digits])}'
        for digits in range(len(part))
    ]


def is_page(id: str) -> bool:
    """Say whether a holding's id is that of a page."""
    return id.startswith(_PREFIX)


def owner_of(id: str) -> str:
    """Return the owner of a page or of a single holding; '': there is none."""
    if is_page(id):
        found = _ID.fullmatch(id)
        return found[1] if found else ''
    return id.partition('.')[2]


def image_of(id: str) -> str:
    """Return the image that a single holding is of."""
    return id.partition('.')[0]


def part_told(id: str) -> str:
    """Return the part of the images that a page is about."""
    return id.rpartition('.')[2]


def site_of(owner: str) -> str:
    """Return the site of an owner."""
    return owner.partition('/')[0]


# -- reading ------------------------------------------------------------------
class IndexPage:
    """A page, as it is read.

    :param owner: whose it is
    :param value: of its field
    :param part: of the images that it is about
    """

    def __init__(self, owner: str, value: Mapping[str, Any], part: str = ''):
        self.owner = owner
        self._value = value
        self._part = part

    def __len__(self) -> int:
        return len(self._value['images']) // _MARK_BYTES

    def marks(self) -> Iterator[bytes]:
        """Yield the marks of the images that are whole."""
        yield from _split(self._value['images'], _MARK_BYTES)

    def _place(self, wanted: bytes) -> int | None:
        """Return the place of the first mark that begins so."""
        images: bytes = self._value['images']
        start = images.find(wanted)
        while start % _MARK_BYTES and start > 0:
            start = images.find(wanted, start + 1)
        return None if start < 0 else start // _MARK_BYTES

    def _whole(self, place: int) -> CompleteReplica:
        since, stored, source = TOLD.unpack_from(
            self._value['told'], place * TOLD.size
        )
        return CompleteReplica(
            since,
            _size(stored),
            self._value['sources'][source - 1] if source else None,
        )

    def find(self, image: str, bits: str) -> CompleteReplica | None:
        """Return what is told of some bits of an image; None: nothing."""
        place = self._place(mark(image, bits))
        return None if place is None else self._whole(place)

    def find_any(self, image: str) -> CompleteReplica | None:
        """Return the same, whatever bits of the image they are."""
        place = self._place(image_mark(image))
        return None if place is None else self._whole(place)

    def has_taken(self, single: Record) -> bool:
        """Say whether what a single holding of its owner tells is in the page:
        it counts no more."""
        own = own_writes(single, self.owner)
        return (
            bool(own)
            and includes(self._value['seen'], own)
            and image_mark(image_of(single.id)) not in self.apart
        )

    def has_united(self, part: Record) -> bool:
        """Say whether another page of its owner, of a part of its images, is
        in it: it counts no more.

        One that ended while this one was there did so for that.
        """
        return of(part) is None or includes(
            self._value['seen'], own_writes(part, self.owner)
        )

    @property
    def taken(self) -> list[str]:
        """The images whose single holdings it took in last. Those of another
        part don't count: each is looked for, and all pages could name the
        same thousands."""
        named = (
            _text(each) if isinstance(each, bytes) else each
            for each in self._value['taken']
        )
        return [each for each in named if part_of(each).startswith(self._part)]

    def wholes(self) -> dict[bytes, CompleteReplica]:
        """Return mark -> what is told."""
        return {
            each: self._whole(place) for place, each in enumerate(self.marks())
        }

    @property
    def seen(self) -> Context:
        """Up to which writes of its site it has taken in single holdings."""
        return dict(self._value['seen'])

    @functools.cached_property
    def apart(self) -> frozenset[bytes]:
        """Marks of the images that have single holdings nevertheless."""
        return frozenset(_split(self._value['apart'], _IMAGE_BYTES))


def _split(marks: bytes, size: int) -> list[bytes]:
    return [
        marks[start : start + size] for start in range(0, len(marks), size)
    ]


def is_sound(value: Mapping[str, Any]) -> bool:
    """Say whether what a peer sent as a page can be read as one: all of it is
    there, in order, and not too much.

    :param value: with entries of the right types
    """
    marks = _split(value['images'], _MARK_BYTES)
    apart = _split(value['apart'], _IMAGE_BYTES)
    return (
        len(marks) <= IMAGES_MAXIMUM
        and len(apart) <= IMAGES_MAXIMUM
        and len(value['taken']) <= IMAGES_MAXIMUM
        and all(len(each) == _MARK_BYTES for each in marks[-1:])
        and all(len(each) == _IMAGE_BYTES for each in apart[-1:])
        and all(one < next for one, next in itertools.pairwise(marks))
        and all(one < next for one, next in itertools.pairwise(apart))
        and len(value['told']) == len(marks) * TOLD.size
        and len(value['sources']) <= SOURCES_MAXIMUM
        and all(
            source <= len(value['sources'])
            for _, _, source in TOLD.iter_unpack(value['told'])
        )
    )


def of(record: Record | None) -> IndexPage | None:
    """Return a record as a page; None: it is none, or has ended."""
    if record is None or record.kind != 'holding' or not is_page(record.id):
        return None
    value = shown(record).get(FIELD)
    if not value:
        return None
    return IndexPage(owner_of(record.id), value, part_told(record.id))


def latest(records: Iterable[Record]) -> IndexPage | None:
    """Return the page that counts, of those that may tell of an image: that
    of the smallest part. A part is split by writing the smaller ones first."""
    for record in sorted(records, key=lambda each: -len(part_told(each.id))):
        page = of(record)
        if page is not None:
            return page
    return None


def own_writes(single: Record, owner: str) -> Context:
    """Return the writes of its owner's site that are in a single holding."""
    site = site_of(owner)
    return {
        name: number
        for name, number in single.context.items()
        if incarnation_site(name) == site
    }


def _text(image: bytes) -> str:
    digits = image.hex()
    ends = (0, 8, 12, 16, 20, 32)
    return '-'.join(
        digits[start:end] for start, end in zip(ends, ends[1:], strict=False)
    )


def _size(short: int) -> int:
    return (short & 0x3FF) << (short >> 10)
