# SPDX-License-Identifier: Apache-2.0
"""Where an image should be, and why. Glance's own API changes that."""

from collections.abc import Iterable

from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.placement.policy import Decision
from glance_geo.core.records.record import Record
from glance_geo.replication.replicas import replica_status


def explain(
    records: RecordReader, image: Record, known: Iterable[str]
) -> dict[str, Decision]:
    """Return site -> what placement says of an image there, for all sites that
    take part. May be repeated.

    :param known: sites that may have no record yet
    """
    sites = replica_status.members(records, known)
    placement = Placement(records, read_image_info(image))
    return {site: placement.at(site, sites) for site in sorted(sites)}
