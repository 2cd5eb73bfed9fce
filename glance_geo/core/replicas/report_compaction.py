# SPDX-License-Identifier: Apache-2.0
"""Compacts replica reports into replica index pages, and splits and merges
pages.

The format of the pages is described in ``core.records.replica_index``.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any

from glance_geo.core.records import clock, replica_index, vectors
from glance_geo.core.records.record import Context, Record, includes, join
from glance_geo.core.records.replica_index import (
    ENTRY_FORMAT,
    SOURCES_MAXIMUM,
    CompleteReplica,
    IndexPage,
    fingerprint,
    image_hash,
    image_of,
    owner_writes,
)
from glance_geo.core.replicas.model import Replica

SPLIT_THRESHOLD = 512
"""A page with more images than this is split."""
MERGE_THRESHOLD = SPLIT_THRESHOLD // 4
"""The subpages of a page are merged again if they have at most this many
images.
"""
DIGITS = '0123456789abcdef'
_UUID = re.compile(r'[0-9a-f]{8}-([0-9a-f]{4}-){3}[0-9a-f]{12}')


def encode_page(
    replicas: Mapping[bytes, CompleteReplica],
    seen: Mapping[str, int],
    excluded: Iterable[bytes] = (),
    compacted: Iterable[str] = (),
) -> dict[str, Any]:
    """Encode one page of a node's list of complete replicas for storage.

    A page replaces many *reports*, the records that each describe one replica.

    :param replicas: the entries, by 8-byte hash of the image ID and data
        identity
    :param seen: version vector up to which the page includes reports
    :param excluded: hashes of the image IDs whose reports remain valid
    :param compacted: IDs of the images whose reports were just added to the
        page
    :returns: the value for the field of the page's record
    """
    fingerprints = sorted(replicas)
    sources = sorted(
        {key.source for key in replicas.values() if key.source is not None}
    )[:SOURCES_MAXIMUM]
    number = {source: 1 + index for index, source in enumerate(sources)}
    return {
        'images': b''.join(fingerprints),
        'told': b''.join(
            ENTRY_FORMAT.pack(
                min(max(0, replicas[key].since), (1 << 32) - 1),
                _encode_size(replicas[key].stored),
                number.get(replicas[key].source or '', 0),
            )
            for key in fingerprints
        ),
        'sources': sources,
        'seen': dict(sorted(seen.items())),
        'apart': b''.join(sorted(excluded)),
        'taken': [_pack_image_id(image) for image in sorted(compacted)],
    }


def split_page(page: IndexPage, prefix: str) -> dict[str, dict[str, Any]]:
    """Split an oversized page of a node's replica list into 16 pages.

    The images are distributed by the next hexadecimal digit of their ID's
    hash.

    :param prefix: hash prefix that all images in the page share
    :returns: each new page, encoded for storage, by its prefix
    """
    values = {}
    replicas = page.replicas()
    for digit in DIGITS:
        values[prefix + digit] = encode_page(
            {
                key: replica
                for key, replica in replicas.items()
                if key.hex()[len(prefix)] == digit
            },
            page.seen,
            (key for key in page.excluded if key.hex()[len(prefix)] == digit),
        )
    return values


def merge_pages(
    subpages: Iterable[Record],
    owner: str,
    reported_images: Iterable[str],
    upto: Context,
) -> dict[str, Any]:
    """Merge small pages of a node's list of complete replicas into one.

    :param subpages: records of the pages, which the new page supersedes
    :param owner: name of the node
    :param reported_images: IDs of the images in these pages whose replicas
        also have separate status records; those records remain valid
    :param upto: version vector that includes the writes of all subpages
    :returns: the new page, encoded for storage
    """
    replicas, seen = dict[bytes, CompleteReplica](), dict[str, int]()
    for record in subpages:
        page = replica_index.read_page(record)
        if page is not None:
            replicas |= page.replicas()
            seen = join(seen, page.seen)
        seen = join(seen, _reached(owner_writes(record, owner), upto))
    return encode_page(
        replicas, seen, {image_hash(image) for image in reported_images}
    )


def _reached(own: Context, upto: Context) -> Context:
    """Return the counters up to which the incarnations in ``own`` are
    complete.

    :param own: for each incarnation, one counter that is known to be included
    """
    return {
        name: number if vectors.is_sealed(upto.get(name, 0)) else upto[name]
        for name, number in own.items()
    }


def compact_reports(
    page: IndexPage | None,
    owner: str,
    reports: Iterable[Record],
    upto: Context,
) -> dict[str, Any]:
    """Compact per-replica records into one page of a node's replica list.

    A node describes each replica in a separate record, a *report*. A page
    replaces hundreds of them. Reports of unfinished replicas, and reports
    newer than ``upto``, stay separate records.

    :param page: the existing page, or None
    :param owner: name of the node
    :param reports: *all* of the node's reports for the page's images that were
        written up to ``upto``; the page would supersede a missing report
    :param upto: version vector up to which ``reports`` is complete
    :returns: the updated page, encoded for storage
    """
    replicas = page.replicas() if page else {}
    seen = page.seen if page else {}
    excluded, compacted = set[bytes](), []
    for record in reports:
        image, own = image_of(record.id), owner_writes(record, owner)
        image_key = image_hash(image)
        report = Replica.from_record(record)
        if not own or not includes(upto, own):
            excluded.add(image_key)
            continue
        for key in [key for key in replicas if key.startswith(image_key)]:
            del replicas[key]
        if report and not report.is_finished:
            excluded.add(image_key)
            continue
        if report and report.total_chunks:
            replicas[fingerprint(image, report.data_id)] = CompleteReplica(
                _write_time(record), report.stored_bytes, report.source
            )
        seen = join(seen, _reached(own, upto))
        compacted.append(image)
    return encode_page(replicas, seen, excluded, compacted)


def _write_time(record: Record) -> int:
    """Return the time at which a report was written, in seconds since 1970."""
    return (
        max(
            clock.milliseconds(value.hlc)
            for value in record.fields['holding'].values()
        )
        // 1000
    )


def _pack_image_id(image: str) -> bytes | str:
    return (
        bytes.fromhex(image.replace('-', ''))
        if _UUID.fullmatch(image)
        else image
    )


def _encode_size(size: int) -> int:
    """Round a size up to 16 bits: a 6-bit exponent and a 10-bit mantissa."""
    exponent = max(0, size.bit_length() - 10)
    mantissa = -(-size >> exponent)
    if mantissa == 1 << 10:
        exponent, mantissa = exponent + 1, mantissa >> 1
    return exponent << 10 | mantissa
