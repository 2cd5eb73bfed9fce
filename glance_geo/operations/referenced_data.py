# SPDX-License-Identifier: Apache-2.0
"""Derives from metadata which image data a node has, or may have.

The results are used to check a chunk store and to rebuild its index. They err
on the side of keeping data: only data that is known to be deleted is left out.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Iterator

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    chunk_project,
    read_image_info,
)
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records import replica_index
from glance_geo.core.records.record import Record
from glance_geo.core.records.replica_index import IPFS_SUFFIX
from glance_geo.core.replicas import lookup
from glance_geo.core.replicas.lookup import live_reports
from glance_geo.core.topology import site_of
from glance_geo.db.records.record_store import RecordStore
from glance_geo.store.chunks.check import ExpectedReplica
from glance_geo.store.chunks.rebuild import ListedLocation

# Not a valid project ID, so these chunks are not shared with any project.
_UNKNOWN = '\n(of image {})'


@dataclasses.dataclass(frozen=True)
class ReferencedData:
    """The input from the metadata for rebuilding a chunk store's index.

    It tells the rebuild which of the stored data still belongs to images.

    :ivar listed: the image locations whose data may be in the store
    :ivar has_record: takes an image ID, and returns True if the metadata has a
        readable record of that image
    """

    listed: Iterable[ListedLocation]
    has_record: Callable[[str], bool]


def list_locations(
    records: RecordStore, site: str, node: str, site_wide: bool
) -> Iterator[ListedLocation]:
    """Yield every image location whose data may be in a node's chunk store.

    The result is used to rebuild the store's index. For images whose records
    are missing or unreadable, the locations are derived from the replicas that
    the node has reported in the metadata.

    :param site_wide: chunks are deduplicated across all projects of the site,
        instead of within each project
    """
    readable = set()
    reported = []
    nodes = _reporting_nodes(records, site) | {node}
    for record in records.all_states():
        if not isinstance(record, Record) or record.sealed:
            continue
        if record.kind == 'holding':
            reported += [
                (report.image, bytes.fromhex(report.manifest))
                for report in live_reports([record])
                if report.node == node
                and report.manifest
                and report.site == site
            ]
            if replica_index.owner_of(record.id) == node:
                reported += records.gc.load_page_images(record.id).items()
        if record.kind != 'image':
            continue
        readable.add(record.id)
        if record.is_marker:
            continue
        # Include the trash. The agent releases expired images again.
        image_info = read_image_info(record, 0)
        project = chunk_project(image_info, site_wide)
        is_upload = image_info.home == site and not _may_be_partial(
            records, image_info, node, nodes
        )
        for location in image_info.locations:
            yield ListedLocation(
                location.image,
                location.manifest,
                location.nonce if is_upload else COPY,
                project,
            )
    for image, manifest in reported:
        if image not in readable:
            yield ListedLocation(
                image,
                manifest,
                COPY,
                '' if site_wide else _UNKNOWN.format(image),
            )


def _reporting_nodes(records: RecordReader, site: str) -> set[str]:
    """Return the nodes of a site that have reported a chunk store."""
    owners = {
        replica_index.owner_of(entry.id)
        for entry in records.list_complete('holding')
    }
    return {
        owner
        for owner in owners
        if site_of(owner) == site and not owner.endswith(IPFS_SUFFIX)
    }


def _may_be_partial(
    records: RecordReader, image_info: ImageInfo, node: str, nodes: set[str]
) -> bool:
    """Return True if a node of an image's home site need not have all data.

    It may have trimmed the image to its shard, or another node of the site may
    have received the upload.
    """
    for state in records.states([f'placement/{image_info.image}']):
        selected = isinstance(state, Record) and decisions.replica_set_of(
            state
        )
        if selected and selected.chunk_replicas:
            return True
    timed, _ = lookup.read_available_reports(records, image_info, nodes)
    complete = {t.report.node for t in timed if t.report.is_complete}
    return node not in complete and (
        bool(complete) or any(t.report.shard_layout for t in timed)
    )


def list_expected_replicas(
    records: RecordReader, site: str, node: str
) -> Iterator[ExpectedReplica]:
    """Yield the replicas that a node should have according to the metadata.

    These are the replicas that the node has reported, and the images that were
    uploaded at its site, unless another node of the site has a complete
    replica.
    """
    nodes = _reporting_nodes(records, site)
    for record in records.list_complete('image'):
        image_info = read_image_info(record)
        if not image_info.ready or not image_info.manifests:
            continue
        reports = [
            entry.report
            for entry in lookup.read_reports(
                records, image_info, {node, *nodes}
            )
            if entry.report.manifest and entry.report.total_chunks
        ]
        elsewhere = any(
            report.is_complete for report in reports if report.node != node
        )
        for manifest in image_info.manifests:
            own = [
                report
                for report in reports
                if report.node == node and report.manifest == manifest.hex()
            ]
            if own or (image_info.home == site and not elsewhere):
                yield ExpectedReplica(
                    image_info.image,
                    image_info.names,
                    manifest,
                    all(report.is_complete for report in own),
                )


def has_image_record(records: RecordStore, image: str) -> bool:
    """Return True if this site has a readable record of an image, even if
    deleted.

    Data that such a record does not refer to can safely be discarded.
    """
    try:
        if records.images_of(image):
            return True
    except errors.UNREADABLE_RECORD:
        return False
    return any(
        isinstance(record, Record)
        for record in records.states([f'image/{image}'])
    )
