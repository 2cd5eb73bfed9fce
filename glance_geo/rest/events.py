# SPDX-License-Identifier: Apache-2.0
"""API handlers that list recent changes to images, replicas and links."""

from glance_geo.core import units
from glance_geo.core.replicas.model import ReplicaState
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
            *(f'replica.{state.name.lower()}' for state in ReplicaState),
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
    recent, complete = events.latest(
        call.site.agent, int(call.marker or 0), call.limit + 1, image
    )
    listed = [
        {'id': str(event.at), **event._asdict(), 'at': units.moment(event.at)}
        for event in recent[: call.limit]
    ]
    last = listed[-1]['id'] if len(recent) > call.limit else None
    return {'complete': complete, 'events': listed, 'next': call.link(last)}


@ROUTES.add('GET /events', policies.GET_EVENTS, _EVENTS, _QUERY)
def list_events(call: Call) -> Document:
    """List recent image, replica and site events, oldest first.

    Each agent keeps its latest 5,000 events in memory. Changes in quick
    succession may be merged into one event, and an event may be repeated.
    """
    return _page(call, None)


@ROUTES.add(
    'GET /images/{image_id}/events', policies.GET_REPLICAS, _EVENTS, _QUERY
)
def list_image_events(call: Call) -> Document:
    """List recent changes to one image and its replicas, oldest first."""
    return _page(call, call.image.id)
