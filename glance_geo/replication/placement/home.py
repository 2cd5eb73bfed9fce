# SPDX-License-Identifier: Apache-2.0
"""Requests that one site grants on behalf of another.

An image's home hands a queued image over to the site that receives its upload.
Its origin or a core site widens its placement on behalf of an edge site.
"""

import dataclasses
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
from glance_geo.replication.runtime.clock import Clock

LOG = logging.getLogger(__name__)

# How often a claim checks for the countersignature of a handover.
_CONFIRM_ATTEMPTS = 20
# The delay between those checks.
_CONFIRM_SECONDS = 0.25


def hand_over(
    records: SiteRecords,
    site: str,
    image: str,
    to: str,
    role: Role = Role.CORE,
) -> Record:
    """Make site ``to`` the home (the site that accepts the upload) of a queued
    image, and return the image record. Idempotent.

    :param site: name of this site, the current home or the successor of a
        retired home
    :param role: the role of site ``to``
    :raises PeerRefused: the image is unknown, is not queued, has another home,
        or is being imported; or that edge site may not upload its data
    """
    sites = list(records.list('site'))

    def change(present: Record | None) -> dict[str, Any] | None:
        if present is None:
            raise errors.PeerRefused(
                f'image {image} is unknown at site {site}'
            )
        values = resolved_values(present)
        if values.get('home') == to:
            return None
        home = decisions.current_home(values.get('home'), sites)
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
        _check_uploader(records, present, to)
        if not _has_owners_rights(records, site, present):
            return {'home': to}
        return {'home': to, authority.REQUESTED_BY: to}

    record = records.update('image', image, change)
    assert record is not None
    LOG.info('Image %s: the home site is now %s', image, to)
    return record


def _has_owners_rights(records: SiteRecords, site: str, image: Record) -> bool:
    return records.role is Role.CORE or site == authority.origin_of(image)


def _check_uploader(records: SiteRecords, image: Record, edge: str) -> None:
    """Check that an edge site may receive the upload of an image."""
    if records.is_locked(image) and edge != authority.origin_of(image):
        raise errors.PeerRefused(
            f'image {image.id} is protected, so only its origin or a core '
            'site can upload its data'
        )
    placement = decisions.Placement(records, read_image_info(image))
    if not placement.is_in_zones(edge):
        raise errors.PeerRefused(
            f'site {edge} is outside the zones of image {image.id}'
        )


def claim(
    clock: Clock,
    records: SiteRecords,
    peers: Mapping[str, PeerClient],
    site: str,
    image_id: str,
) -> None:
    """Ask the home site of a queued image to let this site accept the upload
    instead. Idempotent.

    :param site: name of this site
    :raises HomeUnreachable: the home site is unreachable or is not a peer, or
        no core site has confirmed its handover
    :raises PeerRefused: the home site has already started an upload or import
    """
    home = decisions.current_home(
        read_image_info(_require(records, image_id)).home,
        [*records.list('site')],
    )
    if home == site:
        hand_over(records, site, image_id, site)
    else:
        _ask(records, peers, home, image_id, lambda p: p.claim_home(image_id))
    # A handover between two edge sites counts only after the image's origin or
    # a core site has signed it.
    for _ in range(_CONFIRM_ATTEMPTS):
        record = _require(records, image_id)
        if read_image_info(record).home != site or records.may_upload(record):
            return
        clock.sleep(_CONFIRM_SECONDS)
    raise errors.HomeUnreachable(
        f"neither the image's origin nor a core site has confirmed the "
        f'handover from site {home} yet'
    )


def widen(
    records: SiteRecords, site: str, request: PlacementRequest, caller: str
) -> Record:
    """Change an image's placement on behalf of an edge site.

    This site cannot tell a user at that site from a thief. It therefore serves
    only a site that may store the image, and could pass the data on anyway.

    :param site: name of this site, the image's origin or a core site
    :raises PeerRefused: the caller may not request the change
    """

    def may_store(image: Record) -> bool:
        image_info = read_image_info(image)
        if not image_info.ready:
            # Any site can become the home of a queued image by asking.
            image_info = dataclasses.replace(image_info, home=None)
        return not decisions.denial(records, image_info, caller)

    def change(present: Record | None) -> dict[str, Any]:
        if (
            present is None
            or not _has_owners_rights(records, site, present)
            or revert.is_deleted(present)
            or records.is_locked(present)
            or not access.FIELDS.issuperset(request.changes)
            or not may_store(present)
        ):
            raise errors.PeerRefused(
                f'site {caller} may not allow more sites to store image '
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
    request: PlacementRequest,
) -> None:
    """Ask the site that manages an image to ``widen``, and merge the result.

    :raises HomeUnreachable, PeerRefused: that site did not make the change
    """
    record = _require(records, request.image)
    _ask(
        records,
        peers,
        decisions.managing_site(record, [*records.list('site')]),
        request.image,
        lambda peer: peer.widen_placement(request),
    )


def _require(records: SiteRecords, image_id: str) -> Record:
    record = records.get('image', image_id)
    if record is None:
        raise errors.PeerRefused(f'image {image_id} is unknown at this site')
    return record


def _ask(
    records: SiteRecords,
    peers: Mapping[str, PeerClient],
    site: str | None,
    image_id: str,
    request: Callable[[PeerClient], bytes],
) -> None:
    """Send a request to a site, and merge the image record that it returns."""
    peer = peers.get(site or '')
    if peer is None:
        raise errors.HomeUnreachable(f'site {site} is not a peer of this site')
    try:
        with validation.requested_record(
            request(peer), f'image/{image_id}', records.now_us()
        ) as changed:
            records.receive(changed, peer.site)
    except errors.Unreachable as error:
        raise errors.HomeUnreachable(str(error)) from error
