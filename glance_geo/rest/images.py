# SPDX-License-Identifier: Apache-2.0
"""Where images are, and how far (P9)."""

import dataclasses
import time
from collections.abc import Iterable

from glance_geo.core import units
from glance_geo.core.images import progress
from glance_geo.core.images.progress import State
from glance_geo.core.placement.policy import POLICIES
from glance_geo.operations import images
from glance_geo.replication.replicas.replica_status import Place
from glance_geo.rest import placement, policies, sites
from glance_geo.rest.calls import Call, Document, Image, Routes
from glance_geo.rest.glance_images import Shown
from glance_geo.rest.schemas import (
    IMAGE,
    SITE,
    all_of,
    array,
    flag,
    integer,
    name,
    number,
    or_null,
    page,
    paged,
    text,
    word,
)

ROUTES = Routes()

# With hundreds of sites each image takes a while: a page ends early then.
_PAGE_SECONDS = 5.0
# What sites report of failures may have addresses, paths and other images.
_FOR_USERS = {
    State.FAILED: 'The site could not fetch the image, and tries again by '
    'itself. If it stays so, tell the operator.',
    State.DOES_NOT_FIT: 'The site has no room for the image. It comes when '
    'there is some; or choose another site.',
}
_IMAGE = all_of(
    id=IMAGE,
    name=or_null(text('Its name.')),
    size=or_null(integer('In bytes.')),
    home=or_null(text('The site where it was created.')),
    policy=or_null(text('Its policy; null if that property is protected.')),
    complete_at=array('The sites that have all of it.'),
    missing_at=array('The sites that should have it, and do not yet.'),
    at_risk=flag('It has fewer than two copies, or than ``geo_replicas``.'),
)
PROGRESS = {
    'state': word('How far the image is there.', *State),
    'percent': or_null(number('Share of its bytes that is there.')),
    'present_bytes': or_null(integer('Bytes of it that are there.')),
    'total_bytes': or_null(integer('Bytes of it in all.')),
    'seconds_left': or_null(integer('Until it is whole, at this rate.')),
    'since': or_null(text('When this state began.')),
    'next_attempt': or_null(text('When it is tried again.')),
    'error': or_null(text('Why it failed last.')),
}
_REPLICA = all_of(
    site=SITE,
    node=or_null(text('Name of the node. Needs ``geo:get_details``.')),
    store=or_null(text('Name of the store.')),
    placement=word(
        'What placement says of the site.', *placement.VERDICTS, 'site-local'
    ),
    reason=or_null(text('Its reason. Needs ``geo:explain_placement``.')),
    **PROGRESS,
    bytes_per_s=or_null(integer('Bytes of the image that come in a second.')),
    reported_at=or_null(text('When the site last wrote this down.')),
    reachable=flag('False: the site does not answer, and this may be old.'),
    transferred_bytes=or_null(
        integer('Bytes that crossed links. Needs ``geo:get_details``.')
    ),
    sources=or_null(
        {
            'type': 'object',
            'description': 'Who sends how many bytes a second. Needs '
            '``geo:get_details``.',
        }
    ),
)


@ROUTES.add(
    'GET /images',
    policies.GET_REPLICAS,
    page('images', _IMAGE),
    paged(
        missing=flag('Only those that a site should have, and lacks.'),
        site=name('Only those whole there; with ``missing``, missing there.'),
        policy=word('Only those with this policy.', *POLICIES),
        at_risk=flag('Only those that are at risk.'),
        os_hidden=flag('List hidden images instead, as in Glance.'),
    ),
)
def list_images(call: Call) -> Document:
    """List images and their sites.

    These are the images with data among those that Glance lists for the
    caller. Filters apply page by page, so a page may be empty before the last.
    """
    query, ends = call.query, time.monotonic() + _PAGE_SECONDS
    wanted = images.Selection(
        query.get('missing', False),
        query.get('site'),
        query.get('policy'),
        query.get('at_risk', False),
    )
    summarizer = images.Summarizer(call.site.records, call.site.known)
    if wanted.site is not None and wanted.site not in summarizer.sites:
        raise sites.unknown(400, wanted.site)
    passed = {key: query[key] for key in {'marker', 'os_hidden'} & {*query}}
    listed, marker = call.glance.page(
        {**passed, 'limit': call.limit, 'visibility': 'all'}
    )
    found = []
    for shown in listed:
        summary = _summary(call, summarizer, shown)
        if summary is not None and wanted.has(summary):
            found.append(dataclasses.asdict(summary))
        if time.monotonic() > ends:
            marker = shown['id']
            break
    return {'images': found, 'next': call.link(marker)}


def _summary(
    call: Call, summarizer: images.Summarizer, shown: Shown
) -> images.ImageSummary | None:
    record = call.site.records.get('image', shown['id'])
    if record is None or not call.may(policies.GET_REPLICAS, shown):
        return None
    found = summarizer.one(record)
    if found and 'geo_policy' in placement.protected(Image(shown, record)):
        return dataclasses.replace(found, policy=None)
    return found


@ROUTES.add(
    'GET /images/{image_id}/replicas',
    policies.GET_REPLICAS,
    page(
        'replicas',
        _REPLICA,
        image=IMAGE,
        converged=flag(
            'It is whole wherever it is wanted, and nothing moves.'
        ),
        live=flag('False: no agent answers, so rates are not known.'),
    ),
    paged(),
)
def list_replicas(call: Call) -> Document:
    """List the replicas of an image.

    There is one for each site and store: that of the node which has most.
    With ``geo:get_details`` there is one for each node.
    """
    site, image = call.site, call.image
    found = images.whereabouts(
        site.records, site.agent, image.record, site.known
    )
    explains = call.may(
        policies.EXPLAIN, image.shown
    ) and not placement.protected(image)
    replicas = (
        {
            **_replica(place, call.sees_details),
            'reason': place.why if explains else None,
            'reachable': place.site not in found.away,
        }
        for place in (
            found.places if call.sees_details else _fullest(found.places)
        )
    )
    return {
        'image': image.id,
        'converged': images.is_settled(found.places),
        'live': found.silent is None,
        **call.page('replicas', replicas, 'site', 'store', 'node'),
    }


def _fullest(found: Iterable[Place]) -> Iterable[Place]:
    """Return the place that has most, of each site and store."""
    ordered = sorted(found, key=lambda its: its.progress.percent)
    return {(its.site, its.store): its for its in ordered}.values()


def _replica(place: Place, with_details: bool) -> Document:
    its = place.progress
    fields = progress.as_fields(its, time.time_ns() // 1000)
    # The bytes that crossed links tell what the image shares with others (P7).
    details = {
        'node': place.node,
        'transferred_bytes': fields['transferred_bytes'],
        'sources': fields['sources'],
    }
    return {
        'site': place.site,
        'store': place.store,
        'placement': place.placement,
        **{key: fields[key] for key in PROGRESS},
        'error': its.error if with_details else _FOR_USERS.get(its.state),
        'bytes_per_s': its.movement.speed or None if its.movement else None,
        'reported_at': None
        if place.told is None
        else units.moment(place.told),
        **(details if with_details else dict.fromkeys(details)),
    }
