# SPDX-License-Identifier: Apache-2.0
"""The home of an image without bits: the site that may give it some."""

import logging
from collections.abc import Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.site_properties import is_locked
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync.ingest import take_one

LOG = logging.getLogger(__name__)


def hand_over(log: SiteRecords, site: str, image: str, to: str) -> Record:
    """Make another site the home of a queued image; return its record.

    May be repeated.

    :param site: this one
    :raises PeerRefused: it is not this site's to give
    """

    def change(present: Record | None) -> dict[str, Any] | None:
        if present is None:
            raise errors.PeerRefused(f'site {site} knows no image {image}')
        values = resolved_values(present)
        home = values.get('home')
        if home == to:
            return None
        state = (values.get('data') or {}).get('status')
        if home != site or state != 'queued' or is_locked(values, site):
            raise errors.PeerRefused(
                f'image {image} is {state} at site {home}, which keeps it'
                if home != site or state != 'queued'
                else f'an import of image {image} has begun at site {site}'
            )
        return {'home': to}

    record = log.update('image', image, change)
    assert record is not None
    LOG.info('Image %s: site %s is its home now', image, to)
    return record


def claim(
    log: SiteRecords, peers: Mapping[str, PeerClient], site: str, image_id: str
) -> None:
    """Ask a queued image's home to hand it over to this site.

    May be repeated.

    :raises HomeUnreachable: it is cut off
    :raises PeerRefused: it has begun to fill the image itself
    """
    known = log.get('image', image_id)
    home = resolved_values(known).get('home') if known is not None else None
    if home == site:
        return
    peer = peers.get(home or '')
    if peer is None:
        raise errors.HomeUnreachable(f'site {home} is no peer of {site}')
    try:
        take_one(log, peer.claim_home(image_id), f'image/{image_id}')
    except errors.Unreachable as error:
        raise errors.HomeUnreachable(str(error)) from error
