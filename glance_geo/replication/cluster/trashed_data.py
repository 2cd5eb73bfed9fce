# SPDX-License-Identifier: Apache-2.0
"""Finds the data of an image in the trash, from the sites' replica reports."""

import collections
import dataclasses
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple

from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records.record import Record
from glance_geo.core.replicas import lookup
from glance_geo.core.replicas.model import Replica
from glance_geo.replication.cluster import membership


class FoundData(NamedTuple):
    """The data that some sites report for an image in the trash.

    :ivar stored: bytes by site, including chunks that other images share
    :ivar sources: the sites that have a complete replica, or else those that
        together have all shards; empty if the data is not known to be complete
    :ivar has_enough_chunks: the reported chunks add up to the whole image
    """

    stored: dict[str, int]
    sources: set[str]
    has_enough_chunks: bool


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
    nodes, sources = membership.nodes_at(sites), set[str]()
    by_node: dict[tuple[str, str | None], Replica] = {}
    # An image that has just taken over data has no reports of its own yet.
    for name in sorted(image_info.names):
        named = dataclasses.replace(image_info, image=name)
        reports = lookup.reports_at(records, named, nodes)
        by_node |= {(report.node, report.cid): report for report in reports}
        if lookup.is_complete(records, named, reports):
            complete = [report for report in reports if report.is_complete]
            sources |= {report.site for report in complete or reports}
    stored = collections.Counter[str]()
    for report in by_node.values():
        stored[report.site] += report.stored_bytes
    for site in _site_local_sites(image_info, sites):
        stored[site] += image_info.size or 0
    present = sum(report.present_chunks for report in by_node.values())
    total = max(
        (report.total_chunks for report in by_node.values()), default=0
    )
    return FoundData(dict(stored), sources, present >= total > 0)


def _site_local_sites(
    image_info: ImageInfo, sites: Iterable[Record]
) -> set[str]:
    listed = {location.site for location in image_info.site_local}
    return listed & {site.id for site in sites}


def has_other_source(image_info: ImageInfo, sites: Iterable[Record]) -> bool:
    """Return True if an image is readable without a replica, because its data
    is in a site-local store or outside the sites, as on an HTTP server.
    """
    return (
        image_info.has_http_location
        or bool(_site_local_sites(image_info, sites))
        or not (
            image_info.locations or image_info.files or image_info.site_local
        )
    )
