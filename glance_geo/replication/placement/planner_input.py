# SPDX-License-Identifier: Apache-2.0
"""Builds the placement planner's description of an image from its records."""

import dataclasses
from collections.abc import Collection, Iterable

from glance_geo.core import decisions
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement.planner import PlannerImage
from glance_geo.core.placement.rules import parse_rule
from glance_geo.core.records.record import Record
from glance_geo.core.replicas import lookup
from glance_geo.replication.cluster import membership


class PlannerInput:
    """Builds the input that the placement planner needs for one image.

    :ivar before: the sites that were last chosen to store the image (its
        replica set), or None
    """

    def __init__(self, image_info: ImageInfo, records: SiteRecords):
        self.image_info = image_info
        self.before = decisions.Placement(
            records, image_info
        ).selected_replicas
        self._image: PlannerImage | None = None

    def from_replica_set(
        self, sites: Collection[str], unfit: frozenset[str], stays: bool
    ) -> PlannerImage:
        """Describe the image for the planner without reading replica reports.

        The description includes the image's size, its placement rule and the
        sites that were last chosen to store it. Only the home site is assumed
        to have a complete replica.

        :param sites: names of all member sites
        :param unfit: sites that must not be chosen for this image
        :param stays: keep the previously chosen sites where possible, because
            another site may be planning concurrently
        """
        image_info = self.image_info
        # The home site has or will have the image, and never evicts it.
        home = image_info.home if image_info.home in sites else None
        self._image = PlannerImage(
            image_info.image,
            image_info.size or 0,
            image_info.home,
            parse_rule(image_info.properties),
            frozenset([home] if home else []),
            self.before.sites if self.before else (),
            unfit,
            home,
            stays,
        )
        return self._image

    def with_reports(
        self, records: SiteRecords, sites: Iterable[Record]
    ) -> PlannerImage:
        """Describe the image for the planner, including its actual replicas.

        The nodes' replica reports give the sites with a complete replica and
        its stored size. They extend the basic description from
        ``from_replica_set``, which must be called first.

        :param sites: the records of the sites whose reports are read
        """
        assert self._image is not None
        complete = [
            timed.report
            for timed in lookup.read_reports(
                records, self.image_info, membership.nodes_at(sites)
            )
            if timed.report.is_complete
        ]
        return dataclasses.replace(
            self._image,
            # Use the logical size until a complete replica exists.
            size=max((report.stored_bytes for report in complete), default=0)
            or self._image.size,
            complete_at=self._image.complete_at
            | {report.site for report in complete},
        )
