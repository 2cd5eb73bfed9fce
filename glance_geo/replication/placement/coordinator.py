# SPDX-License-Identifier: Apache-2.0
"""Which site sees to an image for all: its home, or another one while that is
silent."""

import dataclasses
from collections.abc import Callable, Collection, Mapping

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement import replica_set
from glance_geo.core.records.record import Record
from glance_geo.replication.cluster import membership
from glance_geo.replication.sync.peer_sync import PeerSync


@dataclasses.dataclass(frozen=True)
class Coordinator:
    """Tells the parts of one node what is theirs to do.

    :ivar log: as ``site_work.led`` gives it
    :ivar syncs: the exchange with each other site
    :ivar is_leader: says whether this node does what its site does once
    :ivar written: called when records changed here
    """

    site: str
    log: SiteRecords
    syncs: Mapping[str, PeerSync]
    is_leader: Callable[[], bool]
    written: Callable[[], None]

    @property
    def may_act(self) -> bool:
        """Whether this node may see to anything now."""
        return self.is_leader() and not self.log.stale_reason

    def sites(self) -> dict[str, Record]:
        """Return the records of the sites that take part, by name."""
        return {
            record.id: record
            for record in self.log.list('site')
            if not membership.retired(record)
        }

    def silent(self, sites: Collection[str]) -> set[str]:
        """Return those of some sites that do not answer this one."""
        return {
            site
            for site, sync in self.syncs.items()
            if site in sites and sync.reachable is False
        }

    def sees_to(
        self,
        image: str,
        home: str | None,
        sites: Collection[str],
        silent: Collection[str] = (),
    ) -> bool:
        """Say whether an image is this site's to see to; see
        ``chosen.deciding``."""
        return (
            replica_set.coordinator_site(image, home, sites, silent)
            == self.site
        )
