# SPDX-License-Identifier: Apache-2.0
"""The bits that are at a node, or may be, as metadata lists them.

For checking a chunk store, and for making its index anew: what is not known to
be given up stays.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator

from glance_geo.core import errors, replicas
from glance_geo.core.images.image_info import (
    chunk_project,
    live_reports,
    read_image_info,
)
from glance_geo.core.images.replica_reports import is_complete_replica
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records import replica_index
from glance_geo.core.records.record import Record
from glance_geo.core.records.replica_index import IPFS_SUFFIX
from glance_geo.db.records.record_store import RecordStore
from glance_geo.store.chunks.check import ExpectedReplica
from glance_geo.store.chunks.rebuild import ListedLocation

# No project can be called so: these chunks are shared with nobody.
_UNKNOWN = '\n(of image {})'


@dataclasses.dataclass(frozen=True)
class Known:
    """The bits that may be in a store, as metadata lists them.

    :ivar listed: them
    :ivar knows: says of an image whether its record was read
    """

    listed: Iterable[ListedLocation]
    knows: Callable[[str], bool]


def listed(
    records: RecordStore, site: str, node: str, site_wide: bool
) -> Iterator[ListedLocation]:
    """Yield the locations of images, and what holdings say is at the node of
    those whose records can't be read, or are not here.

    :param site_wide: all projects of the site share their chunks
    """
    read = set()
    held = []
    for record in records.all_states():
        if not isinstance(record, Record) or record.sealed:
            continue
        if record.kind == 'holding':
            held += [
                (each['image'], bytes.fromhex(each['manifest']))
                for each in live_reports([record])
                if each['node'] == node and each['manifest']
            ]
            if replica_index.owner_of(record.id) == node:
                held += records.load_page_images(record.id).items()
        if record.kind != 'image':
            continue
        read.add(record.id)
        if record.is_marker:
            continue
        bits = read_image_info(record)
        project = chunk_project(bits, site_wide)
        for loc in bits.locations:
            yield ListedLocation(
                loc.image,
                loc.manifest,
                loc.nonce if bits.home == site else COPY,
                project,
            )
    for image, manifest in held:
        if image not in read:
            yield ListedLocation(
                image,
                manifest,
                COPY,
                '' if site_wide else _UNKNOWN.format(image),
            )


def expected(
    records: RecordReader, site: str, node: str
) -> Iterator[ExpectedReplica]:
    """Yield the images that a node holds, as metadata says.

    What its holdings say, and what was uploaded at its site unless another
    node of the site has it.
    """
    owners = {
        replica_index.owner_of(each.id) for each in records.list('holding')
    }
    nodes = {
        owner
        for owner in owners
        if replica_index.site_of(owner) == site
        and not owner.endswith(IPFS_SUFFIX)
    }
    for record in records.list('image'):
        bits = read_image_info(record)
        if not bits.ready or not bits.manifests:
            continue
        told = [
            each.report
            for each in replicas.read_reports(records, bits, {node, *nodes})
            if each.report['manifest'] and each.report['total']
        ]
        elsewhere = any(
            is_complete_replica(holding)
            for holding in told
            if holding['node'] != node
        )
        for manifest in bits.manifests:
            own = [
                holding
                for holding in told
                if holding['node'] == node
                and holding['manifest'] == manifest.hex()
            ]
            if own or (bits.home == site and not elsewhere):
                yield ExpectedReplica(
                    bits.image,
                    bits.names,
                    manifest,
                    all(map(is_complete_replica, own)),
                )


def knows(records: RecordStore, image: str) -> bool:
    """Say whether the record of an image was read here, if only that it is
    deleted: what it does not list is given up."""
    try:
        if records.images_of(image):
            return True
    except (errors.RecordCorrupt, errors.RecordTooNew):
        return False
    return any(
        isinstance(found, Record)
        for found in records.states([f'image/{image}'])
    )
