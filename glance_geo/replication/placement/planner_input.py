# SPDX-License-Identifier: Apache-2.0
"""What the planner has to know of an image, by what the records say."""

import dataclasses
from collections.abc import Collection, Iterable

from glance_geo.core import decisions, replicas
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.replica_reports import is_complete_replica
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement.planner import PlannerImage
from glance_geo.core.placement.rules import parse_rule
from glance_geo.core.records.record import Record
from glance_geo.replication.cluster import membership


class Planned:
    """An image that is planned.

    :ivar before: what was decided; None: nothing
    """

    def __init__(self, bits: ImageInfo, log: SiteRecords):
        self.bits = bits
        self.before = decisions.Placement(log, bits).selected_replicas
        self._image: PlannerImage | None = None

    def as_decided(
        self, sites: Collection[str], unfit: frozenset[str], stays: bool
    ) -> PlannerImage:
        """Return it as if those sites had it that were chosen."""
        bits = self.bits
        # Its home has it, or will, and never gives it up.
        home = bits.home if bits.home in sites else None
        self._image = PlannerImage(
            bits.image,
            bits.size or 0,
            bits.home,
            parse_rule(bits.properties),
            frozenset([home] if home else []),
            self.before.sites if self.before else (),
            unfit,
            home,
            stays,
        )
        return self._image

    def with_holdings(
        self, log: SiteRecords, sites: Iterable[Record]
    ) -> PlannerImage:
        """Return it as all nodes tell that it is."""
        assert self._image is not None
        whole = [
            told.report
            for told in replicas.read_reports(
                log, self.bits, membership.nodes_at(sites)
            )
            if is_complete_replica(told.report)
        ]
        return dataclasses.replace(
            self._image,
            # Where nobody has all of it yet, its bytes count as they are.
            size=max((its['stored'] for its in whole), default=0)
            or self._image.size,
            complete_at=self._image.complete_at
            | {its['site'] for its in whole},
        )
