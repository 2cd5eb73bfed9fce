# SPDX-License-Identifier: Apache-2.0
"""Selects the one site that does the cluster-wide work for an image.

The coordinator is the image's home site, or a fallback site while the home
site is unreachable.
"""

import dataclasses
from collections.abc import Callable, Mapping

from glance_geo.core.interfaces.records import SiteRecords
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
