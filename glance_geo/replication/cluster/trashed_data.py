# SPDX-License-Identifier: Apache-2.0
"""Finds the data of an image in the trash, from the sites' replica reports."""

import collections
from collections.abc import Callable, Collection
from typing import NamedTuple

from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records.record import Record
from glance_geo.core.replicas import lookup
from glance_geo.core.replicas.safety import find_sources
from glance_geo.core.topology import site_of
from glance_geo.replication.cluster import membership


class FoundData(NamedTuple):
    """The data that some sites report for an image in the trash.

    :ivar stored: bytes by site, including chunks that other images share
    :ivar sources: the sites that have a complete replica, or else those that
        together have all shards; empty if the data is not known to be complete
    :ivar has_enough_chunks: the reported chunks add up to the whole image
    :ivar is_readable: there are sources, or the image needs none because its
        data is in a site-local store or outside the sites
    """

    stored: dict[str, int]
    sources: set[str]
    has_enough_chunks: bool
    is_readable: bool


DataFinder = Callable[[RecordReader, ImageInfo, Collection[Record]], FoundData]
"""A function with the contract of ``find_data``."""


def remaining_sites(
    records: RecordReader, without: Collection[str] = ()
) -> list[Record]:
    """Return the records of the sites on which a restore may rely.

    A drained site may have been switched off since its last report.
    """
    return [
        site
        for site in records.list('site')
        if site.id not in without
        and not (membership.retired(site) or membership.leaving(site))
    ]


def find_data(
    records: RecordReader, image_info: ImageInfo, sites: Collection[Record]
) -> FoundData:
    """Read the replica reports of some sites for an image in the trash."""
    nodes = {*membership.nodes_at(sites)}
    reports = lookup.reports_under_any_name(records, image_info, nodes)
    found = find_sources(
        lookup.replicas_of(records, image_info, reports), nodes
    )
    by_node = {(report.node, report.cid): report for report in reports}
    stored = collections.Counter[str]()
    for report in by_node.values():
        stored[report.site] += report.stored_bytes
    stores = {location.site for location in image_info.site_local}
    for site in stores & {site.id for site in sites}:
        stored[site] += image_info.size or 0
    present = sum(report.present_chunks for report in by_node.values())
    total = max(
        (report.total_chunks for report in by_node.values()), default=0
    )
    return FoundData(
        dict(stored),
        set(map(site_of, found.nodes)),
        present >= total > 0,
        found.is_safe
        or not (image_info.locations or image_info.files or stores),
    )
