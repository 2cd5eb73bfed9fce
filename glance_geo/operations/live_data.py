# SPDX-License-Identifier: Apache-2.0
"""Asks sites whether they still have the data of an image in the trash.

A stored replica report can be outdated: its site may be dead, or may have
purged the data while it was disconnected.
"""

from collections.abc import Collection

from glance_geo.core import errors
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records.record import Record
from glance_geo.core.replicas.model import decode_reports
from glance_geo.replication.cluster.trashed_data import FoundData, find_data
from glance_geo.replication.rpc import local_messages


class LiveDataFinder:
    """A ``DataFinder`` that counts only the sites that confirm their report.

    It remembers the answers, so create one for each command or request.
    """

    def __init__(self, agent: AgentCalls):
        self._agent = agent
        self._unreachable: set[str] = set()
        self._confirmed: dict[str, set[str]] = {}

    def __call__(
        self,
        records: RecordReader,
        image_info: ImageInfo,
        sites: Collection[Record],
    ) -> FoundData:
        reported = find_data(records, image_info, sites)
        if image_info.image not in self._confirmed:
            # In this order, because a site can receive the record that takes
            # over the data between two questions.
            former_ids = sorted(image_info.names - {image_info.image})
            self._confirmed[image_info.image] = set().union(
                *(
                    self._ask(name, reported.stored, bool(image_info.files))
                    for name in (*former_ids, image_info.image)
                )
            )
        confirmed = [
            s for s in sites if s.id in self._confirmed[image_info.image]
        ]
        found = find_data(records, image_info, confirmed)
        # A site-local store has no report that its site could confirm.
        stores = {location.site for location in image_info.site_local}
        return reported._replace(
            sources=found.sources,
            is_readable=found.is_readable
            or any(site.id in stores for site in sites),
        )

    def _ask(
        self, image: str, sites: Collection[str], has_pins: bool
    ) -> set[str]:
        """Return those of some sites that have their replica or shard."""
        asked = {*sites} - self._unreachable
        request = local_messages.LiveReportsRequest(image, sorted(asked))
        try:
            response = local_messages.LIVE_REPORTS.call(self._agent, request)
        except errors.Unreachable:
            return set()
        self._unreachable.update(response.away)
        reports = decode_reports(response.reports)
        confirmed = {report.site for report in reports if report.is_healthy}
        if has_pins:
            # A node has a live report of an IPFS pin only until it finishes.
            unfinished = {report.site for report in reports if report.cid}
            confirmed |= asked - self._unreachable - unfinished
        return confirmed
