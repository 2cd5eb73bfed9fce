# SPDX-License-Identifier: Apache-2.0
"""Who holds an image, and how much of it, as the nodes told.

A node tells of an image singly, or in a page (``core.records.replica_index``).
Who asks here need not know which.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo, holding_id
from glance_geo.core.images.replica_reports import ReplicaReport, is_whole
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement import shards
from glance_geo.core.records import clock, replica_index
from glance_geo.core.records.record import Record
from glance_geo.core.records.replica_index import (
    FILES,
    CompleteReplica,
    IndexPage,
)
from glance_geo.core.records.resolution import shown


@dataclasses.dataclass(frozen=True)
class TimedReport:
    """What a node told of an image.

    :ivar at: when, in microseconds since 1970
    """

    holding: ReplicaReport
    at: int


def of_image(
    log: RecordReader, bits: ImageInfo, nodes: Iterable[str]
) -> Iterator[TimedReport]:
    """Yield what some nodes told of the bits that an image lists, also that
    nothing is there any more. One read of the records.

    :param nodes: by their names
    """
    endings = [
        *([''] if bits.locations else []),
        *([FILES] if bits.files else []),
    ]
    owners = [f'{node}{ending}' for node in nodes for ending in endings]
    for _, single, page in _read(log, bits.image, owners):
        if single is not None:
            told = _singly(single)
            if told is not None and bits.is_of(told.holding):
                yield told
        elif page is not None:
            yield from _in_page(bits, page)


def have_parts(
    log: RecordReader, bits: ImageInfo, held: Iterable[ReplicaReport]
) -> bool:
    """Say whether some nodes have all of an image that is spread, between
    them: fewer sites lack their shares than keep each chunk.

    :param held: what they told
    """
    found = Placement(log, bits, staged=False).spread
    if found is None or not bits.manifests:
        return False
    # What was told of another decision says nothing.
    name, held = shards.layout_id(found.sites, found.each), list(held)
    return all(
        len(
            {*found.sites}
            - {
                its['site']
                for its in held
                if its['manifest'] == manifest.hex()
                and (is_whole(its) or its.get('kept') == name)
            }
        )
        < found.each
        for manifest in bits.manifests
    )


def is_complete(
    log: RecordReader, bits: ImageInfo, reports: Iterable[ReplicaReport]
) -> bool:
    """Return True if replica reports show that all data of an image exists:
    as one complete replica, or as enough shards of a spread image."""
    reports = list(reports)
    return any(map(is_whole, reports)) or have_parts(log, bits, reports)


def _read(
    log: RecordReader, image: str, owners: Iterable[str]
) -> Iterator[tuple[str, Record | None, IndexPage | None]]:
    """Yield (owner, its single holding of an image if that counts, the page
    that may tell of it)."""
    keys = {
        owner: (
            f'holding/{holding_id(image, owner)}',
            replica_index.keys(owner, image),
        )
        for owner in owners
    }
    found = {
        record.key: record
        for record in log.states(
            [key for one, pages in keys.values() for key in (one, *pages)]
        )
        if isinstance(record, Record) and not record.is_marker
    }
    for owner, (one, pages) in keys.items():
        single = found.get(one)
        page = replica_index.latest(
            found[key] for key in pages if key in found
        )
        if single is not None and page is not None and page.has_taken(single):
            single = None
        yield owner, single, page


def _singly(single: Record) -> TimedReport | None:
    holding = shown(single).get('holding')
    return (
        TimedReport(
            holding,
            1000
            * max(
                clock.milliseconds(value.hlc)
                for value in single.fields['holding'].values()
            ),
        )
        if holding
        else None
    )


def _in_page(bits: ImageInfo, page: IndexPage) -> Iterator[TimedReport]:
    for its in _files(bits) if page.owner.endswith(FILES) else _chunks(bits):
        whole = page.find(bits.image, replica_index.bits_of(its))
        if whole is not None:
            yield TimedReport(
                holding_of(page.owner, bits.image, whole, its),
                whole.since * 1_000_000,
            )


def _chunks(bits: ImageInfo) -> list[dict[str, str]]:
    """Return what holdings say of the bits in geo stores that an image
    lists."""
    return [{'manifest': manifest.hex()} for manifest in bits.manifests]


def _files(bits: ImageInfo) -> list[dict[str, str]]:
    """Return the same for ipfs stores."""
    return [
        {'manifest': '', 'cid': each.cid, 'store': each.store}
        for each in sorted(bits.files, key=lambda its: its.uri)
    ]


def holding_of(
    owner: str, image: str, whole: CompleteReplica, its: Mapping[str, str]
) -> dict[str, Any]:
    """Return what a page tells of an image as a holding.

    :param its: the names of the bits
    """
    return {
        'image': image,
        'site': replica_index.site_of(owner),
        'node': owner.removesuffix(FILES),
        'manifest': '',
        'here': 1,
        'total': 1,
        'stored': whole.stored,
        'settled': True,
        **its,
        **({} if whole.source is None else {'source': whole.source}),
    }


def page_of(log: RecordReader, image: str, owner: str) -> IndexPage | None:
    """Return the page in which a node may tell of an image.

    :param owner: the node, with ``FILES`` for its ipfs store
    """
    return replica_index.latest(
        record
        for record in log.states(replica_index.keys(owner, image))
        if isinstance(record, Record)
    )


def by_owner(
    log: RecordReader, image: str, owner: str
) -> tuple[ReplicaReport | None, IndexPage | None]:
    """Return what a node told of an image singly, None if that does not count;
    and the page that may tell of it.

    :param owner: the node, with ``FILES`` for its ipfs store
    """
    ((_, single, page),) = _read(log, image, [owner])
    if single is None:
        return None, page
    return shown(single).get('holding') or {}, page


class ReplicaMap:
    """The sites that hold each of many images, by all that was told.

    With hundreds of sites and 100,000 images that is a lot: an image takes a
    bit for each node.

    :param images: those that are asked about
    :param records: all holdings
    :param counts: says whether a single holding is of what is asked about;
        None: it must be of bits that its image lists
    """

    def __init__(
        self,
        log: RecordReader,
        images: Iterable[ImageInfo],
        records: Iterable[Record],
        counts: Callable[[ReplicaReport], bool] | None = None,
    ):
        listed = {bits.image: bits for bits in images}
        self._counts = counts or (
            lambda holding: (
                holding['image'] in listed
                and listed[holding['image']].is_of(holding)
            )
        )
        self._log = log
        # (site, owner of what was told) -> place of its bit.
        self._places: dict[tuple[str, str], int] = {}
        self._whole: dict[str, int] = {}
        self._some: dict[str, int] = {}
        self._named: dict[int, frozenset[str]] = {}
        marks = {
            replica_index.mark(bits.image, replica_index.bits_of(its)): image
            for image, bits in listed.items()
            for its in (*_chunks(bits), *_files(bits))
        }
        singles, paged = list[Record](), set[str]()
        for record in records:
            page = replica_index.of(record)
            if page is not None:
                paged.add(page.owner)
                self._add_page(page, marks)
            elif not replica_index.is_page(record.id):
                singles.append(record)
        for single in singles:
            self._add_single(single, paged)

    def _bit(self, owner: str, site: str | None = None) -> int:
        key = site or replica_index.site_of(owner), owner
        return 1 << self._places.setdefault(key, len(self._places))

    def _add_page(self, page: IndexPage, marks: Mapping[bytes, str]) -> None:
        bit = self._bit(page.owner)
        for mark in page.marks():
            image = marks.get(mark)
            if image is not None:
                self._set(image, bit, True, True)

    def _add_single(self, single: Record, paged: Collection[str]) -> None:
        owner = replica_index.owner_of(single.id)
        if owner in paged:
            image = replica_index.image_of(single.id)
            told, _ = by_owner(self._log, image, owner)
            if told is None:
                return  # it is in a page
            # What a page tells is older.
            self._set(image, self._bit(owner), False, False)
        holding = shown(single).get('holding')
        if holding and holding['total'] and self._counts(holding):
            self._set(
                holding['image'],
                self._bit(owner, holding['site']),
                is_whole(holding),
                True,
            )

    def _set(self, image: str, bit: int, whole: bool, some: bool) -> None:
        for found, has in ((self._whole, whole), (self._some, some)):
            found[image] = found.get(image, 0) & ~bit | (bit if has else 0)

    def _sites(self, bits: int) -> frozenset[str]:
        # Most images are at the same sites as many others.
        if bits not in self._named:
            self._named[bits] = frozenset(
                site
                for (site, _), place in self._places.items()
                if bits >> place & 1
            )
        return self._named[bits]

    def whole(self) -> dict[str, frozenset[str]]:
        """Return image -> the sites that hold all of it."""
        return {
            image: self._sites(bits)
            for image, bits in self._whole.items()
            if bits
        }

    def complete_at(self, image: str) -> frozenset[str]:
        """Return the sites that hold all of an image."""
        return self._sites(self._whole.get(image, 0))

    def some_at(self, image: str) -> frozenset[str]:
        """Return the sites that hold some of an image."""
        return self._sites(self._some.get(image, 0))
