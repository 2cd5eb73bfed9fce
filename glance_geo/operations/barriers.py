# SPDX-License-Identifier: Apache-2.0
"""Write barriers, which let a client wait for a change to reach this site.

The client obtains a version token for an image at one site and presents it at
another. The token encodes the image's version vector.
"""

import base64
import json

from glance_geo.core import errors
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records import deletion_markers, validation
from glance_geo.core.records.record import GONE, Context, Record, includes
from glance_geo.core.records.resolution import resolved_values


def version(image: Record) -> str:
    """Return an opaque token that identifies all writes applied to an image.

    A client can present the token at another site to wait for those writes.
    """
    text = json.dumps([image.id, image.seen], separators=(',', ':'))
    return base64.urlsafe_b64encode(text.encode()).decode()


def decode_version(token: str, image: str) -> Context:
    """Decode an image's version token into a version vector.

    :param image: ID of the image that the token must belong to
    :raises ValueError: the token is malformed or belongs to another image
    """
    try:
        token_image, seen = json.loads(base64.urlsafe_b64decode(token))
        if token_image == image:
            return dict(validation.parse_vector(seen))
    except (TypeError, RecursionError, errors.GeoError) as error:
        raise ValueError('malformed') from error
    raise ValueError('the token belongs to another image')


def has_arrived(image: Record, required: Context) -> bool:
    """Return True if an image's record includes all writes of a version
    vector.
    """
    return includes(image.seen, required)


def is_deleted(records: RecordReader, image: str, owner: str | None) -> bool:
    """Return True if the deletion of an image has been replicated to this
    site.

    An unknown image does not count as deleted, because its creation may not
    have been replicated yet.

    :param owner: only count an image of this project; None for any project
    """
    record = next(iter(records.states([f'image/{image}'])), None)
    if not isinstance(record, Record):
        return False
    if record.is_marker:
        return owner is None or record.extra[
            GONE
        ] == deletion_markers.owner_hash(owner)
    values = resolved_values(record)
    return owner in (None, values.get('owner')) and bool(
        (values.get('deletion') or {}).get('deleted')
    )
