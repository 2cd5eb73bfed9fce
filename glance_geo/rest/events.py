# SPDX-License-Identifier: Apache-2.0
"""The latest changes that this node has noticed."""

from glance_geo.core import units
from glance_geo.core.images.progress import State
from glance_geo.operations import events
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Routes
from glance_geo.rest.schemas import (
    IMAGE,
    SITE,
    all_of,
    flag,
    or_null,
    page,
    paged,
    text,
    word,
)

ROUTES = Routes()

_EVENTS = page(
    'events',
    all_of(
        id=text('ID of the event. Send it as ``marker`` to get later events.'),
        at=text('Time at which this node observed the event.'),
        type=word(
            'Type of the event.',
            *('image.changed', 'image.conflict', 'image.deleted'),
            *(f'replica.{state.name.lower()}' for state in State),
            *('site.reachable', 'site.unreachable'),
        ),
        image=or_null(IMAGE),
        site=or_null(SITE),
    ),
    complete=flag('False if events after the marker may have been discarded.'),
)
_QUERY = paged(
    marker=text(
        'Return only events after the event with this ID.',
        pattern='^[0-9]{1,18}$',
    )
)


def _page(call: Call, image: str | None) -> Document:
    found, complete = events.latest(
        call.site.agent, int(call.marker or 0), call.limit + 1, image
    )
    listed = [
        {'id': str(its.at), **its._asdict(), 'at': units.moment(its.at)}
        for its in found[: call.limit]
    ]
    last = listed[-1]['id'] if len(found) > call.limit else None
    return {'complete': complete, 'events': listed, 'next': call.link(last)}


@ROUTES.add('GET /events', policies.GET_EVENTS, _EVENTS, _QUERY)
def list_events(call: Call) -> Document:
    """List events, the oldest first.

    An agent keeps its latest 5,000, in memory. Changes that follow each other
    closely may make one event, and an event may be repeated.
    """
    return _page(call, None)


@ROUTES.add(
    'GET /images/{image_id}/events', policies.GET_REPLICAS, _EVENTS, _QUERY
)
def list_image_events(call: Call) -> Document:
    """List the events of one image."""
    return _page(call, call.image.id)
