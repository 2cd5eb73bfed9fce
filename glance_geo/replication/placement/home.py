# SPDX-License-Identifier: Apache-2.0
"""Requests that only an image's home site can grant.

The home hands a queued image over to the site that receives its upload, and
widens an image's placement on behalf of an edge site.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import access, authority, revert, validation
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.site_properties import is_locked
from glance_geo.core.roles import Role
from glance_geo.replication.rpc.messages import PlacementRequest
from glance_geo.replication.rpc.peer_client import PeerClient

LOG = logging.getLogger(__name__)


def hand_over(
    records: SiteRecords,
    site: str,
    image: str,
    to: str,
    role: Role = Role.CORE,
) -> Record:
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
        if role is Role.CORE:
            return {'home': to}
        if records.is_locked(present):
            raise errors.PeerRefused(
                f'image {image} is protected, so only a core site can upload '
                'its data'
            )
        return {'home': to, authority.REQUESTED_BY: to}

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
    _ask_home(
        records, peers, site, image_id, lambda peer: peer.claim_home(image_id)
    )


def widen(
    records: SiteRecords, site: str, request: PlacementRequest, caller: str
) -> Record:
    """Change an image's placement at its home, on behalf of an edge site.

    The home cannot tell a user at that site from a thief. It therefore serves
    only a site that may store the image, and could pass the data on anyway.

    :param site: name of this site
    :raises PeerRefused: the caller may not request the change
    """

    def change(present: Record | None) -> dict[str, Any]:
        if (
            present is None
            or authority.home_of(present) != site
            or revert.is_deleted(present)
            or records.is_locked(present)
            or not access.FIELDS.issuperset(request.changes)
            or not decisions.Placement(records, read_image_info(present))
            .at(caller)
            .allowed
        ):
            raise errors.PeerRefused(
                f'site {caller} may not widen the placement of image '
                f'{request.image}'
            )
        return {**request.changes, authority.REQUESTED_BY: caller}

    try:
        record = records.update('image', request.image, change)
    except (errors.RecordInvalid, errors.RecordTooLarge) as error:
        raise errors.PeerRefused(str(error)) from error
    assert record is not None
    return record


def forward(
    records: SiteRecords,
    peers: Mapping[str, PeerClient],
    site: str,
    request: PlacementRequest,
) -> None:
    """Ask an image's home site to ``widen``, and merge the result.

    :raises HomeUnreachable, PeerRefused: the home did not make the change
    """
    _ask_home(
        records,
        peers,
        site,
        request.image,
        lambda peer: peer.widen_placement(request),
    )


def _ask_home(
    records: SiteRecords,
    peers: Mapping[str, PeerClient],
    site: str,
    image_id: str,
    request: Callable[[PeerClient], bytes],
) -> None:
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
            request(peer), f'image/{image_id}', records.now_us()
        ) as changed:
            records.receive(changed, peer.site)
    except errors.Unreachable as error:
        raise errors.HomeUnreachable(str(error)) from error
