# SPDX-License-Identifier: Apache-2.0
"""API handlers that list, start and pause this node's image data transfers."""

import itertools
import time
from collections.abc import Iterable
from dataclasses import asdict

from glance_geo.core import units
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.operations import prefetch, pulls, transfers
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Routes
from glance_geo.rest.errors import as_conflict
from glance_geo.rest.images import PROGRESS
from glance_geo.rest.schemas import (
    HERE,
    IMAGE,
    all_of,
    array,
    flag,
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

_DAY_US = 86_400 * 1_000_000
_KEEP_DAYS = 7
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


@ROUTES.add(
    'GET /pulls',
    policies.GET_TRANSFERS,
    page('pulls', all_of(image=IMAGE, **PROGRESS)),
    paged(failed=flag('List only pulls that failed or that lack free space.')),
)
def list_pulls(call: Call) -> Document:
    """List this node's unfinished image downloads (pulls), with their
    progress.
    """
    unfinished = pulls.list_pulls(
        call.site.agent, call.query.get('failed', False), call.marker
    )
    first = itertools.islice(unfinished, call.limit + 1)
    hidden = {} if call.sees_details else {'error': None}
    return call.page(
        'pulls', (asdict(pull) | hidden for pull in first), 'image'
    )


@ROUTES.add(
    'POST /pulls/retry',
    policies.MANAGE_TRANSFERS,
    all_of(retried=integer('Number of pulls that are being retried.')),
    request=some_of(image=_OF_IMAGE),
)
def retry_pulls(call: Call) -> Document:
    """Retry this node's failed image downloads (pulls) immediately."""
    return {'retried': pulls.retry(call.site.agent, call.body.get('image'))}


@ROUTES.add(
    'POST /images/{image_id}/pull',
    policies.MANAGE_REPLICAS,
    all_of(
        image=IMAGE,
        site=HERE,
        kept_until=text(
            'Time until which the replica is protected from eviction.'
        ),
    ),
    request=some_of(
        keep_days=integer(
            f'Number of days to keep the replica (default: {_KEEP_DAYS}).',
            minimum=1,
            maximum=3650,
        )
    ),
)
def pull_image(call: Call) -> Document:
    """Start downloading a replica of an image to this site.

    The request returns immediately; list the image's replicas to see the
    progress. Returns HTTP 409 if the placement policy excludes this site.
    """
    site, days = call.site, int(call.body.get('keep_days', _KEEP_DAYS))
    until = time.time_ns() // 1000 + days * _DAY_US
    with as_conflict(call.sees_details):
        targets = prefetch.find_sites(site.records, site.name, [site.name])
        prefetch.request_images(
            site.records, [call.image.record], targets, PrefetchRequest(until)
        )
    return {
        'image': call.image.id,
        'site': site.name,
        'kept_until': units.moment(until),
    }


@ROUTES.add(
    'DELETE /images/{image_id}/pull',
    policies.MANAGE_REPLICAS,
    all_of(
        image=IMAGE,
        site=HERE,
        cancelled=flag('True if a pull request existed and was cancelled.'),
    ),
)
def cancel_pull(call: Call) -> Document:
    """Cancel the request to download and keep an image at this site.

    Data that was already downloaded remains until it is evicted.
    """
    site, image = call.site, call.image.id
    ended = prefetch.cancel(site.records, [image], [site.name])
    return {'image': image, 'site': site.name, 'cancelled': bool(ended)}


@ROUTES.add(
    'POST /images/{image_id}/evict',
    policies.MANAGE_REPLICAS,
    all_of(
        image=IMAGE,
        site=HERE,
        stored_bytes=integer(
            'Stored size of the evicted replica in bytes, or 0 if the '
            'node had no replica.'
        ),
    ),
    request=some_of(),
)
def evict_image(call: Call) -> Document:
    """Remove this node's replica of an image to free disk space.

    Returns HTTP 409 and keeps the replica if the placement policy requires it
    at this site, or if too few other sites grant a lease (a commitment to keep
    their own replica).
    """
    site, image = call.site, call.image.id
    with as_conflict(call.sees_details):
        stored = pulls.evict(site.slow_agent, image)
    return {'image': image, 'site': site.name, 'stored_bytes': stored}
