# SPDX-License-Identifier: Apache-2.0
"""Write barriers: has a change of an image arrived at this site?"""

import base64
import json

from glance_geo.core import errors
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records import deletion_markers, validation
from glance_geo.core.records.record import GONE, Context, Record, includes
from glance_geo.core.records.resolution import resolved_values


def version(image: Record) -> str:
    """Return a token for all writes that an image's record has seen."""
    text = json.dumps([image.id, image.seen], separators=(',', ':'))
    return base64.urlsafe_b64encode(text.encode()).decode()


def writes(token: str, image: str) -> Context:
    """Return the writes that a token stands for.

    :raises ValueError: it is no version of the image with this id
    """
    try:
        named, seen = json.loads(base64.urlsafe_b64decode(token))
        if named == image:
            return dict(validation.parse_vector(seen))
    except (TypeError, RecursionError, errors.GeoError) as error:
        raise ValueError('malformed') from error
    raise ValueError('of another image')


def has_arrived(image: Record, wanted: Context) -> bool:
    """Say whether an image's record has seen some writes."""
    return includes(image.seen, wanted)


def is_deleted(records: RecordReader, image: str, owner: str | None) -> bool:
    """Say whether an image's deletion is here. That the image is absent is no
    evidence: its creation may be on its way. May be repeated.

    :param owner: only if it was this project's; None: whoever owned it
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
