# SPDX-License-Identifier: Apache-2.0
"""The replica set of an image: the sites that the planner selected to store
it.

The image's home site writes the replica set to a placement record, and all
sites follow that record.
"""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import Collection, Mapping
from typing import Any

from glance_geo.core.placement.shards import Shard
from glance_geo.core.user_messages import shorten

FIELD = 'decision'
"""Field of a placement record that stores the replica set."""
_MAX_REASON_LENGTH = 255  # Longer values fail the validation of records.


@dataclasses.dataclass(frozen=True)
class ReplicaSet:
    """The sites that were selected to store an image.

    :ivar reason: one-sentence explanation for the operator
    :ivar replicas: number of replicas that the policy requested
    :ivar shortfall: number of requested replicas that could not be placed
    :ivar chunk_replicas: number of sites that store each chunk of a sharded
        image, or 0 if every site stores the complete image
    """

    sites: tuple[str, ...]
    reason: str
    replicas: int = 0
    shortfall: int = 0
    chunk_replicas: int = 0

    def shard(self, site: str) -> Shard | None:
        """Return the subset of the image's chunks that a site must store.

        :returns: None if the image is not divided among the sites
        """
        return (
            Shard(site, self.sites, self.chunk_replicas)
            if self.chunk_replicas
            else None
        )

    def replaces(self, previous: ReplicaSet | None) -> bool:
        """Return True if this replica set differs from the previous one, or if
        there is none.

        The explanation is ignored, because it changes with every measurement.
        """
        return previous is None or (
            (self.sites, self.replicas, self.shortfall, self.chunk_replicas)
            != (
                previous.sites,
                previous.replicas,
                previous.shortfall,
                previous.chunk_replicas,
            )
        )


def from_document(document: Mapping[str, Any] | None) -> ReplicaSet | None:
    """Build a replica set from its stored form in a placement record.

    :returns: None if ``document`` is None or empty
    """
    if not document:
        return None
    return ReplicaSet(
        # A site counts as one replica, even if a peer listed it twice.
        tuple(dict.fromkeys(document['sites'])),
        document['why'],
        document.get('copies', 0),
        document.get('lacking', 0),
        document.get('each', 0),
    )


def to_document(replica_set: ReplicaSet) -> dict[str, Any]:
    """Convert a replica set to the dictionary that a placement record
    stores.
    """
    return {
        'sites': list(replica_set.sites),
        'why': shorten(replica_set.reason, _MAX_REASON_LENGTH),
        'copies': replica_set.replicas,
        'lacking': replica_set.shortfall,
        'each': replica_set.chunk_replicas,
    }


def coordinator_site(
    image: str,
    home: str | None,
    sites: Collection[str],
    unreachable: Collection[str],
) -> str | None:
    """Return the site that coordinates the placement of an image.

    This is the image's home site. If the home site is unreachable or no longer
    a member, rendezvous hashing selects a substitute on which all sites agree.

    :param sites: all member sites
    :param unreachable: members that the local site cannot reach; ignored if
        they are half of the members or more, because the local site is then
        probably the disconnected one
    :returns: a site name, or None if there are no members
    """
    if 2 * len(unreachable) >= len(sites):
        unreachable = ()
    if home in sites and home not in unreachable:
        return home  # the common case, which needs no hashing
    return min(
        (site for site in sites if site not in unreachable),
        key=lambda site: hashlib.blake2b(
            site.encode(), digest_size=8, key=image.encode()[:64]
        ).digest(),
        default=None,
    )
