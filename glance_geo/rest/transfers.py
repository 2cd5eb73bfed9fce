# SPDX-License-Identifier: Apache-2.0
"""What moves to and from this node: seeing, starting and stopping it."""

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
_WHICH = {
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
    """List traffic, limits and pauses."""
    found, _ = transfers.list_transfers(call.site.agent)
    return call.page('transfers', map(asdict, found), 'kind', 'name')


def _paused(found: Iterable[transfers.TransferSummary]) -> Document:
    return {'transfers': [asdict(its) for its in found if its.paused_since]}


@ROUTES.add(
    'POST /transfers/pause', policies.MANAGE_TRANSFERS, _PAUSED, request=_WHICH
)
def pause_transfers(call: Call) -> Document:
    """Pause transfers.

    Name a site, an image, or neither for all; 409 if there is no such site.
    Metadata is exchanged as before.
    """
    site, image = call.body.get('site'), call.body.get('image')
    record = None if image is None else call.visible(image).record
    with as_conflict(call.sees_details):
        return _paused(transfers.pause(call.site.agent, site, record))


@ROUTES.add(
    'POST /transfers/resume',
    policies.MANAGE_TRANSFERS,
    _PAUSED,
    request=_WHICH,
)
def resume_transfers(call: Call) -> Document:
    """Resume transfers.

    Name a site, an image, or neither for all; 409 if it is not paused.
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
    """List what this node has tried to fetch and still lacks."""
    found = pulls.list_pulls(
        call.site.agent, call.query.get('failed', False), call.marker
    )
    first = itertools.islice(found, call.limit + 1)
    hidden = {} if call.sees_details else {'error': None}
    return call.page('pulls', (asdict(its) | hidden for its in first), 'image')


@ROUTES.add(
    'POST /pulls/retry',
    policies.MANAGE_TRANSFERS,
    all_of(retried=integer('Number of pulls that are being retried.')),
    request=some_of(image=_OF_IMAGE),
)
def retry_pulls(call: Call) -> Document:
    """Retry failed pulls now."""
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
    """Pull an image to this site.

    The answer comes at once, and the image's replicas show the progress; 409
    if its placement does not allow this site.
    """
    site, days = call.site, int(call.body.get('keep_days', _KEEP_DAYS))
    until = time.time_ns() // 1000 + days * _DAY_US
    with as_conflict(call.sees_details):
        here = prefetch.find_sites(site.records, site.name, [site.name])
        prefetch.request_images(
            site.records, [call.image.record], here, PrefetchRequest(until)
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
    """Take back the request to have an image at this site.

    What has come stays until it is evicted.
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
    """Evict this node's copy of an image.

    The answer is 409, and the copy stays, if placement wants it here, or if
    too few other sites promise to keep theirs.
    """
    site, image = call.site, call.image.id
    with as_conflict(call.sees_details):
        stored = pulls.evict(site.patient_agent, image)
    return {'image': image, 'site': site.name, 'stored_bytes': stored}
