# SPDX-License-Identifier: Apache-2.0
"""Data API functions for image members.

A membership represents one act of sharing an image with a project. Its status
is stored under the membership's ID, so that accepting or rejecting an old
membership never affects a new one. If a removal is concurrent with another
change, the removal wins.
"""

import contextvars
from collections.abc import Iterator
from typing import Any

from glance.common import exception

from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records import image_fields
from glance_geo.core.records.families import MEMBER_STATUSES, MEMBERS
from glance_geo.core.records.image_fields import Row
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.calls.base import DataAPICalls, check_4byte, now_us
from glance_geo.db.records import index_terms
from glance_geo.db.records.entries import key_of

# Glance changes a membership by its ID alone, directly after it has looked up
# or created the membership. Remembering that image saves an index query.
_last_image: contextvars.ContextVar[str | None] = contextvars.ContextVar(
    'last_member_image', default=None
)


def _format(member: Row | None) -> Row:
    assert member is not None  # the caller has just written it
    return Row(
        (name, member[name])
        for name in (
            'id',
            'image_id',
            'member',
            'can_share',
            'status',
            'created_at',
            'updated_at',
            'deleted',
        )
    )


def _member_id(value: Any) -> str:
    """Convert a member ID to the string that SQL would store. Glance passes on
    any JSON value.

    :raises Invalid: the value is a list or an object
    """
    if isinstance(value, list | dict):
        raise exception.Invalid(
            'The image member in the request is a list or an object. Give a '
            'project ID instead.'
        )
    return str(int(value) if isinstance(value, bool) else value)


class MemberCalls(DataAPICalls):
    """Data API functions that share images with other projects
    (``image_member_*``).
    """

    def _membership(self, record: Record, member: str) -> Row | None:
        return next(
            (
                membership
                for membership in image_fields.memberships(record)
                if membership['member'] == member
            ),
            None,
        )

    def _new_membership(
        self, image_id: str, member: str, values: dict
    ) -> dict:
        """Return the field changes that create a membership."""
        now = now_us()
        membership_id = image_fields.stable_id(
            image_id, member, self._records.clock.next()
        )
        return {
            MEMBERS.field(member): {
                'id': membership_id,
                'removed': False,
                'created_at': now,
                'can_share': bool(values.get('can_share', False)),
            },
            MEMBER_STATUSES.field(membership_id): {
                'status': values.get('status') or 'pending',
                'updated_at': now,
            },
        }

    def image_member_create(self, context, values):
        check_4byte(dict(values))
        image_id, member = values['image_id'], _member_id(values['member'])

        def change(stored: Any) -> dict[str, Any]:
            if stored is None:
                raise exception.ImageNotFound(
                    f'No image found with ID {image_id}'
                )
            existing = self._membership(stored, member)
            if existing is not None and not existing['deleted']:
                raise exception.Duplicate(
                    f'Image {image_id} is already shared with {member}'
                )
            return self._new_membership(image_id, member, values)

        record = self._update_image(image_id, change)
        _last_image.set(image_id)
        return _format(self._membership(record, member))

    def _images_with(self, memb_id: int) -> Iterator[tuple[Entry, Record]]:
        """Yield the images that may have a membership, the likeliest first."""
        if (image_id := _last_image.get()) is not None:
            key = key_of('image', image_id)
            if entry := self._records.backend.get(key):
                for record in self._records.readable([(key, entry)]):
                    yield entry, record
        yield from self._records.find_by_prefix(
            'image.member_id', index_terms.ordered(memb_id)
        )

    def _find_by_id(self, memb_id: int) -> tuple[Entry, Record, Row]:
        for entry, record in self._images_with(memb_id):
            for member in image_fields.memberships(record):
                if member['id'] == memb_id:
                    return entry, record, member
        raise exception.NotFound(f'No membership with ID {memb_id}')

    def image_member_update(self, context, memb_id, values):
        entry, record, membership = self._find_by_id(memb_id)
        member = membership['member']

        def change(stored: Any) -> dict[str, Any] | None:
            existing = (
                None if stored is None else self._membership(stored, member)
            )
            if existing is None:
                raise exception.NotFound(f'No membership with ID {memb_id}')
            if existing['deleted']:
                return self._new_membership(record.id, member, values)
            changes: dict[str, Any] = {
                MEMBER_STATUSES.field(existing['id']): {
                    'status': values.get('status', existing['status']),
                    'updated_at': now_us(),
                }
            }
            can_share = bool(values.get('can_share', False))
            if can_share != existing['can_share']:
                changes[MEMBERS.field(member)] = {
                    **resolved_values(stored)[MEMBERS.field(member)],
                    'can_share': can_share,
                }
            return changes

        updated = self._update_image(record.id, change, entry)
        return _format(self._membership(updated, member))

    def image_member_delete(self, context, memb_id):
        entry, record, membership = self._find_by_id(memb_id)
        field = MEMBERS.field(membership['member'])

        def change(stored: Any) -> dict[str, Any]:
            return {field: {**resolved_values(stored)[field], 'removed': True}}

        self._update_image(record.id, change, entry)

    def _candidate_images(
        self, image_id: str | None, member: str | None
    ) -> Iterator[Record]:
        if image_id is not None:
            record = self._records.get('image', image_id)
            _last_image.set(image_id)
            return iter(() if record is None else (record,))
        if member is not None:
            prefix = index_terms.ordered(member)
            return self._records.walk(
                'image.member', prefix, index_terms.after(prefix)
            )
        return iter(
            {
                record.id: record
                for record in self._records.walk('image.member')
            }.values()
        )

    def image_member_find(
        self,
        context,
        image_id=None,
        member=None,
        status=None,
        include_deleted=False,
    ):
        members = []
        for record in self._candidate_images(image_id, member):
            columns = image_fields.image_columns(
                record.id, resolved_values(record)
            )
            for row in image_fields.memberships(record):
                if row['deleted'] and not include_deleted:
                    continue
                if not context.is_admin and context.owner not in (
                    columns['owner'],
                    row['member'],
                ):
                    continue
                if member in (None, row['member']) and status in (
                    None,
                    row['status'],
                ):
                    members.append(_format(row))
        return members

    def image_member_count(self, context, image_id):
        if not image_id:
            raise exception.Invalid('Image id is required.')
        record = self._records.get('image', str(image_id))
        if record is None:
            return 0
        return sum(
            not membership['deleted']
            for membership in image_fields.memberships(record)
        )
