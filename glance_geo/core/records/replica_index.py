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
from glance_geo.core.topology import incarnation_site, site_of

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
# The length of the hash that stands for an image ID in a page.
_IMAGE_BYTES = 5
# The length of each fingerprint in a page's ``images``.
_FINGERPRINT_BYTES = 8
ENTRY_FORMAT = struct.Struct('>IHB')
SOURCES_MAXIMUM = 255


@dataclasses.dataclass(frozen=True)
class CompleteReplica:
    """Details of an image that a node stores completely.

    This is one entry in the list of replicas that the node publishes to all
    sites.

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
    """Return the first three hexadecimal digits of an image ID's hash.

    Each node's list of complete replicas is divided into pages by this prefix.
    """
    return _hash(image)[:2].hex()[:DEPTH]


def fingerprint(image: str, data_id: str) -> bytes:
    """Return the 8-byte key of an image in a node's list of replicas.

    The key is a hash of both the image ID and the identity of the image's
    data.

    :param image: image ID
    :param data_id: the manifest ID, or the store name and CID of a file in
        IPFS
    """
    return image_hash(image) + _hash(f'{image} {data_id}')[:3]


def image_hash(image: str) -> bytes:
    """Return a 5-byte hash of an image ID, for lookups in replica lists.

    In a node's list of complete replicas, the key of the image's entry starts
    with this hash.
    """
    return _hash(image)[:_IMAGE_BYTES]


def data_id(
    manifest: str = '', cid: str | None = None, store: str | None = None
) -> str:
    """Return a string that identifies the data of a node's replica.

    This is the store name and CID for a file in IPFS, and the manifest's hash
    in hexadecimal otherwise.
    """
    return f'{store} {cid}' if cid else manifest


def page_id(owner: str, prefix: str) -> str:
    """Return the record ID for one page of a node's list of replicas.

    :param owner: name of the node, followed by ``IPFS_SUFFIX`` for the
        replicas in its ipfs store
    :param prefix: the page lists the images whose ID hash starts with these
        hexadecimal digits
    """
    return f'{_PREFIX}{owner}.{prefix}'


def keys(owner: str, image: str) -> list[str]:
    """Return the record keys to read to find an image in a replica list.

    A node's list of complete replicas is divided into pages, one record each,
    by a variable-length prefix of the image ID's hash. The result has one key
    for each possible prefix length.

    :param owner: name of the node
    :param image: image ID
    """
    prefix = image_prefix(image)
    return [
        f'holding/{page_id(owner, prefix[:digits])}'
        for digits in range(DEPTH + 1)
    ]


def parent_keys(id: str) -> list[str]:
    """Return the keys of the pages that may have replaced a given page.

    A node's list of complete replicas is divided into pages by a prefix of the
    image ID's hash. Small pages are merged into a page with a shorter prefix,
    so the result has the record key for each shorter prefix.

    :param id: record ID of the page
    """
    owner, prefix = owner_of(id), page_prefix(id)
    return [
        f'holding/{page_id(owner, prefix[:digits])}'
        for digits in range(len(prefix))
    ]


def is_page(id: str) -> bool:
    """Return True if a record ID names a page of a node's replica list.

    A page lists many complete replicas. The other records of the same kind
    each report the status of a single replica.
    """
    return id.startswith(_PREFIX)


def owner_of(id: str) -> str:
    """Return the name of the node whose replicas a record describes.

    :param id: ID of a record that reports one replica or lists many
    :returns: '' if the ID is malformed
    """
    if is_page(id):
        match = _ID.fullmatch(id)
        return match[1] if match else ''
    return id.partition('.')[2]


def image_of(id: str) -> str:
    """Return the image ID from the ID of a replica's status record.

    :param id: record ID of the form ``<image>.<node>``
    """
    return id.partition('.')[0]


def page_prefix(id: str) -> str:
    """Return the hash prefix from the ID of a page of a replica list.

    The page lists a node's complete replicas of the images whose ID hash
    starts with this hexadecimal prefix.

    :param id: record ID of the page
    """
    return id.rpartition('.')[2]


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
        """Yield the key of each replica in this page of a node's replica list.

        A key is an 8-byte hash of the image ID and the identity of the image's
        data.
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
        """Look up a replica in this page of a node's list of complete
        replicas.

        :param image: image ID
        :param data_id: identity of the image data, such as its manifest ID
        :returns: None if the page lists no replica of the image with this data
        """
        index = self._index_of(fingerprint(image, data_id))
        return None if index is None else self._replica_at(index)

    def find_any(self, image: str) -> CompleteReplica | None:
        """Look up an image in this page of a node's list of complete replicas.

        :param image: image ID; a replica matches regardless of which data it
            contains
        :returns: None if the page does not list the image
        """
        index = self._index_of(image_hash(image))
        return None if index is None else self._replica_at(index)

    def includes_report(self, report: Record) -> bool:
        """Return True if this page makes a replica's status record obsolete.

        A node first reports each replica in a separate record, and later
        compacts these records into pages that list many replicas.

        :param report: the separate record of one replica
        """
        site_writes = owner_writes(report, self.owner)
        return (
            bool(site_writes)
            and includes(self._value['seen'], site_writes)
            and image_hash(image_of(report.id)) not in self.excluded
        )

    def includes_page(self, subpage: Record) -> bool:
        """Return True if another page has been merged into this page.

        Pages divide a node's list of complete replicas by a hash prefix of the
        image ID. A page that has been merged is obsolete. A deleted page
        counts as merged.

        :param subpage: record of a page of the same node with a longer prefix,
            which covers a subset of this page's images
        """
        return read_page(subpage) is None or includes(
            self._value['seen'], owner_writes(subpage, self.owner)
        )

    @property
    def compacted_images(self) -> list[str]:
        """IDs of the images last compacted into this page of a replica list.

        The page replaces the separate status records of these replicas, so
        sites can drop those records. IDs that do not belong in this page by
        their hash are ignored: each ID causes a lookup, and a malicious peer
        could list the same thousands in every page.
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
        """Return all entries in this page of a node's list of complete
        replicas.

        Each key is an 8-byte hash of the image ID and the identity of the
        image's data.
        """
        return {
            key: self._replica_at(index)
            for index, key in enumerate(self.fingerprints())
        }

    @property
    def seen(self) -> Context:
        """Version vector of the replica status updates that this page
        includes.

        A node reports each replica in a separate record, and later compacts
        these records into pages that list many replicas. A record that is
        newer than this vector takes precedence over the page.
        """
        return dict(self._value['seen'])

    @functools.cached_property
    def excluded(self) -> frozenset[bytes]:
        """Hashes of the image IDs for which this page is not authoritative.

        A page lists a node's complete replicas, and normally replaces their
        separate status records. The records of these images remain valid, for
        example because a download is in progress.
        """
        return frozenset(_split(self._value['apart'], _IMAGE_BYTES))


def _split(data: bytes, size: int) -> list[bytes]:
    return [data[start : start + size] for start in range(0, len(data), size)]


def is_valid_page(value: Mapping[str, Any]) -> bool:
    """Return True if a page of a peer's replica list is well-formed.

    The page encodes a node's complete replicas as packed arrays, which must be
    complete, sorted and within the size limits.

    :param value: the encoded page; the types of its entries are already
        checked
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
    """Decode a record that holds a page of a node's list of replicas.

    :returns: None if the record is None, is not such a page, or is deleted
    """
    if record is None or record.kind != 'holding' or not is_page(record.id):
        return None
    value = resolved_values(record).get(FIELD)
    if not value:
        return None
    return IndexPage(owner_of(record.id), value, page_prefix(record.id))


def authoritative_page(records: Iterable[Record]) -> IndexPage | None:
    """Select the page of a node's replica list that is valid for an image.

    The list is divided into pages by a hash prefix of the image ID, and pages
    overlap while one is being split. The existing page with the longest prefix
    is valid, because a split writes the new pages before it deletes the old
    one.

    :param records: records of the pages whose prefix matches the image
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
    """Return a record's version vector, reduced to one site's writes.

    :param record: a record that reports one or more replicas of a node
    :param owner: name of that node; only the writes of its site are kept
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
