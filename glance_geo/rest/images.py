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
    name=or_null(text('Name of the image.')),
    size=or_null(integer('Size of the image in bytes.')),
    home=or_null(text('Home site of the image, where the image was created.')),
    policy=or_null(
        text(
            'Placement policy of the image, or null if that property is '
            'protected.'
        )
    ),
    complete_at=array('Sites that hold a complete replica.'),
    missing_at=array('Sites that must hold a replica but do not have it yet.'),
    at_risk=flag(
        'True if the image has fewer than two replicas, or fewer than '
        '``geo_replicas``.'
    ),
)
PROGRESS = {
    'state': word('State of the replica.', *State),
    'percent': or_null(
        number('Percentage of the image data that is present.')
    ),
    'present_bytes': or_null(integer('Bytes of image data that are present.')),
    'total_bytes': or_null(integer('Total bytes of image data.')),
    'seconds_left': or_null(
        integer('Estimated seconds until the replica is complete.')
    ),
    'since': or_null(text('Time at which the replica entered this state.')),
    'next_attempt': or_null(text('Time of the next download attempt.')),
    'error': or_null(text('Error of the last failed download attempt.')),
}
_REPLICA = all_of(
    site=SITE,
    node=or_null(text('Name of the node. Requires ``geo:get_details``.')),
    store=or_null(text('Name of the store.')),
    placement=word(
        'Whether the placement policy requires, allows or excludes a '
        'replica at the site.',
        *placement.VERDICTS,
        'site-local',
    ),
    reason=or_null(
        text(
            'Reason for the placement decision. Requires '
            '``geo:explain_placement``.'
        )
    ),
    **PROGRESS,
    bytes_per_s=or_null(integer('Current download rate in bytes per second.')),
    reported_at=or_null(
        text('Time at which the site last reported this replica.')
    ),
    reachable=flag(
        'False if the site is unreachable, so that this entry may be '
        'out of date.'
    ),
    transferred_bytes=or_null(
        integer(
            'Bytes transferred over the network for this replica. '
            'Requires ``geo:get_details``.'
        )
    ),
    sources=or_null(
        {
            'type': 'object',
            'description': 'Bytes per second received from each source. '
            'Requires ``geo:get_details``.',
        }
    ),
)


@ROUTES.add(
    'GET /images',
    policies.GET_REPLICAS,
    page('images', _IMAGE),
    paged(
        missing=flag('List only images that lack a required replica.'),
        site=name(
            'List only images that are complete at this site or, with '
            '``missing``, missing at this site.'
        ),
        policy=word('List only images with this placement policy.', *POLICIES),
        at_risk=flag('List only images that are at risk.'),
        os_hidden=flag('List hidden images instead, as in Glance.'),
    ),
)
def list_images(call: Call) -> Document:
    """List images and their sites.

    These are the images with data among those that Glance lists for the
    caller. Filters apply page by page, so a page may be empty before the last.
    """
    query, ends = call.query, time.monotonic() + _PAGE_SECONDS
    wanted = images.ImageFilter(
        query.get('missing', False),
        query.get('site'),
        query.get('policy'),
        query.get('at_risk', False),
    )
    summarizer = images.ImageSummarizer(call.site.records, call.site.known)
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
    call: Call, summarizer: images.ImageSummarizer, shown: Shown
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
            'True if all required replicas are complete and no transfer '
            'is in progress.'
        ),
        live=flag(
            'False if the agent is not responding, so that transfer rates '
            'are unknown.'
        ),
    ),
    paged(),
)
def list_replicas(call: Call) -> Document:
    """List the replicas of an image.

    There is one for each site and store: that of the node which has most.
    With ``geo:get_details`` there is one for each node.
    """
    site, image = call.site, call.image
    found = images.get_status(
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
        'converged': images.is_converged(found.places),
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
        'bytes_per_s': its.stats.speed or None if its.stats else None,
        'reported_at': None
        if place.told is None
        else units.moment(place.told),
        **(details if with_details else dict.fromkeys(details)),
    }
