# SPDX-License-Identifier: Apache-2.0
"""Write barriers, which let a client wait until a change is replicated."""

from glance_geo.operations import barriers
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Routes
from glance_geo.rest.errors import ApiError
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
    """Show a token that identifies the current version of an image's metadata.

    Send this request to the site where you changed the image, its tags or its
    members. Then pass the token to the arrival check of another site.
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
    """Check whether a change to an image has been replicated to this site.

    Send either ``version`` or ``deleted``. The request changes nothing and
    does not wait for the change, so poll until ``arrived`` is true. An image
    that is not visible to the caller is reported as not arrived. A deletion is
    reported only to the image's project and to administrators.
    """
    arrived = _is_deleted(call) if 'deleted' in call.body else _has_seen(call)
    return {
        'image': call.path_argument,
        'site': call.site.name,
        'arrived': arrived,
    }


def _is_deleted(call: Call) -> bool:
    records, context = call.site.records, call.context
    if context.is_admin:
        return barriers.is_deleted(records, call.path_argument, None)
    return bool(context.owner) and barriers.is_deleted(
        records, call.path_argument, context.owner
    )


def _has_seen(call: Call) -> bool:
    try:
        writes = barriers.decode_version(
            call.body['version'], call.path_argument
        )
    except ValueError as error:
        raise ApiError(
            400,
            'The token is not a valid version of image '
            f'{call.path_argument}. Send the value that GET '
            f'/v2/geo/images/{call.path_argument}/version returned.',
        ) from error
    image = call.find(call.path_argument)
    return image is not None and barriers.has_arrived(image.record, writes)
