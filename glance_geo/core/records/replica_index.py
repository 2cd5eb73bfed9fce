# SPDX-License-Identifier: Apache-2.0
"""Replica index pages, which list hundreds of a node's complete replicas per
record.

While a replica is changing, its node describes it in a separate record, a
*replica report*. Reports of finished replicas are later compacted into a page.
The page has a version vector up to which it includes the reports for its
images, so every site can drop those reports without coordination. A report
that was written later takes precedence over the page.

Images are assigned to pages by a hexadecimal *prefix* of the hash of their
IDs. A page that grows too large is split into sixteen pages, which are merged
again when few images remain. Each image takes 15 bytes: an 8-byte
*fingerprint* (hashes of the image ID and of the data's identity), the
completion time, the stored size, and the last source.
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
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.topology import incarnation_site

FIELD = 'holdings'
"""Field that makes a record of the kind ``holding`` an index page."""
IPFS_SUFFIX = '.ipfs'
"""Suffix of a node's name in the records about its ipfs store."""

IMAGES_MAXIMUM = 16_384
"""Maximum number of images in a page. Larger pages are rejected."""
DEPTH = 3
"""Maximum length of a page's prefix, in hexadecimal digits."""

_PREFIX = 'page.'
_ID = re.compile(r'page\.(.+)\.([0-9a-f]{0,3})', re.DOTALL)
_IMAGE_BYTES, _FINGERPRINT_BYTES = 5, 8
ENTRY_FORMAT = struct.Struct('>IHB')
SOURCES_MAXIMUM = 255


@dataclasses.dataclass(frozen=True)
class CompleteReplica:
    """A replica index entry for an image that a node stores completely.

    :ivar since: completion time, in seconds since 1970
    :ivar stored: disk space in bytes, rounded up by at most 0.2%
    :ivar source: the source from which data was last downloaded, if any
    """

    since: int
    stored: int
    source: str | None = None


# -- names --------------------------------------------------------------------
#
# Cached, because looking up one image reads the pages of hundreds of nodes.
@functools.lru_cache(maxsize=4096)
def _hash(text: str) -> bytes:
    return hashlib.blake2b(text.encode(errors='replace')).digest()


def image_prefix(image: str) -> str:
    """Return the hexadecimal hash prefix that assigns an image ID to a replica
    index page.
    """
    return _hash(image)[:2].hex()[:DEPTH]


def fingerprint(image: str, data_id: str) -> bytes:
    """Return the 8 bytes that identify an image and its data in a replica
    index page.

    :param image: image ID
    :param data_id: identity of the image data, as returned by
        :func:`data_id_of`
    """
    return image_hash(image) + _hash(f'{image} {data_id}')[:3]


def image_hash(image: str) -> bytes:
    """Return the 5-byte hash of an image ID with which its replica index
    entries start.
    """
    return _hash(image)[:_IMAGE_BYTES]


def data_id_of(report: Mapping[str, Any]) -> str:
    """Return a string that identifies the image data in a replica report.

    This is the store name and CID for a file in IPFS, and the manifest ID
    otherwise.
    """
    if report.get('cid'):
        return f'{report.get("store")} {report["cid"]}'
    return str(report['manifest'])


def page_id(owner: str, prefix: str) -> str:
    """Return the record ID of a replica index page.

    :param owner: name of the node, followed by ``IPFS_SUFFIX`` for its ipfs
        store
    :param prefix: hexadecimal hash prefix of the images that the page covers
    """
    return f'{_PREFIX}{owner}.{prefix}'


def keys(owner: str, image: str) -> list[str]:
    """Return the record keys of all replica index pages that could list an
    image.

    :param owner: name of the node whose replicas the pages list
    """
    prefix = image_prefix(image)
    return [
        f'holding/{page_id(owner, prefix[:digits])}'
        for digits in range(DEPTH + 1)
    ]


def parent_keys(id: str) -> list[str]:
    """Return the keys of the replica index pages into which a page may have
    been merged.

    These are the same node's pages with shorter prefixes.

    :param id: record ID of the page
    """
    owner, prefix = owner_of(id), page_prefix(id)
    return [
        f'holding/{page_id(owner, prefix[:digits])}'
        for digits in range(len(prefix))
    ]


def is_page(id: str) -> bool:
    """Return True if a record ID is that of a replica index page, not of a
    replica report.
    """
    return id.startswith(_PREFIX)


def owner_of(id: str) -> str:
    """Return the node name in the record ID of a replica report or index page.

    :returns: '' if the ID is malformed
    """
    if is_page(id):
        match = _ID.fullmatch(id)
        return match[1] if match else ''
    return id.partition('.')[2]


def image_of(id: str) -> str:
    """Return the image ID in the record ID of a replica report."""
    return id.partition('.')[0]


def page_prefix(id: str) -> str:
    """Return the hash prefix of the images that a replica index page covers.

    :param id: record ID of the page
    """
    return id.rpartition('.')[2]


def site_of(owner: str) -> str:
    """Return the site name in a node name of the form ``site/node``."""
    return owner.partition('/')[0]


# -- reading ------------------------------------------------------------------
class IndexPage:
    """Read-only view of one page of the list of a node's complete replicas.

    :param owner: name of the node whose replicas the page lists
    :param value: value of the page record's field
    :param prefix: hexadecimal hash prefix of the images that the page covers
    """

    def __init__(self, owner: str, value: Mapping[str, Any], prefix: str = ''):
        self.owner = owner
        self._value = value
        self._prefix = prefix

    def __len__(self) -> int:
        return len(self._value['images']) // _FINGERPRINT_BYTES

    def fingerprints(self) -> Iterator[bytes]:
        """Yield the 8-byte fingerprint of each complete replica that the page
        lists.
        """
        yield from _split(self._value['images'], _FINGERPRINT_BYTES)

    def _index_of(self, start_bytes: bytes) -> int | None:
        """Return the index of the first fingerprint with the given start, or
        None.
        """
        images: bytes = self._value['images']
        start = images.find(start_bytes)
        while start % _FINGERPRINT_BYTES and start > 0:
            start = images.find(start_bytes, start + 1)
        return None if start < 0 else start // _FINGERPRINT_BYTES

    def _replica_at(self, index: int) -> CompleteReplica:
        since, stored, source = ENTRY_FORMAT.unpack_from(
            self._value['told'], index * ENTRY_FORMAT.size
        )
        return CompleteReplica(
            since,
            _decode_size(stored),
            self._value['sources'][source - 1] if source else None,
        )

    def find(self, image: str, data_id: str) -> CompleteReplica | None:
        """Return the page's entry for a replica of specific image data, or
        None.

        :param image: image ID
        :param data_id: identity of the image data, such as its manifest ID
        """
        index = self._index_of(fingerprint(image, data_id))
        return None if index is None else self._replica_at(index)

    def find_any(self, image: str) -> CompleteReplica | None:
        """Return the page's entry for an image ID, regardless of its data, or
        None.
        """
        index = self._index_of(image_hash(image))
        return None if index is None else self._replica_at(index)

    def includes_report(self, report: Record) -> bool:
        """Return True if this page includes a node's report on one replica.

        The report's record is then obsolete.
        """
        site_writes = owner_writes(report, self.owner)
        return (
            bool(site_writes)
            and includes(self._value['seen'], site_writes)
            and image_hash(image_of(report.id)) not in self.excluded
        )

    def includes_page(self, subpage: Record) -> bool:
        """Return True if a page with a longer prefix has been merged into this
        page.

        The other page is then obsolete. A deleted page counts as merged.

        :param subpage: record of a page of the same node that covers a subset
            of this page's images
        """
        return read_page(subpage) is None or includes(
            self._value['seen'], owner_writes(subpage, self.owner)
        )

    @property
    def compacted_images(self) -> list[str]:
        """IDs of the images whose replica reports were most recently compacted
        into this page.

        Images outside the page's prefix are ignored. Each ID causes a lookup,
        and a malicious peer could list the same thousands in every page.
        """
        images = (
            _format_uuid(image) if isinstance(image, bytes) else image
            for image in self._value['taken']
        )
        return [
            image
            for image in images
            if image_prefix(image).startswith(self._prefix)
        ]

    def replicas(self) -> dict[bytes, CompleteReplica]:
        """Return all complete replicas that the page lists, by their
        fingerprints.
        """
        return {
            key: self._replica_at(index)
            for index, key in enumerate(self.fingerprints())
        }

    @property
    def seen(self) -> Context:
        """Version vector up to which replica reports have been compacted into
        this page.
        """
        return dict(self._value['seen'])

    @functools.cached_property
    def excluded(self) -> frozenset[bytes]:
        """Hashes of the images whose replica reports this page does not
        supersede.
        """
        return frozenset(_split(self._value['apart'], _IMAGE_BYTES))


def _split(data: bytes, size: int) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]


def is_valid_page(value: Mapping[str, Any]) -> bool:
    """Return True if a replica index page from a peer is well-formed.

    Its arrays must be complete, sorted and within the size limits.

    :param value: the page's field value, whose entry types are already checked
    """
    fingerprints = _split(value['images'], _FINGERPRINT_BYTES)
    excluded = _split(value['apart'], _IMAGE_BYTES)
    return (
        len(fingerprints) <= IMAGES_MAXIMUM
        and len(excluded) <= IMAGES_MAXIMUM
        and len(value['taken']) <= IMAGES_MAXIMUM
        and all(
            len(entry) == _FINGERPRINT_BYTES for entry in fingerprints[-1:]
        )
        and all(len(entry) == _IMAGE_BYTES for entry in excluded[-1:])
        and all(
            previous < following
            for previous, following in itertools.pairwise(fingerprints)
        )
        and all(
            previous < following
            for previous, following in itertools.pairwise(excluded)
        )
        and len(value['told']) == len(fingerprints) * ENTRY_FORMAT.size
        and len(value['sources']) <= SOURCES_MAXIMUM
        and all(
            source <= len(value['sources'])
            for _, _, source in ENTRY_FORMAT.iter_unpack(value['told'])
        )
    )


def read_page(record: Record | None) -> IndexPage | None:
    """Return the replica index page in a record, or None if it is not a page
    or is deleted.
    """
    if record is None or record.kind != 'holding' or not is_page(record.id):
        return None
    value = resolved_values(record).get(FIELD)
    if not value:
        return None
    return IndexPage(owner_of(record.id), value, page_prefix(record.id))


def authoritative_page(records: Iterable[Record]) -> IndexPage | None:
    """Return the authoritative one among the replica index pages that could
    list an image.

    This is the existing page with the longest prefix, because a split writes
    the new pages before it deletes the old one.

    :returns: None if none of the records is an existing page
    """
    for record in sorted(
        records, key=lambda candidate: -len(page_prefix(candidate.id))
    ):
        page = read_page(record)
        if page is not None:
            return page
    return None


def owner_writes(record: Record, owner: str) -> Context:
    """Return a record's version vector, reduced to the writes by one node's
    site.

    :param record: a replica report or replica index page
    :param owner: name of the node that the record describes
    """
    site = site_of(owner)
    return {
        name: number
        for name, number in record.context.items()
        if incarnation_site(name) == site
    }


def _format_uuid(image: bytes) -> str:
    digits = image.hex()
    ends = (0, 8, 12, 16, 20, 32)
    return '-'.join(
        digits[start:end] for start, end in zip(ends, ends[1:], strict=False)
    )


def _decode_size(short: int) -> int:
    return (short & 0x3FF) << (short >> 10)
