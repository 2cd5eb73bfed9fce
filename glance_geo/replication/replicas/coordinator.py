# SPDX-License-Identifier: Apache-2.0
"""Selects the one site that does the cluster-wide work for an image.

The coordinator is the image's home site, or a fallback site while the home
site is unreachable.
"""

import dataclasses
from collections.abc import Callable, Collection, Mapping

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement import replica_set
from glance_geo.core.records.record import Record
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.peers import Peer


@dataclasses.dataclass(frozen=True)
class Coordinator:
    """Decides whether this node makes cluster-wide decisions for an image.

    Tasks such as choosing an image's sites should run on only one node: the
    leader node of the image's home site, or of a substitute site while the
    home site is unreachable.

    :ivar site: name of the local site
    :ivar records: the record store, wrapped so that only the site's leader
        node can write
    :ivar peers: the other sites, with their reachability
    :ivar is_leader: returns True if this node is its site's leader
    :ivar on_write: called after this node has changed records
    """

    site: str
    records: SiteRecords
    peers: Mapping[str, Peer]
    is_leader: Callable[[], bool]
    on_write: Callable[[], None]

    @property
    def can_act(self) -> bool:
        """Whether this node is its site's leader and its metadata is not
        stale.
        """
        return self.is_leader() and not self.records.replication.stale_reason

    def sites(self) -> dict[str, Record]:
        """Return site name -> site record for all sites that are not
        retired.
        """
        return {
            record.id: record
            for record in self.records.list('site')
            if not membership.retired(record)
        }

    def unreachable_sites(self, sites: Collection[str]) -> set[str]:
        """Return the subset of ``sites`` that this node currently cannot
        reach.
        """
        return {
            site
            for site, peer in self.peers.items()
            if site in sites and peer.reachable is False
        }

    def coordinates(
        self,
        image: str,
        home: str | None,
        sites: Collection[str],
        unreachable: Collection[str] = (),
    ) -> bool:
        """Return True if this site makes the placement decisions for an image.

        The image's home site makes them. If it is unreachable or not a member,
        rendezvous hashing selects a substitute.

        :param home: the image's home site, or None if it has none
        :param sites: names of all member sites
        :param unreachable: sites to skip because they do not respond; ignored
            if they are half of the members or more
        """
        return (
            replica_set.coordinator_site(image, home, sites, unreachable)
            == self.site
        )
