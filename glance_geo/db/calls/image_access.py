# SPDX-License-Identifier: Apache-2.0
"""Permission checks for images, following the rules of Glance's SQL data
API.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Any

from glance.common import exception
from glance.db import utils as db_utils

from glance_geo.core.records import image_fields
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls import rows
from glance_geo.db.calls.base import not_found
from glance_geo.db.records.record_store import RecordStore

LOG = logging.getLogger(__name__)


def is_mutable(context: Any, image: Mapping[str, Any]) -> bool:
    """Return True if the caller is an administrator or owns the image."""
    if context.is_admin:
        return True
    if image['owner'] is None or context.owner is None:
        return False
    return image['owner'] == context.owner


def check_mutable(context: Any, row: Mapping[str, Any]) -> None:
    """Check that the caller is an administrator or owns the image.

    :param row: the image's columns, including ``owner`` and ``visibility``
    :raises Forbidden: the caller may not modify the image;
        ``ForbiddenPublicImage`` for a public or community image
    """
    if is_mutable(context, row):
        return
    LOG.warning('Attempted to modify image user did not own.')
    raise (
        exception.Forbidden
        if row['visibility'] in ('private', 'shared')
        else exception.ForbiddenPublicImage
    )('You do not own this image')


def _memberships(
    record: Record | None, member: str, status: str | None
) -> list[Row]:
    return [
        membership
        for membership in (image_fields.memberships(record) if record else ())
        if membership['member'] == member
        and not membership['deleted']
        and status in (None, membership['status'])
    ]


class ImageAccess:
    """Reads image records and checks that the caller may see them.

    :param scheme: returns the URL scheme of placeholder locations, which
        represent image data that only other sites can read, or None to show no
        placeholders
    """

    def __init__(self, records: RecordStore, scheme: Callable[[], str | None]):
        self._records = records
        self._scheme = scheme

    def find(self, image_id: str) -> Record:
        """Return an image's record without checking permissions.

        :raises ImageNotFound: no image has this ID
        """
        if image_id is not None and len(image_id) > 36:
            raise exception.ImageNotFound()
        record = self._records.get('image', image_id)
        if record is None:
            raise not_found(image_id)
        return record

    def to_row(self, context: Any, record: Record, **options: Any) -> Row:
        """Convert an image record to the dictionary that Glance expects.

        The content depends on the caller's project and role in ``context``.

        :param options: ``show_deleted`` includes removed locations, and
            ``with_tags`` includes the image's tags
        """
        return rows.image_row(
            record,
            self._records.site,
            context.is_admin,
            viewer=context.owner,
            scheme=self._scheme(),
            **options,
        )

    def require_visible(
        self,
        context: Any,
        image_id: str,
        record: Record | None,
        force_show_deleted: bool = False,
    ) -> Record:
        """Check that the caller may see an image, and return its record.

        :param record: the image's record, or None if it does not exist
        :param force_show_deleted: also accept a deleted image
        :raises ImageNotFound: the image does not exist or is deleted
        :raises Forbidden: the image is not visible to the caller
        """
        if record is None:
            raise not_found(image_id)
        row = Row(
            image_fields.image_columns(record.id, resolved_values(record))
        )
        if row['deleted'] and not (
            force_show_deleted or context.can_see_deleted
        ):
            raise not_found(image_id)
        if not db_utils.is_image_visible(
            context,
            row,
            lambda context, image_id, member, status: _memberships(
                record, member, status
            ),
        ):
            raise exception.Forbidden(
                f'Forbidding request, image {image_id} not visible'
            )
        return record

    def is_visible(
        self, context: Any, image: Mapping[str, Any], status: str | None
    ) -> bool:
        """Return True if the caller may see the image.

        :param status: the membership status that a member of a shared image
            must have; None accepts any status
        """
        return db_utils.is_image_visible(
            context,
            image,
            lambda context, image_id, member, status: _memberships(
                self._records.get('image', image_id), member, status
            ),
            status,
        )
