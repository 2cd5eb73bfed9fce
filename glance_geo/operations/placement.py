# SPDX-License-Identifier: Apache-2.0
"""Explains which sites must store an image, and why.

Placement is changed through image properties in Glance's own API.
"""

from collections.abc import Iterable

from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement.policy import Decision
from glance_geo.core.records.record import Record
from glance_geo.replication.replicas import replica_status


def explain(
    records: RecordReader, image: Record, configured_sites: Iterable[str]
) -> dict[str, Decision]:
    """Return the placement decision for an image at each member site.

    Each decision states whether a replica is required or allowed there, and
    why.

    :param configured_sites: sites that count as members even without a record
    """
    sites = replica_status.members(records, configured_sites)
    placement = Placement(records, read_image_info(image))
    return {site: placement.at(site, sites) for site in sorted(sites)}
