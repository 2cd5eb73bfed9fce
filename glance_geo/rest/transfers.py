# SPDX-License-Identifier: Apache-2.0
"""API handlers that list and pause this node's image data transfers."""

from collections.abc import Iterable
from dataclasses import asdict

from glance_geo.operations import transfers
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Routes
from glance_geo.rest.errors import as_conflict
from glance_geo.rest.schemas import (
    all_of,
    array,
    integer,
    name,
    or_null,
    page,
    paged,
    some_of,
    text,
    word,
)

ROUTES = Routes()

_TRANSFER = all_of(
    kind=word(
        'Scope of the entry: all transfers, one site or one image.',
        'all',
        'site',
        'image',
    ),
    name=or_null(text('Name of the site, or ID of the image.')),
    paused_since=or_null(
        text(
            'Time at which transfers were paused, or null if they are not '
            'paused.'
        )
    ),
    rate_limit=or_null(
        integer(
            'Bandwidth limit in bytes per second in each direction, or '
            'null if there is no limit.'
        )
    ),
    received_bytes=or_null(integer('Bytes received since the agent started.')),
    sent_bytes=or_null(integer('Bytes sent since the agent started.')),
)
_PAUSED = all_of(
    transfers=array('All transfers that are now paused.', _TRANSFER)
)
_OF_IMAGE = text(
    'Apply only to the image with this ID.', pattern='^[0-9A-Za-z-]{1,36}$'
)
_TRANSFER_FILTER = {
    **some_of(
        site=name('Apply only to transfers to and from this site.'),
        image=_OF_IMAGE,
    ),
    'maxProperties': 1,
}


@ROUTES.add(
    'GET /transfers',
    policies.GET_TRANSFERS,
    page('transfers', _TRANSFER),
    paged(),
)
def list_transfers(call: Call) -> Document:
    """List this node's image data traffic, bandwidth limits and pauses."""
    entries, _ = transfers.list_transfers(call.site.agent)
    return call.page('transfers', map(asdict, entries), 'kind', 'name')


def _paused(entries: Iterable[transfers.TransferSummary]) -> Document:
    return {
        'transfers': [asdict(entry) for entry in entries if entry.paused_since]
    }


@ROUTES.add(
    'POST /transfers/pause',
    policies.MANAGE_TRANSFERS,
    _PAUSED,
    request=_TRANSFER_FILTER,
)
def pause_transfers(call: Call) -> Document:
    """Pause image data transfers.

    Specify a site or an image, or neither to pause all transfers. Metadata
    replication continues. Returns HTTP 409 if the site does not exist.
    """
    site, image = call.body.get('site'), call.body.get('image')
    record = None if image is None else call.visible(image).record
    with as_conflict(call.sees_details):
        return _paused(transfers.pause(call.site.agent, site, record))


@ROUTES.add(
    'POST /transfers/resume',
    policies.MANAGE_TRANSFERS,
    _PAUSED,
    request=_TRANSFER_FILTER,
)
def resume_transfers(call: Call) -> Document:
    """Resume paused image data transfers.

    Specify a site or an image, or neither to resume all transfers. Returns
    HTTP 409 if those transfers are not paused.
    """
    with as_conflict(call.sees_details):
        return _paused(transfers.resume(call.site.agent, **call.body))
