# SPDX-License-Identifier: Apache-2.0
"""Write barriers: a client waits until its change is at another site."""

from glance_geo.operations import barriers
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Routes
from glance_geo.rest.errors import Refused
from glance_geo.rest.schemas import HERE, IMAGE, all_of, flag, some_of, text

ROUTES = Routes()

_VERSION = text(
    'Opaque token that identifies all changes made to the image so far.'
)


@ROUTES.add(
    'GET /images/{image_id}/version',
    policies.GET_REPLICAS,
    all_of(image=IMAGE, version=_VERSION),
)
def show_version(call: Call) -> Document:
    """Show the version of an image.

    Ask at the site where you changed the image, its tags or its members.
    """
    return {
        'image': call.image.id,
        'version': barriers.version(call.image.record),
    }


@ROUTES.add(
    'POST /images/{id}/arrival',
    policies.GET_REPLICAS,
    all_of(
        image=IMAGE,
        site=HERE,
        arrived=flag('True if the change has been replicated to this site.'),
    ),
    request={
        **some_of(
            version=_VERSION,
            deleted=flag(
                'Check whether the deletion of the image has been replicated, '
                'instead of a version.',
                const=True,
            ),
        ),
        'minProperties': 1,
        'maxProperties': 1,
    },
)
def check_arrival(call: Call) -> Document:
    """Ask whether a change has arrived.

    Send one of the two fields. This changes nothing and does not wait: poll.
    An image that the caller may not see is like one that has not arrived. Only
    its project and administrators are told of a deletion.
    """
    arrived = _is_deleted(call) if 'deleted' in call.body else _has_seen(call)
    return {'image': call.named, 'site': call.site.name, 'arrived': arrived}


def _is_deleted(call: Call) -> bool:
    records, context = call.site.records, call.context
    if context.is_admin:
        return barriers.is_deleted(records, call.named, None)
    return bool(context.owner) and barriers.is_deleted(
        records, call.named, context.owner
    )


def _has_seen(call: Call) -> bool:
    try:
        wanted = barriers.decode_version(call.body['version'], call.named)
    except ValueError as error:
        raise Refused(
            400,
            f'This is no version of image {call.named}. Send it as GET '
            f'/v2/geo/images/{call.named}/version gave it.',
        ) from error
    image = call.find(call.named)
    return image is not None and barriers.has_arrived(image.record, wanted)
