# SPDX-License-Identifier: Apache-2.0
"""Determines which nodes store an image, and how much of it, from their
replica reports.

A node reports a replica either in an individual record or, after compaction,
in a replica index page that covers many images (see
``core.records.replica_index``). This module hides the difference.
"""

from __future__ import annotations

import dataclasses
from collections.abc import (
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
    Set,
)
from typing import NamedTuple

from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import ImageInfo, report_id
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records import clock, replica_index
from glance_geo.core.records.record import Record, Unreadable
from glance_geo.core.records.replica_index import (
    IPFS_SUFFIX,
    CompleteReplica,
    IndexPage,
)
from glance_geo.core.replicas.model import Replica
from glance_geo.core.replicas.safety import ImageReplicas, find_sources
from glance_geo.core.site_info import SiteInfo
from glance_geo.core.topology import NodeName, node_name, site_of


@dataclasses.dataclass(frozen=True)
class TimedReport:
    """A node's report about its replica of an image, with the time of the
    report.

    :ivar at: time in microseconds since the Unix epoch
    """

    report: Replica
    at: int


def read_reports(
    records: RecordReader, image_info: ImageInfo, nodes: Iterable[str]
) -> Iterator[TimedReport]:
    """Yield the reports of some nodes about their replicas of an image.

    Only reports about the image's current data are returned, including reports
    that a replica no longer exists. All reports are fetched in one database
    read.

    :param nodes: names of the nodes
    """
    owners = _owners(image_info, nodes)
    states = records.states(_keys(image_info.image, owners))
    return _reports(image_info, owners, states)


def read_available_reports(
    records: RecordReader, image_info: ImageInfo, nodes: Iterable[str]
) -> tuple[list[TimedReport], set[str]]:
    """Read reports like ``read_reports``, but tolerate an unavailable backend.

    The reports can be outdated. Use them to select a source or to show a
    status, but not to decide that a replica may be removed.

    :returns: the reports, and the nodes with an unreadable record
    """
    image, owners = image_info.image, _owners(image_info, nodes)
    states = list(records.advisory_states(_keys(image, owners)))
    unreadable = {one.key for one in states if isinstance(one, Unreadable)}
    return list(_reports(image_info, owners, states)), {
        owner.removesuffix(IPFS_SUFFIX)
        for owner in (owners if unreadable else ())
        if not unreadable.isdisjoint(_keys(image, [owner]))
    }


def _owners(image_info: ImageInfo, nodes: Iterable[str]) -> list[str]:
    suffixes = [
        *([''] if image_info.locations else []),
        *([IPFS_SUFFIX] if image_info.files else []),
    ]
    return list(
        dict.fromkeys(
            f'{node}{suffix}' for node in nodes for suffix in suffixes
        )
    )


def _reports(
    image_info: ImageInfo,
    owners: Iterable[str],
    states: Iterable[Record | Unreadable],
) -> Iterator[TimedReport]:
    for single, page in _by_owner(image_info.image, owners, states):
        if single is not None:
            timed_report = _individual_report(single)
            if timed_report is not None and timed_report.report.describes(
                image_info
            ):
                yield timed_report
        elif page is not None:
            yield from _reports_in_page(image_info, page)


def replicas_of(
    records: RecordReader,
    image_info: ImageInfo,
    reports: Sequence[Replica],
    complete: Set[str] = frozenset(),
    is_advisory: bool = False,
) -> ImageReplicas:
    """Collect what ``safety.find_sources`` needs to know about an image.

    :param complete: further nodes that have a complete replica
    :param is_advisory: as for ``Placement``
    """
    names = {report.image for report in reports if report.shard_layout}
    shard_sets = (
        Placement(
            records,
            dataclasses.replace(image_info, image=name),
            is_advisory=is_advisory,
        ).spread
        for name in names
    )
    return ImageReplicas(
        image_info,
        complete | {report.node for report in reports if report.is_complete},
        [r for r in reports if r.total_chunks and not r.is_complete],
        [*filter(None, shard_sets)],
    )


def is_complete(
    records: RecordReader, image_info: ImageInfo, reports: Sequence[Replica]
) -> bool:
    """Return True if some reports add up to a whole image, whether or not
    their nodes are reachable.
    """
    replicas = replicas_of(records, image_info, reports)
    return bool(find_sources(replicas, {r.node for r in reports}).nodes)


def reports_under_any_name(
    records: RecordReader, image_info: ImageInfo, nodes: Collection[str]
) -> list[Replica]:
    """Do the same as ``reports_at`` for all IDs of an image's data. An image
    that has just taken over data has no reports of its own yet.
    """
    return [
        report
        for name in sorted(image_info.names)
        for report in reports_at(
            records, dataclasses.replace(image_info, image=name), nodes
        )
    ]


def reports_at(
    records: RecordReader, image_info: ImageInfo, nodes: Iterable[str]
) -> list[Replica]:
    """Return the reports of those nodes that have any data of an image."""
    reports, _ = read_available_reports(records, image_info, nodes)
    return [timed.report for timed in reports if timed.report.present_chunks]


def reports_of_sites(
    records: RecordReader, image_info: ImageInfo, sites: Iterable[Record]
) -> list[Replica]:
    """Do the same as ``reports_at`` for the nodes that site records list."""
    nodes = (
        node
        for site in sites
        for info in [SiteInfo.from_record(site)]
        for node in info.nodes or [info.node or node_name(site.id)]
    )
    return reports_at(records, image_info, nodes)


def _keys(image: str, owners: Iterable[str]) -> list[str]:
    """Return the keys of all records in which owners may report an image."""
    return [
        key
        for owner in owners
        for key in (
            f'holding/{report_id(image, owner)}',
            *replica_index.keys(owner, image),
        )
    ]


def _by_owner(
    image: str, owners: Iterable[str], states: Iterable[Record | Unreadable]
) -> Iterator[tuple[Record | None, IndexPage | None]]:
    """Yield, for each owner, (its individual replica report unless that has
    been compacted, the replica index page that may cover the image).
    """
    records_by_key = {
        record.key: record
        for record in states
        if isinstance(record, Record) and not record.is_marker
    }
    for owner in owners:
        report_key, *pages = _keys(image, [owner])
        single = records_by_key.get(report_key)
        page = replica_index.authoritative_page(
            records_by_key[key] for key in pages if key in records_by_key
        )
        if (
            single is not None
            and page is not None
            and page.includes_report(single)
        ):
            single = None
        yield single, page


def _individual_report(single: Record) -> TimedReport | None:
    report = Replica.from_record(single)
    if report is None:
        return None
    milliseconds = max(
        clock.milliseconds(value.hlc)
        for value in single.fields['holding'].values()
    )
    return TimedReport(report, 1000 * milliseconds)


def live_reports(records: Iterable[Record]) -> list[Replica]:
    """Extract the replica reports that describe stored image data.

    Reports whose total chunk count is 0, because the replica was removed or
    its size is not yet known, are omitted.

    :param records: metadata records that each contain one report
    """
    return [
        report
        for report in map(Replica.from_record, records)
        if report and report.total_chunks
    ]


def _reports_in_page(
    image_info: ImageInfo, page: IndexPage
) -> Iterator[TimedReport]:
    for content in (
        _files(image_info)
        if page.owner.endswith(IPFS_SUFFIX)
        else _chunks(image_info)
    ):
        entry = page.find(image_info.image, replica_index.data_id(*content))
        if entry is not None:
            yield TimedReport(
                report_from_page(
                    page.owner, image_info.image, entry, *content
                ),
                entry.since * 1_000_000,
            )


class _Content(NamedTuple):
    """Identifies a replica's data: a manifest, or an IPFS file in a store."""

    manifest: str = ''
    cid: str | None = None
    store: str | None = None


def _chunks(image_info: ImageInfo) -> list[_Content]:
    return [_Content(manifest.hex()) for manifest in image_info.manifests]


def _files(image_info: ImageInfo) -> list[_Content]:
    return [
        _Content(cid=file.cid, store=file.store)
        for file in sorted(image_info.files, key=lambda item: item.uri)
    ]


def report_from_page(
    owner: str,
    image: str,
    entry: CompleteReplica,
    manifest: str = '',
    cid: str | None = None,
    store: str | None = None,
) -> Replica:
    """Build a full replica report from an entry of a replica index page.

    A page contains only a hash of the data's identity, so the caller supplies
    the manifest, or the CID and store, if it knows them.

    :param owner: name of the reporting node, followed by ``IPFS_SUFFIX`` for
        replicas in its ``ipfs`` store
    :param entry: the page's entry for the image
    """
    return Replica(
        image,
        site_of(owner),
        NodeName(owner.removesuffix(IPFS_SUFFIX)),
        manifest,
        present_chunks=1,
        total_chunks=1,
        stored_bytes=entry.stored,
        source=entry.source,
        cid=cid,
        store=store,
        is_compacted=True,
    )


def read_page(
    records: RecordReader, image: str, owner: str
) -> IndexPage | None:
    """Read the replica index page in which a node would list an image.

    A replica index page is a record that compactly lists many complete
    replicas of one node. Images are assigned to pages by a hash of their ID.

    :param owner: name of the node, followed by ``IPFS_SUFFIX`` for replicas in
        its ``ipfs`` store
    :returns: None if the page does not exist
    """
    return replica_index.authoritative_page(
        record
        for record in records.states(replica_index.keys(owner, image))
        if isinstance(record, Record)
    )


def read_report_and_page(
    records: RecordReader, image: str, owner: str
) -> tuple[Record | None, IndexPage | None]:
    """Read both records in which a node may report its replica of an image.

    :param owner: name of the node, followed by ``IPFS_SUFFIX`` for replicas in
        its ``ipfs`` store
    :returns: (the individual report's record, the page to which the image is
        assigned). Each is None if it does not exist; the record is also None
        if it has been compacted into the page.
    """
    states = records.states(_keys(image, [owner]))
    return next(_by_owner(image, [owner], states))


class ReplicaMap:
    """Maps many images to the nodes that store them.

    The map is built from the reports that nodes publish about their replicas.
    To scale to hundreds of sites and 100,000 images, each image uses one bit
    per node.

    :param images: the images to include
    :param report_records: all records that report replicas, both individual
        reports and the index pages that list many complete replicas of a node
    """

    def __init__(
        self,
        records: RecordReader,
        images: Iterable[ImageInfo],
        report_records: Iterable[Record],
    ):
        self._images = {image_info.image: image_info for image_info in images}
        self._records = records
        # Maps each reporting owner to its bit position.
        self._bit_positions: dict[str, int] = {}
        self._complete: dict[str, int] = {}
        self._partial: dict[str, list[Replica]] = {}
        self._nodes_by_mask: dict[int, frozenset[str]] = {}
        marks = {
            replica_index.fingerprint(
                image_info.image, replica_index.data_id(*content)
            ): image
            for image, image_info in self._images.items()
            for content in (*_chunks(image_info), *_files(image_info))
        }
        singles, paged = list[Record](), set[str]()
        for record in report_records:
            page = replica_index.read_page(record)
            if page is not None:
                paged.add(page.owner)
                self._add_page(page, marks)
            elif not replica_index.is_page(record.id):
                singles.append(record)
        for single in singles:
            self._add_single(single, paged)

    def _add_page(self, page: IndexPage, marks: Mapping[bytes, str]) -> None:
        for mark in page.fingerprints():
            if (image := marks.get(mark)) is not None:
                self._set(image, page.owner, True)

    def _add_single(self, single: Record, paged: Collection[str]) -> None:
        owner = replica_index.owner_of(single.id)
        image = replica_index.image_of(single.id)
        if image not in self._images:
            return
        if owner in paged:
            uncompacted, _ = read_report_and_page(self._records, image, owner)
            if uncompacted is None:
                return  # already compacted into a page
            # The individual report supersedes the page's entry.
            self._set(image, owner, False)
        report = Replica.from_record(single)
        if report and report.describes(self._images[image]):
            if report.is_complete:
                self._set(image, owner, True)
            elif report.total_chunks:
                self._partial.setdefault(image, []).append(report)

    def _set(self, image: str, owner: str, is_complete: bool) -> None:
        positions, mask = self._bit_positions, self._complete.get(image, 0)
        bit = 1 << positions.setdefault(owner, len(positions))
        self._complete[image] = mask | bit if is_complete else mask & ~bit

    def replicas_of(
        self, image_info: ImageInfo, is_advisory: bool = False
    ) -> ImageReplicas:
        """Return the reported replicas of one of the images."""
        mask = self._complete.get(image_info.image, 0)
        # Cached, because many images are stored at the same set of nodes.
        if mask not in self._nodes_by_mask:
            self._nodes_by_mask[mask] = frozenset(
                owner.removesuffix(IPFS_SUFFIX)
                for owner, position in self._bit_positions.items()
                if mask >> position & 1
            )
        return replicas_of(
            self._records,
            image_info,
            self._partial.get(image_info.image, ()),
            self._nodes_by_mask[mask],
            is_advisory,
        )
