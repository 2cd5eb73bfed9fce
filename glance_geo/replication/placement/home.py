# SPDX-License-Identifier: Apache-2.0
"""Transfers the home of a queued image. The home is the only site that may
accept the image's upload.
"""

import logging
from collections.abc import Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import validation
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.site_properties import is_locked
from glance_geo.replication.rpc.peer_client import PeerClient

LOG = logging.getLogger(__name__)


def hand_over(records: SiteRecords, site: str, image: str, to: str) -> Record:
    """Make site ``to`` the home (the site that accepts the upload) of a queued
    image, and return the image record. Idempotent.

    :param site: name of this site, the current home
    :raises PeerRefused: the image is unknown, is not queued, has another home,
        or is being imported
    """

    def change(present: Record | None) -> dict[str, Any] | None:
        if present is None:
            raise errors.PeerRefused(
                f'image {image} is unknown at site {site}'
            )
        values = resolved_values(present)
        home = values.get('home')
        if home == to:
            return None
        state = (values.get('data') or {}).get('status')
        if home != site or state != 'queued' or is_locked(values, site):
            raise errors.PeerRefused(
                f'cannot change the home site of image {image}: it is '
                f'{state} at site {home}, and only the current home site can '
                'hand over an image, while the image is queued'
                if home != site or state != 'queued'
                else f'an import of image {image} has already started at '
                f'site {site}'
            )
        return {'home': to}

    record = records.update('image', image, change)
    assert record is not None
    LOG.info('Image %s: the home site is now %s', image, to)
    return record


def claim(
    records: SiteRecords,
    peers: Mapping[str, PeerClient],
    site: str,
    image_id: str,
) -> None:
    """Ask the home site of a queued image to let this site accept the upload
    instead. Idempotent.

    :param site: name of this site
    :raises HomeUnreachable: the home site is unreachable or is not a peer
    :raises PeerRefused: the home site has already started an upload or import
    """
    record = records.get('image', image_id)
    home = resolved_values(record).get('home') if record is not None else None
    if home == site:
        return
    peer = peers.get(home or '')
    if peer is None:
        raise errors.HomeUnreachable(
            f"the image's home site {home} is not a peer of site {site}"
        )
    try:
        with validation.requested_record(
            peer.claim_home(image_id), f'image/{image_id}', records.now_us()
        ) as claimed:
            records.merge(claimed)
    except errors.Unreachable as error:
        raise errors.HomeUnreachable(str(error)) from error
